"""Debezium's MySQL connector, in its embedded engine, as a user without `query_as`: the table definitions come from
an earlier snapshot at the source, or from the log. test_cdc_recipes.py covers the snapshot through a node.

The last test has the newest release take an incremental snapshot through a node.
"""

from contextlib import closing
from pathlib import Path

import pytest
from support.failover.testbed import MYSQL, FailoverEnv
from support.manual.compatibility import Works, name_of
from support.servers.switching import follow, promote
from support.workloads.cdc_workload import source_name, write_common_kinds
from support.workloads.workload import Workload

from clients.cdc_tools import DebeziumWithIncrementalSnapshot
from clients.conftest import Chains
from clients.programs import debezium
from clients.reading import TIMEOUT, assert_equal, debezium_settings, run_reader, write_marker
from clients.recipes import NODE_PASSWORD, Recipes, add_user, create_source_account
from clients.scenario import start, wait_for_copy
from clients.shop import Shop
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]
every_release = pytest.mark.parametrize("release", ["mysql-8.0", "mysql-8.4", "mysql-9.7"])


@every_release
def test_debezium_snapshots_source_and_streams_from_node(
    release: str, chains: Chains, tmp_path: Path, works: Works
) -> None:
    chain, program = chains(release), debezium()
    write_common_kinds(chain)
    write_marker(chain.workload, "in the snapshot")
    root = {"database_user": "root", "database_password": ""}
    with run_reader(
        program, debezium_settings(tmp_path, chain.source.port, "in the snapshot", **root), tmp_path
    ) as running:
        read = running.finish()
    stored = (tmp_path / "offsets").read_bytes()
    assert b'"pos"' in stored
    assert b'"snapshot"' not in stored, "the snapshot is not complete: it would be taken again, at the node"
    write_common_kinds(chain)
    write_marker(chain.workload, "from a node")
    with run_reader(program, debezium_settings(tmp_path, chain.node.port, "from a node"), tmp_path, read) as running:
        read = running.finish()
        assert_equal(chain.source, read, gtids=False)
    assert read.gtids
    works(str(program), "snapshot from the source, changes from a node", source_name(chain))


@every_release
def test_debezium_without_snapshot_learns_schema_from_binlog(
    release: str, chains: Chains, tmp_path: Path, works: Works
) -> None:
    """The binlog still contains the CREATE TABLE statements."""
    chain, program = chains(release), debezium()
    write_common_kinds(chain)
    write_marker(chain.workload, "without a snapshot")
    never = {"snapshot_mode": "never"}
    with run_reader(
        program, debezium_settings(tmp_path, chain.node.port, "without a snapshot", **never), tmp_path
    ) as running:
        assert_equal(chain.source, running.finish(), gtids=False)
    works(str(program), "without snapshot", source_name(chain))


@every_release
def test_debezium_reads_over_tls(release: str, chains: Chains, tmp_path: Path, works: Works) -> None:
    chain, program = chains(release), debezium()
    write_common_kinds(chain)
    write_marker(chain.workload, "over TLS")
    tls = {"snapshot_mode": "never", "database_ssl_mode": "required"}
    with run_reader(program, debezium_settings(tmp_path, chain.node.port, "over TLS", **tls), tmp_path) as running:
        assert_equal(chain.source, running.finish(), gtids=False)
    works(str(program), "TLS", source_name(chain))


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_debezium_continues_after_blue_green_change_to_lower_file_numbers(is_running, pool, tmp_path):
    """One address leads to the blue server and then to its replica, the green one, whose binlogs count from 1."""
    blue, green = pool.server("mysql-8.4"), pool.server("mysql-8.4")
    blue.sql("RESET BINARY LOGS AND GTIDS TO 500")
    follow(green, blue)
    address, workload, program = pool.proxy(blue.port), Workload(blue).create(), debezium()
    node = pool.node(blue, {"source": {"endpoints": [f"127.0.0.1:{address.port}"]}})
    workload.small()
    write_marker(workload, "blue")

    def reader(until, read=None):
        return run_reader(program, debezium_settings(tmp_path, node.port, until, snapshot_mode="never"), tmp_path, read)

    def change_to_green():
        workload.small()
        wait_caught_up(blue, green)
        promote(green)
        address.target_port = green.port
        address.cut_now()
        workload.at(green).small()
        write_marker(workload.at(green), "green")
        wait_until(lambda: node.executed_gtids() == executed_gtids(green), 90, "the node to follow")

    with reader("blue") as running:
        read = running.finish()
    if not is_running:
        change_to_green()
    with reader("green", read) as running:
        if is_running:
            wait_until(lambda: node.request("GET", "/v1/replicas")[1], TIMEOUT, "Debezium to connect")
            change_to_green()
        running.finish()
    write_marker(workload.at(green), "later")
    with reader("later", read) as running:  # from an offset that names a file of the green server
        running.finish()

    assert green.binary_logs()[-1] < blue.binary_logs()[0]
    assert_equal(green, read, gtids=False)
    lines = [line for output in tmp_path.glob("*.out") for line in output.read_text().splitlines()]
    assert sum('"op": "insert"' in line for line in lines) == green.value("SELECT COUNT(*) FROM w.rows_")


def switch_over(stage, source):
    stage.promote(stage.other(source))


def restart(stage, source):
    source.stop()
    source.start()
    stage.wait_source()


def fail_over(stage, source):
    source.kill()
    stage.wait_source(other_than=source)


@pytest.mark.long
@pytest.mark.parametrize(("change", "mode"), [(switch_over, "manual"), (restart, "manual"), (fail_over, "automatic")])
def test_debezium_finishes_incremental_snapshot_through_change_of_source(change, mode, pool, tmp_path, works):
    with closing(FailoverEnv.start(pool, MYSQL, tmp_path / "stage", mode=mode)) as stage:
        first = stage.wait_source()
        shop = Shop(first)
        shop.fill(first)
        create_source_account(first)
        add_user(stage.cluster.nodes)

        with closing(DebeziumWithIncrementalSnapshot(pool, first, tmp_path)) as tool:

            def wait_for_row(number):
                wait_until(lambda: number in tool.rows()["orders"], 180, f"row {number}", found=tool.log_tail)

            start(tool, Recipes(stage.cluster.nodes[0].port, NODE_PASSWORD), first)
            tool.request_snapshot()
            with shop.writing(stage.app_proxy.port):  # the connector reads its chunks as transactions arrive
                wait_for_row(200)
                assert 5000 not in tool.rows()["orders"], "the snapshot is too fast"
                change(stage, first)
                wait_for_row(9990)
            wait_for_copy(tool, stage.wait_source())
            shop.assert_copied(stage.wait_source(), tool.rows())
    works(str(tool), "an incremental snapshot, through a promotion or a restart of the source", name_of(first))
