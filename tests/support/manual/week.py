"""An administrator who works only from the manual, and the record of what that takes."""

import json
import re
import ssl
import urllib.request
from contextlib import suppress

from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from support.manual.documents import blocks, statements
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.paths import ROOT
from support.servers.stock import StockServer


class Administrator:
    """Follows the task pages on stock servers and three imitated hosts.

    `commands` has each command that was typed, also those on the database hosts. `sql` and `yaml` have all that the
    sections which were followed ask their reader to write.
    """

    def __init__(self, pool, release, directory) -> None:
        self._pool, self._binaries, self.servers = pool, ensure(release), {}
        self.shell = Shell(directory, self.new_server("db1"))
        self.reader = Reader(self.shell)
        self.reader.servers = self.servers
        self.cluster = directory / "cluster"
        self.hosts = [f"{self.shell.network}{number}" for number in (1, 2, 3)]
        self.commands: list[str] = []
        self.sql: list[str] = []
        self.yaml: list[str] = []

    def new_server(self, name: str) -> StockServer:
        self.servers[name] = self._pool.add(StockServer(self._binaries, self._pool.directory / name))
        return self.servers[name]

    def type(self, text: str) -> str:
        lines = text.replace("\\\n", "").splitlines()
        self.commands += [part.strip() for line in lines for part in re.split(r"&&|\|\|?|;", line) if part.strip()]
        return self.reader.type(text)

    def follow(self, task: str, heading: str = "## Run it", index: int | None = None, *, options="", **words) -> str:
        """Type a section's blocks, or only one, with `words` replaced and with `options` that the page names."""
        page = f"docs/tasks/{task}.md"
        self.sql += [statement for block in statements(page, heading) for statement in block]
        self.yaml += blocks(page, heading, "yaml")
        found = self.reader.blocks(page, heading)
        text = "".join(found if index is None else [found[index]]).strip()
        assert options in (ROOT / page).read_text()
        return self.type(re.sub(r"\w+", lambda word: words.get(word[0], word[0]), f"{text} {options}".strip()))

    def start_server(self, name: str) -> None:
        """Start a database server, or restart it."""
        self.commands.append(f"ssh {name} systemctl restart mysql")
        self.servers[name].stop()
        self.servers[name].start()

    # What a load balancer and a monitoring system see. None of it counts as work.

    def get(self, host: str, path: str, token: str | None = None) -> dict:
        """Return a node's response. Raises OSError, also for a status other than 200."""
        headers = {"Authorization": f"Bearer {(token or (self.cluster / 'token').read_text()).strip()}"}
        tls = ssl.create_default_context(cafile=self.cluster / "certs/ca.crt")
        request = urllib.request.Request(f"https://{host}:8080{path}", headers=headers)
        with urllib.request.urlopen(request, timeout=30, context=tls) as response:
            return json.load(response)

    def status(self) -> dict:
        for host in self.hosts:
            with suppress(OSError):
                return self.get(host, "/v1/status")
        return {}

    def source_address(self) -> tuple[str, int] | None:
        """Return where applications write: db1, until the cluster manages the servers."""
        if not (self.cluster / "admin.user").exists():
            return "127.0.0.1", self.servers["db1"].port
        for host in self.hosts:
            for server in list(self.servers.values()):
                with suppress(OSError):
                    self.get(host, f"/v1/source/primary/127.0.0.1:{server.port}")
                    return "127.0.0.1", server.port
        return None

    def wait_healthy(self, source: str, *candidates: str) -> None:
        """Wait until three voters are healthy, and manage exactly these servers. With a candidate, `source` is then
        protected.
        """
        names = [f"127.0.0.1:{self.servers[name].port}" for name in (source, *candidates)]

        def is_healthy() -> bool:
            status = self.status()
            if not status or status["verdict"]["state"] != "healthy" or status["silent"]:
                return False
            voters = [member for member in status["members"] if member["role"] in ("leader", "follower")]
            ready = {one["server"] for one in status["servers"] if one["state"] == "up" and not one["obstacle"]}
            is_protected = status["protected"]["state"] == "protected"
            is_managed = is_protected and ready == {*names} and len(status["servers"]) == len(names)
            return len(voters) == 3 and status["source"]["endpoint"] == names[0] and (is_managed or not candidates)

        wait_until(is_healthy, 180, f"{source} to be healthy", interval=0.5, found=lambda: json.dumps(self.status()))
