"""Group Replication with three members. Applications try the members in turn, so no router adds to its pause."""

from contextlib import ExitStack
from pathlib import Path

from bench.pauses.clients import create_schema
from bench.pauses.rows import GroupSettings, Row
from bench.pauses.servers import start_servers
from bench.pauses.site import Site
from support.servers.groups import GROUP_REPLICATION_PLUGIN, MEMBERS, ReplicationGroup

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries


class GroupSite(Site):
    """A group with a single primary."""

    def __init__(self, binaries: ServerBinaries, directory: Path, stack: ExitStack) -> None:
        self.servers = start_servers(binaries, directory, MEMBERS, stack, GROUP_REPLICATION_PLUGIN)
        self._group = ReplicationGroup(self.servers)
        create_schema(self.servers[0])

    def source(self) -> Server:
        (primary,) = self._group.writable()
        return primary

    def application_ports(self) -> list[int]:
        primary = self.source()
        return [server.port for server in self.servers if server is not primary]

    def configure(self, row: Row) -> None:
        assert isinstance(row.settings, GroupSettings)
        for server in self.servers:
            server.sql(f"SET GLOBAL group_replication_member_expel_timeout = {row.settings.expel_timeout}")

    def wait_ready(self) -> None:
        self._group.wait_until_whole()

    def bring_back(self, failed: Server) -> None:
        self._group.rejoin(failed)
