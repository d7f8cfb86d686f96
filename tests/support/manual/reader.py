"""A reader of the manual, who types a page's commands and compares their output with the page."""

import re

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until
from support import outputs
from support.manual.documents import blocks
from support.manual.shell import MACHINES, Shell


class Reader:
    """Types commands into a shell. `servers` stand for the manual's hosts, and loopback addresses for its nodes."""

    def __init__(self, shell: Shell, **servers: Server) -> None:
        self.shell = shell
        self.servers = servers
        self.words: dict[str, str] = {}
        """Further words of a page, each with the real text that stands for it, such as a GTID or an address."""
        self.preamble = ""
        """Commands that run before each block, because each block gets a new shell."""
        self._is_mariadb = shell.source.flavor is Flavor.MARIADB

    def type(self, text: str) -> str:
        """Run commands, assert that they succeed, and return their real output."""
        for word, real in self.words.items():
            text = text.replace(word, real)
        for name, server in self.servers.items():
            text = re.sub(rf"--host={name}\b", f"--host=127.0.0.1 --port={server.port} --user=root", text)
            text = re.sub(rf"\b{name}:3306", f"127.0.0.1:{server.port}", text)
        text = re.sub(r"node-(\d)(\.example)?", rf"{self.shell.network}\1", text)
        client = 'mysql() { mariadb "$@"; }\n' if self._is_mariadb else ""
        output = self.shell.run(MACHINES + client + self.preamble + text)
        self.preamble += "".join(re.findall(r"^\. \S+\n", f"{text}\n", re.MULTILINE))
        return output

    def names(self) -> dict[str, str]:
        """Return the name that the manual uses for each real address and path."""
        names = {f"{self.shell.directory}/": "", **{real: word for word, real in self.words.items()}}
        names |= {f"127.0.0.1:{server.port}": f"{name}:3306" for name, server in self.servers.items()}
        for number in range(1, 8):
            address, host = f"{self.shell.network}{number}", f"node-{number}.example"
            names |= {address: f"node-{number}", f"{address}:": f"{host}:", f"@{address}": f"@{host}"}
            names[f"cluster/{address}"] = f"cluster/{host}"
        return names

    def blocks(self, page: str, heading: str) -> list[str]:
        """Return a section's commands, except the blocks that start with `# MySQL` or `# MariaDB` for the other one."""
        other = "# MySQL" if self._is_mariadb else "# MariaDB"
        found = [block for block in blocks(page, heading) if not block.lstrip().startswith(other)]
        assert found, f"{page} has no commands under {heading}"
        return found

    def follow(self, page: str, heading: str, index: int | None = None, *, status: int = 0) -> str:
        """Run a section's blocks, or only one, and check the output that the page shows after each.

        A `status` other than 0 is the exit status that is expected, as of a refusal.
        """
        found = self.blocks(page, heading)
        everything = ""
        for block in found if index is None else [found[index]]:
            output = self.type(f"status=0\n{{\n{block}}} || status=$?\n[ $status = {status} ]" if status else block)
            if shown := outputs.after(page, heading, block):
                shown.check(outputs.renamed(output, self.names()))
            everything += output
        return everything

    def watch(self, page: str, heading: str, index: int = 0, *, until: str = "") -> str:
        """Repeat a block that changes nothing, until its output matches `until` and the page. Use it for any status."""
        block = self.blocks(page, heading)[index]
        shown = outputs.after(page, heading, block)
        assert shown, f"{page} shows no output under {heading}"
        seen = [""]

        def is_settled() -> bool:
            seen[0] = outputs.renamed(self.type(f"{{\n{block}}} || true"), self.names())
            return re.search(until, seen[0], re.MULTILINE) is not None and shown.accepts(seen[0])

        wait_until(is_settled, 120, f"the output under {heading} in {page}", found=lambda: seen[0])
        shown.check(seen[0])
        return seen[0]

    def set_up(self, page: str, heading: str, index: int = 0) -> None:
        """Run a block with `kingbus setup`, and then the commands that it prints."""
        self.type(self.follow(page, heading, index).partition("start the nodes:\n\n")[2])
