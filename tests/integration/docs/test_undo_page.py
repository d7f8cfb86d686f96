"""The commands that undo a mistake, as the README and the manual print them."""

import re
from contextlib import closing

from support.jobs.archives import last_gtid
from support.manual.documents import blocks
from support.manual.manual_shop import ManualShop, ordered_items
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

PAGE = "docs/tasks/undo-a-mistake.md"
RUN, CONFLICTS = "## Run it", "### Rows have changed since"


def test_undo_page(pool: Pool) -> None:
    (pool.directory / "bucket").mkdir()
    archive = {"url": f"file://{pool.directory}/bucket", "interval": "100ms"}
    with closing(ManualShop(pool, Flavor.MARIADB, {"archive": archive})) as shop:
        reader, source = shop.reader, shop.source
        reader.words["BAD_GTID"] = "$BAD_GTID"  # the output keeps the real one

        def wait_node() -> None:
            wait_until(lambda: shop.node.executed_gtids() == executed_gtids(source), 90, "the node to have all")

        shop.order("tea", "coffee", "cocoa")
        reader.preamble += f"BAD_GTID={shop.delete_orders()}\n"
        shop.order("juice")
        wait_node()
        reader.follow(PAGE, RUN)
        assert ordered_items(source) == ["tea", "coffee", "cocoa", "juice"]
        gtids = executed_gtids(source)
        reader.follow(PAGE, "## Check the result")
        assert executed_gtids(source) == gtids

        source.sql("UPDATE shop.orders SET item = 'milk'")
        reader.preamble += f"BAD_GTID={last_gtid(source)}\n"
        source.sql("UPDATE shop.orders SET item = 'water' WHERE id = 2")
        reader.follow(PAGE, CONFLICTS, 0, status=4)
        assert ordered_items(source) == ["milk", "water", "milk", "milk"]
        reader.follow(PAGE, CONFLICTS, 1)
        assert ordered_items(source) == ["tea", "water", "cocoa", "juice"]

        (commands,) = blocks("README.md", "## Undo a mistake")
        search, undo = commands.splitlines()
        shop.delete_orders()
        wait_node()
        *_, gtid = re.findall(r"Z +(\S+) .* delete ", reader.type(search))
        reader.type(undo.replace("GTID", f"{gtid} --yes"))
        assert ordered_items(source) == ["tea", "water", "cocoa", "juice"]

        source.sql(
            "CREATE TABLE shop.customers (id INT PRIMARY KEY, phone TEXT, visits INT)",
            "INSERT INTO shop.customers VALUES (1, '101', 0), (2, '102', 0)",
            *(f"UPDATE shop.customers SET phone = '', visits = 1 WHERE id = {number}" for number in (1, 2)),
        )
        reader.follow(PAGE, "### A bad release")
        assert list(source.sql("SELECT phone, visits FROM shop.customers")) == [("101", 1), ("102", 1)]

        shop.server("spare")
        reader.preamble += "export KINGBUS_CLUSTER_DIR=$PWD\n"  # as `. cluster/env` does
        reader.type("kingbus backup create --config kingbus.yaml --from db1:3306")
        source.sql("DROP TABLE shop.orders")
        reader.preamble += f"BAD_GTID={last_gtid(source)}\n"
        wait_node()
        assert "binlogs undo GTID --spare HOST:PORT" in reader.type("kingbus binlogs search --type ddl --time 1h")
        reader.follow(PAGE, "### The binlog lacks the old rows")
        assert ordered_items(source) == ["tea", "water", "cocoa", "juice"]
