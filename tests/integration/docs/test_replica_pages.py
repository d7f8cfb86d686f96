"""The commands of the pages on replicas and other readers, as printed, between real servers."""

import json
from contextlib import closing
from pathlib import Path

import yaml
from support.manual.documents import blocks, statements
from support.manual.manual_shop import ManualShop, ordered_items
from support.manual.reader import Reader
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.cluster_files.files import USERS, ClusterFiles, replicas_account

RUN, CHECK = "## Run it", "## Check the result"


def listed_replicas(reader: Reader):
    return json.loads(reader.type("kingbus replicas list --all -o json"))


def test_replica_pages(pool: Pool) -> None:
    """Add a replica, verify it, and retire it."""
    with closing(ManualShop(pool, Flavor.MARIADB)) as shop:
        shop.order("tea", "coffee", "cocoa")
        shop.replica("db2")
        reader, db3 = shop.reader, shop.server("db3")
        files = ClusterFiles(shop.node.directory / "cluster")
        files.create({"node": {"data_dir": "data"}, "source": {"endpoints": ["db1"], "user": "kingbus"}})
        files.add(Path(USERS), replicas_account(require_tls=False)[USERS])
        files.write()
        reader.follow("docs/tasks/add-a-replica.md", RUN)
        assert ordered_items(db3) == ["tea", "coffee", "cocoa"]
        reader.watch("docs/tasks/add-a-replica.md", CHECK, until=r"(?s)repl .*repl ")

        reader.follow("docs/tasks/verify-a-replica.md", RUN)
        db3.sql("SET sql_log_bin = 0", "DELETE FROM shop.orders WHERE id = 2")
        assert "id = 2" in reader.follow("docs/tasks/verify-a-replica.md", CHECK, status=1)

        retire = "docs/tasks/retire-a-replica.md"
        reader.follow(retire, RUN, 0)
        reader.watch(retire, RUN, 1, until=" ago")
        reader.follow(retire, RUN, 2)
        wait_until(lambda: len(listed_replicas(reader)) == 1, 60, "the cluster to forget the replica")


def test_reader_pages(pool: Pool) -> None:
    """Let in another cluster."""
    with closing(ManualShop(pool, Flavor.MARIADB)) as shop:
        reader, node = shop.reader, shop.node
        region = "docs/tasks/replicate-to-another-region.md"
        section = "### A cluster that only serves readers"
        settings = yaml.safe_load(*blocks(region, section, "yaml"))
        settings["source"] |= {
            "endpoints": [f"127.0.0.1:{node.port}"],
            "password_file": str(node.directory / "cluster/repl.password"),
        }
        downstream = pool.node(shop.source, settings)
        shop.order("tea")
        wait_until(lambda: downstream.executed_gtids() == executed_gtids(shop.source), 60, "the order downstream")
        reader.preamble += f"export KINGBUS_ADMIN=http://127.0.0.1:{downstream.admin_port}\n"
        reader.watch(region, section, until="^State +connected")


def test_gtid_pages(pool: Pool) -> None:
    """Give a replica the list of nodes, which needs GTIDs."""
    with closing(ManualShop(pool, Flavor.MYSQL)) as shop:
        shop.order("tea", "coffee")
        source, replica = shop.source, shop.replica("db2")
        page = "docs/tasks/keep-replicas-connected.md"
        (recipe,) = statements(page, "### A list of nodes")
        replica.sql(*(one.replace("'node-1.example', 3306", f"'127.0.0.1', {shop.node.port}") for one in recipe))
        shop.order("cocoa")
        wait_caught_up(source, replica)
        assert ordered_items(replica) == ["tea", "coffee", "cocoa"]
        shop.reader.watch(page, CHECK, until="repl ")
