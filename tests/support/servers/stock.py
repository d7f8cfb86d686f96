"""Servers with their release's default replication settings, as a package installs them."""

import re
from pathlib import Path

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries

_NOT_STOCK = (
    *("--log-bin=", "--gtid-mode=", "--enforce-gtid-consistency=", "--server-id=", "--binlog-format="),
    *("--log-slave-updates", "--sync-binlog=", "--innodb-flush-log-at-trx-commit="),
)


class StockServer(Server):
    """A server with server_id 1 and without GTIDs; MariaDB has no binlog. Its other settings come from its my.cnf."""

    def __init__(self, binaries: ServerBinaries, directory: Path) -> None:
        super().__init__(binaries, directory, server_id=1)

    def _arguments(self) -> list[str]:
        if not self.log.stat().st_size:  # the first start: the template's keys would be those of every server
            for name in ("public_key.pem", "private_key.pem"):
                (self.data / name).unlink(missing_ok=True)
        return [argument for argument in super()._arguments() if not argument.startswith(_NOT_STOCK)]

    def restart_with(self, lines: str) -> None:
        """Append lines to my.cnf, and restart."""
        self.stop()
        with (self.directory / "my.cnf").open("a") as file:
            file.write(lines)
        self.start()


def option_lines(output: str, server: Server) -> str:
    """Return the lines for a server's my.cnf in the output of `kingbus source prepare`."""
    found = re.search(rf"my\.cnf on 127\.0\.0\.1:{server.port},.*\n((?:    .*\n)+)", output)
    return found[1] if found else ""
