"""Database servers with their vendor's defaults, which sync every commit."""

from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.demo.servers.releases import ServerBinaries

# With room for the load, and without O_DIRECT, no server in the region waits for the machine's real disk.
_COMMON: Final = (
    "user = root",
    "bind_address = 127.0.0.1",
    "report_host = 127.0.0.1",
    "socket = server.sock",
    "skip_name_resolve",
    "log_bin = binlog",
    "innodb_buffer_pool_size = 512M",
    "innodb_flush_method = fsync",
    "innodb_use_native_aio = OFF",
)
_BY_FLAVOR: Final[Mapping[Flavor, tuple[str, ...]]] = {
    Flavor.MYSQL: (
        "gtid_mode = ON",
        "enforce_gtid_consistency = ON",
        "mysqlx = OFF",
        "secure_file_priv = NULL",
        "innodb_redo_log_capacity = 256M",
    ),
    Flavor.MARIADB: ("innodb_log_file_size = 256M",),
}


class StockServer(Server):
    """A server that takes its settings from its my.cnf. It has none of the demo's, which give up durability."""

    def configure(self, lines: Iterable[str]) -> None:
        """Append lines to my.cnf. They take effect at the next start."""
        self.directory.mkdir(parents=True, exist_ok=True)
        with (self.directory / "my.cnf").open("a") as file:
            file.writelines(f"{line}\n" for line in lines)

    def _arguments(self) -> list[str]:
        options = [f"--{name}={value}" for name, value in self.options.items()]
        return [f"--defaults-file={self.directory / 'my.cnf'}", *options]


def start_servers(
    binaries: ServerBinaries, directory: Path, count: int, stack: ExitStack, options: Options | None = None
) -> list[StockServer]:
    """Start servers that `stack` kills."""
    servers = []
    for number in range(1, count + 1):
        server = StockServer(binaries, directory / f"server-{number}", server_id=number, options=options)
        own = (f"server_id = {number}", f"port = {server.port}", f"datadir = {server.data}")
        server.configure(("[mysqld]", *own, *_COMMON, *_BY_FLAVOR[binaries.flavor]))
        stack.callback(server.kill)
        servers.append(server.start())
    return servers
