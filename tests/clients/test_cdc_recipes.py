"""Each CDC tool of the manual connects to one address, and ends with the source's rows despite failures."""

from contextlib import closing

import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, FailoverEnv
from support.manual.compatibility import name_of

from clients.cdc_tools import (
    Canal,
    Debezium,
    DebeziumWithPausedSnapshot,
    FlinkCdc,
    Maxwell,
    SeededReplica,
    SeededReplicaByPosition,
)
from clients.recipes import NODE_PASSWORD, SOURCE_PASSWORD, USER, Recipes, add_user, create_source_account
from clients.scenario import run_scenario
from clients.shop import Shop
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.managed import accounts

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
