"""A reader of the manual's tasks for failover, with stock servers."""

import re

from support.manual.documents import blocks
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.servers.stock import StockServer, option_lines

from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until

RUN, CHECK = "## Run it", "## Check the result"
SET_UP = "docs/tasks/set-up-failover.md"
FIRST = "".join(blocks(SET_UP, "# Set up failover")[:3]).splitlines()
PROTECTED = r"^Protected +yes$"


class Site(Reader):
    """A reader of the manual with stock servers."""

    def __init__(self, pool, release, directory):
        self._pool, self._binaries, self.servers = pool, ensure(release), {}
        source = self.server("db1")
        super().__init__(Shell(directory, source), db1=source)
        self.output = ""

    def server(self, name: str) -> StockServer:
        self.servers[name] = self._pool.add(StockServer(self._binaries, self._pool.directory / name))
        return self.servers[name]

    def prepare(self, command: str) -> list[str]:
        """Run `source prepare`, add the lines that it prints to my.cnf, and return the restarted servers."""
        output = self.output = self.type(f"status=0\n{{\n{command}\n}} || status=$?\necho exit $status")
        restarted = []
        for name, server in self.servers.items():
            if lines := option_lines(output, server):
                server.restart_with(lines)
                restarted.append(name)
        assert output.endswith(f"exit {3 if restarted else 0}\n"), output
        return restarted

    def wait_protected(self, command: str, candidates: int) -> None:
        def is_protected() -> bool:
            output = self.type(command)
            able = re.findall(r"^127\S+ +yes ", output, re.MULTILINE)
            return re.search(PROTECTED, output, re.MULTILINE) is not None and len(able) == candidates

        wait_until(is_protected, 120, "the source to be protected", found=lambda: self.type(command))
