"""The manual's example: the source `db1` with the database `shop`, a node, and a reader in the node's directory."""

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, Options, Server
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, wait_caught_up
from support.jobs.archives import last_gtid, wait_gtids_archived
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool


class ManualShop:
    """`settings` are the node's, and `options` those of all servers."""

    def __init__(
        self, pool: Pool, flavor: Flavor, settings: Settings | None = None, options: Options | None = None
    ) -> None:
        self._pool, self._release, self._options = pool, SOURCE[flavor], options
        self.source = pool.server(self._release, options)
        self.source.sql(
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY, item VARCHAR(9) CHARSET utf8mb4)",
            "CREATE TABLE shop.card_numbers (id INT PRIMARY KEY)",
        )
        self.node = pool.node(self.source, settings)
        (self.node.directory / "cluster").mkdir()
        (self.node.directory / "cluster/repl.password").write_text(REPLICATION_PASSWORD)
        self.reader = Reader(Shell(self.node.directory, self.source), db1=self.source)
        self.reader.words["node-1.example:3306"] = f"127.0.0.1:{self.node.port}"
        self.reader.preamble = f"set -o pipefail; export KINGBUS_ADMIN=http://127.0.0.1:{self.node.admin_port}\n"
        if flavor is Flavor.MARIADB:
            self.reader.preamble += 'mysqldump() { mariadb-dump "$@"; }\n'
            self.reader.words["--set-gtid-purged=ON"] = "--master-data --gtid --skip-add-locks --dump-history"

    def server(self, name: str) -> Server:
        """Start an empty server that stands for the manual's host `name`."""
        self.reader.servers[name] = self._pool.server(self._release, self._options)
        return self.reader.servers[name]

    def replica(self, name: str, start: FilePosition | None = None) -> Server:
        """Start a replica of the node, and wait until it has caught up."""
        replica = self.server(name)
        replicate(replica, Upstream(self.node.port), start)
        wait_caught_up(self.source, replica)
        return replica

    def order(self, *items: str) -> None:
        self.source.sql("INSERT INTO shop.orders (item) VALUES " + ", ".join(f"('{item}')" for item in items))

    def wait_archived(self) -> None:
        wait_gtids_archived(self.source, self.node)

    def delete_orders(self) -> str:
        """Make the manual's mistake, and return its GTID."""
        self.source.sql("DELETE FROM shop.orders")
        return last_gtid(self.source)

    def close(self) -> None:
        self.reader.shell.end()


def ordered_items(server: Server) -> list[str]:
    return [str(item) for (item,) in server.sql("SELECT item FROM shop.orders ORDER BY id")]
