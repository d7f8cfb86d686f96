"""Hosts with a protected source behind HAProxy, set up as the README and the manual say."""

import http.client
import json
import re
import ssl
import subprocess
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from support.commands import run
from support.paths import ROOT
from support.sites.links import Links
from support.sites.namespaces import enter_namespace
from support.testbeds.long_runs import Report

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover.faults import MAX_FUTILE_FAILOVERS
from kingbus_node.store.metadata import Metadata
from stress.hosts.databases import ADMINISTRATOR, DATA, INSTALL_CLIENT, MYSQL_HOME, Database
from stress.hosts.image import debian_image, kingbus_layer
from stress.hosts.layouts import APPS, NODES, SERVERS, Layout
from stress.hosts.machines import Disk, Host
from stress.hosts.networks import Network, connect_observer, connect_sites

SITES_PAGE = "docs/tasks/survive-the-loss-of-a-site.md"
_WORK_LEFT = 3
"""The exit code of a command that has printed lines for my.cnf."""
_OPTION_LINES = re.compile(r"my\.cnf on (\S+), and restart it:\n((?: {4}.*\n)+)")


def documented(page: str, text: str) -> str:
    """Return the first block of commands on a page that contains `text`."""
    blocks = re.findall(r"^```(?:sh|sql)\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)
    found = [block for block in blocks if text in block]
    assert found, f"{page} has no commands with {text!r}"
    return found[0]


class Testbed:
    """The hosts of a layout, whose sites are `round_trip` seconds apart. `app` has the DBA's shell.

    `cleanup` ends everything, and first copies logs to `logs`.
    """

    links: Links
    """The links between the sites, if there are several."""

    def __init__(
        self,
        flavor: Flavor,
        layout: Layout,
        round_trip: float,
        directory: Path,
        logs: Path,
        cleanup: ExitStack,
        log: Report,
    ) -> None:
        self.flavor, self.layout, self.logs, self.log = flavor, layout, logs, log
        image = debian_image(log)
        # Real hosts share no disk. On a common one, a server's clone or recovery would hold up the nodes' syncs.
        run("mount", "-t", "tmpfs", "-o", "size=16g,mode=700", "tmpfs", directory)
        cleanup.callback(run, "umount", "--lazy", directory)
        layers = kingbus_layer(image, directory / "install"), image
        programs = {MYSQL_HOME: ensure("mysql-8.4", log).directory / "root"} if flavor is Flavor.MYSQL else {}
        self._name = directory.name.replace("_", "0")
        self._networks = {
            site: cleanup.enter_context(closing(Network(f"{self._name}-{site}"))) for site in layout.sites
        }
        if not layout.is_one_site:
            self.links = connect_sites(layout, self._networks, round_trip, cleanup)
            connect_observer(self._name, layout, self._networks, cleanup)
        disks = {name: cleanup.enter_context(closing(Disk(directory / f"{name}-disk"))) for name in SERVERS}
        self.hosts: dict[str, Host] = {}
        for name in layout.hosts:
            mounts = programs | ({DATA: disks[name].path} if name in disks else {})
            network = self._networks[layout.site_of(name)]
            self.hosts[name] = Host(name, layout, network, directory / name, layers, mounts)
            cleanup.callback(self.hosts[name].power_off)
        cleanup.callback(self.save_journals)
        self.apps = [self.hosts[name] for name in APPS if name in self.hosts]
        self.app, self.nodes = self.apps[0], [self.hosts[name] for name in layout.nodes]
        self.servers = [Database(self.hosts[name], disks[name], flavor) for name in SERVERS]

    def set_up(self) -> None:
        """Boot and install everything. From then on, the calling thread is in the network of `app`, or with several
        sites in one that reaches them all.
        """
        self.log("booting the hosts, and installing the database servers")
        self.boot()
        if self.layout.is_one_site:
            self.app.enter_network()
        else:
            enter_namespace(self._name)
        with ThreadPoolExecutor() as threads:
            list(threads.map(Database.install, self.servers))
        self.servers[0].create_application()
        self.app.run(INSTALL_CLIENT[self.flavor])
        self.app.run("umask 077; cat > .my.cnf", stdin=f"[client]\nuser={ADMINISTRATOR}\npassword={ADMINISTRATOR}\n")
        if self.layout.is_one_site:
            self.log("following the README")
            commands = documented("README.md", "kingbus setup")
            for usual, name in zip(NODES, self.layout.nodes, strict=True):
                commands = commands.replace(usual, name)
            if set(self.layout.nodes) & set(SERVERS):
                commands = commands.replace("kingbus setup", "kingbus setup --port 3307")
            prepare, *others = commands.splitlines()
            self.dba_with_restarts(f"{prepare.partition('#')[0]} --failover automatic --rejoin rewind")
            self.dba("\n".join(others))
        else:
            self.log(f"following {SITES_PAGE}")
            self.dba_with_restarts(documented(SITES_PAGE, "kingbus source prepare"))
            self.dba(documented(SITES_PAGE, "kingbus setup"))
        for server in self.servers:
            server.host.run(f"systemctl show -p ExecStop {server.unit} | grep kingbus-drain")  # from install.sh
        haproxy = documented("docs/tasks/route-applications-to-the-source.md", "haproxy -c")
        for app in self.apps:
            if app is not self.app:
                self.dba(f"tar -c cluster/haproxy.cfg cluster/certs/ca.crt | ssh {app.name} tar -x")
            app.run(f"systemctl enable haproxy\n{haproxy}")

    def cut(self, some: Iterable[Host], others: Iterable[Host]) -> None:
        """Drop all packets between two groups of hosts, in the layout with one site."""
        (network,) = self._networks.values()
        network.cut([host.address for host in some], [host.address for host in others])

    def heal(self) -> None:
        """End all faults of the network."""
        if self.layout.is_one_site:
            (network,) = self._networks.values()
            network.heal()
        else:
            self.links.heal()

    def boot(self) -> None:
        """Start the hosts that are off."""
        with ThreadPoolExecutor() as threads:
            list(threads.map(Host.boot, self.hosts.values()))

    def dba(self, script: str, exit_codes: tuple[int, ...] = (0,)) -> subprocess.CompletedProcess[str]:
        """Run commands in the cluster's shell, and keep a transcript."""
        done = self.app.run(f"exec 2>&1; [ ! -e cluster/env ] || . cluster/env\n{script}", check=False, timeout=900)
        entry = f"$ {script}\n{done.stdout}{done.stderr}(exit code {done.returncode})\n"
        with (self.logs / "dba.log").open("a") as transcript:
            transcript.write(entry)
        assert done.returncode in exit_codes, entry
        return done

    def dba_with_restarts(self, command: str) -> None:
        """Run a command. If it prints lines for my.cnf, add them, restart those servers, and run it again."""
        done = self.dba(command, (0, _WORK_LEFT))
        if done.returncode == _WORK_LEFT:
            for name, lines in _OPTION_LINES.findall(done.stdout):
                server = self.server(name)
                server.add_options(lines)
                server.host.run(f"systemctl restart {server.unit}")
            self.dba(command)

    def server(self, name: str) -> Database:
        return next(server for server in self.servers if server.name == name)

    def ask(self, node: Host, path: str) -> dict[str, Any] | None:
        """Return a node's answer from the admin API, or None if it gives none."""
        cluster = self.app.written("root/cluster")
        tls = ssl.create_default_context(cafile=cluster / "certs/ca.crt")
        tls.check_hostname = False  # only the hosts can resolve the names
        headers = {"Authorization": f"Bearer {(cluster / 'token').read_text().strip()}"}
        try:
            with closing(http.client.HTTPSConnection(node.address, 8080, timeout=5, context=tls)) as connection:
                connection.request("GET", path, headers=headers)
                response = connection.getresponse()
                return json.load(response) if response.status == 200 else None
        except OSError, http.client.HTTPException:
            return None

    def _field(self, path: str, name: str) -> str:
        def answer() -> str | None:
            return next(filter(None, ((self.ask(node, path) or {}).get(name) for node in self.nodes)), None)

        return wait_until(answer, 60, f"{name} in {path}", interval=1)

    def leader(self) -> Host:
        return self.hosts[self._field("/v1/status", "leader")]

    def source(self) -> Database:
        return self.server(self._field("/v1/source/primary", "server"))

    def is_on_probation(self) -> bool:
        """Return whether two failovers came in a row, after which Kingbus waits longer or does not fail over."""
        metadata = Metadata(json.loads(self._field("/v1/serving", "log"))["facts"])
        return metadata.probation.failovers >= MAX_FUTILE_FAILOVERS

    def save_journals(self) -> None:
        for name, host in self.hosts.items():
            (self.logs / f"{name}.log").write_text(host.journal())
