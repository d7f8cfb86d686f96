"""Each tool in docs/cdc.md connects to one address, and ends with the source's rows despite failures behind it."""

from __future__ import annotations

from contextlib import closing
from uuid import uuid4

import pymysql
import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, FailoverEnv
from support.servers.compatibility import name_of

from clients.cdc_tools import (
    Canal,
    Debezium,
    DebeziumWithPausedSnapshot,
    FlinkCdc,
    Maxwell,
    SeededReplica,
    SeededReplicaByPosition,
)
from clients.recipes import NODE_PASSWORD, SOURCE_PASSWORD, USER, Recipes, add_node_user, create_source_account
from clients.shop import MARKER_ID, Shop, assert_same_rows
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.managed import accounts
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(900)

CASES = {
    "mysqldump-position": (SeededReplicaByPosition, MYSQL),
    "mysqldump-gtid": (SeededReplica, MYSQL),
    "mariadb-dump-position": (SeededReplicaByPosition, MARIADB),
    "mariadb-dump-gtid": (SeededReplica, MARIADB),
    "debezium-mysql": (DebeziumWithPausedSnapshot, MYSQL),
    "debezium-mariadb": (Debezium, "mariadb-11.8"),
    "flink": (FlinkCdc, MYSQL_8_0),  # these three send SHOW MASTER STATUS, which MySQL 8.4 does not have
    "canal": (Canal, MYSQL_8_0),
    "maxwell": (Maxwell, MYSQL_8_0),
}
IN_MAKE_TEST = "mysqldump-position"


def write_marker(source):
    marker = uuid4().hex
    source.sql(f"UPDATE shop.orders SET item = '{marker}' WHERE id = {MARKER_ID}")
    return marker


def read_marker(tool):
    return tool.rows().get("orders", {}).get(MARKER_ID, {}).get("item")


def wait_for_copy(tool, source):
    """Wait until the tool has everything that the source has committed."""
    marker = write_marker(source)
    wait_until(lambda: read_marker(tool) == marker, 180, f"{tool} to catch up", interval=0.3, found=tool.log_tail)


def start_and_interrupt_snapshot(tool, recipes, source, fault):
    """Start the tool, and cause the fault when it has part of a table and the source has not yet sent the rest."""
    with closing(source.connect()) as lock_holder:
        lock_holder.cursor().execute(f"DO GET_LOCK({tool.PAUSE_AT_ID}, 0)")
        tool.start(recipes)
        wait_until(lambda: tool.rows().get("orders"), 180, f"{tool} to begin its snapshot", found=tool.log_tail)
        fault()
        wait_until(tool.has_exited, 120, f"{tool} to report its failed snapshot", found=tool.log_tail)
        tool.restart()
        assert max(tool.rows()["orders"]) < tool.PAUSE_AT_ID


def start(tool, recipes, source, snapshot_fault):
    """Start the tool and wait until it reads the binlog."""
    if isinstance(tool, DebeziumWithPausedSnapshot):
        start_and_interrupt_snapshot(tool, recipes, source, snapshot_fault)
    else:
        tool.start(recipes)
    # A tool without a snapshot sees only what is written after it has connected.
    wait_until(
        lambda: write_marker(source) and read_marker(tool), 180, f"{tool} to start", interval=0.5, found=tool.log_tail
    )
    wait_for_copy(tool, source)


def run_scenario(tool, recipes, shop, find_source, write_port, snapshot_fault, faults):
    """Start the tool, cause each fault between two schema changes while an application writes, and compare."""
    if not tool.takes_snapshot:
        start(tool, recipes, find_source(), snapshot_fault)
    shop.fill(find_source())
    with shop.writing(write_port):
        if tool.takes_snapshot:
            start(tool, recipes, find_source(), snapshot_fault)
        for fault in (*faults, tool.restart) if tool.tests_restart else faults:
            shop.change_schema(find_source())
            fault()
            shop.change_schema(find_source())
            shop.wait_for_commits()
            wait_for_copy(tool, find_source())
    wait_for_copy(tool, find_source())
    assert_same_rows(find_source(), tool.rows())


def can_log_in(node):
    try:
        connect(node.port, user=USER, password=NODE_PASSWORD).close()
    except pymysql.OperationalError:
        return False
    return True


def add_user(nodes):
    for node in nodes:
        add_node_user(node)
    wait_until(lambda: all(map(can_log_in, nodes)), 60, "the nodes to reload their users")


@pytest.mark.parametrize(
    "case", [pytest.param(name, marks=() if name == IN_MAKE_TEST else pytest.mark.thorough) for name in CASES]
)
def test_tool_survives_leader_loss_switchover_and_failover(case, pool, tmp_path, works):
    kind, release = CASES[case]
    with closing(FailoverEnv.start(pool, release, tmp_path / "stage")) as stage:
        first, second = stage.servers
        shop = Shop(first)
        create_source_account(first)
        add_user(stage.cluster.nodes)

        nodes_in_use = set()

        def leader_address():
            leader = stage.cluster.leader()
            if leader is None:
                return None
            nodes_in_use.add(leader)
            return "127.0.0.1", leader.port

        def crash_nodes_in_use():
            for node in list(nodes_in_use):  # more than one only if there was an election
                node.kill()
                add_user([node.start()])  # start() writes a new users file

        def kill_leader():
            stage.cluster.wait_leader().kill()
            stage.cluster.wait_leader()

        def switch_over():
            stage.wait_protected()
            stage.promote(stage.other(stage.wait_source()))

        def fail_over():
            stage.wait_protected()
            source = stage.wait_source()
            source.kill()
            address.cut()  # a dump outlasts a promotion, but the tool must also be able to reconnect during one
            stage.promote(stage.other(source))

        switch_over()  # so that the cluster's file names differ from the source's when the tool starts
        with closing(Forwarder(leader_address)) as address, closing(kind(pool, second, tmp_path)) as tool:
            recipes = Recipes(address.port, NODE_PASSWORD)
            faults = (kill_leader, switch_over, fail_over)
            run_scenario(tool, recipes, shop, stage.wait_source, stage.app_proxy.port, crash_nodes_in_use, faults)
    works(str(tool), "a node as its only host, through a killed leader and promotions", name_of(first))


@pytest.mark.thorough
@pytest.mark.parametrize("case", CASES)
def test_control_tool_survives_lost_connection_to_source(case, pool, tmp_path):
    """Without Kingbus. If this fails too, the fault is in the tool, its recipe or the scenario."""
    kind, release = CASES[case]
    source = pool.server(release)
    source.sql(*accounts(source.binaries))
    shop = Shop(source)
    create_source_account(source)
    source.sql(f"GRANT REPLICATION SLAVE ON *.* TO {USER}@'%'")
    if kind is Maxwell:
        source.sql(f"ALTER USER {USER}@'%' IDENTIFIED WITH mysql_native_password BY '{SOURCE_PASSWORD}'")
    with (
        closing(Forwarder(lambda: ("127.0.0.1", source.port))) as address,
        closing(kind(pool, source, tmp_path)) as tool,
    ):
        recipes = Recipes(address.port, SOURCE_PASSWORD)
        run_scenario(tool, recipes, shop, lambda: source, source.port, address.cut, [address.cut])
