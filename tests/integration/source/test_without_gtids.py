"""A MySQL source without GTIDs is followed by file and position, and only while its history is the log's."""

import pytest
from support.commands import kingbus
from support.nodes.status import wait_source_refused
from support.servers.switching import purge, restore, snapshot
from support.testbeds.chain import NO_GTIDS, SOURCE, Chain
from support.testbeds.cluster_chain import ClusterChain, upstream
from support.testbeds.compare_files import assert_files_equal
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import FilePosition, executed_gtids, replicate, status
from kingbus_node.demo.waiting import wait_until

MYSQL = SOURCE[Flavor.MYSQL]
TIMEOUT = 90
NO_KEY = "CREATE TABLE w.no_key (a INT)"


def end_of(source):
    return "{}:{}".format(*source.sql("SHOW BINARY LOGS")[-1])


def receiver_error(replica):
    return wait_until(lambda: status(replica).broken, TIMEOUT, "a refusal", found=lambda: str(status(replica)))


@pytest.mark.parametrize("release", [MYSQL, "mysql-5.7"])
@pytest.mark.long(but=MYSQL)
def test_replicas_and_files_equal_the_source(pool, release):
    source = pool.server(release, NO_GTIDS)
    chain = Chain(pool, Workload(source).create(), pool.node(source))
    node, workload = chain.node, chain.workload
    replica = chain.replica(FilePosition(), release, NO_GTIDS)
    source.sql(NO_KEY, "INSERT INTO w.no_key VALUES (1)", "CREATE TABLE w.copy SELECT * FROM w.no_key")
    for write in (workload.many_rows, workload.xa, workload.ddl, workload.flush_logs, workload.savepoints):
        write()
    for stopped in (node, source):
        stopped.kill()
        stopped.start()
        source.sql("INSERT INTO w.no_key VALUES (1)")
    chain.converge(replica)
    assert_files_equal(chain)

    end = end_of(source)
    assert node.status()["gtid"] == {"executed": "", "purged": "", "position": end}
    assert f"{end} (the source has no GTIDs)" in kingbus(node, "status").stdout
    for command in (("promote",), ("rejoin", f"127.0.0.1:{replica.port}")):
        assert "failover needs GTIDs" in kingbus(node, "source", *command, check=False).stderr
    refused = kingbus(node, "source", "switch", f"127.0.0.1:{replica.port}", "--force", check=False)
    assert "a change of server needs GTIDs" in refused.stderr

    kingbus(node, "source", "switch", f"127.0.0.1:{pool.proxy(source.port).port}")
    source.sql("INSERT INTO w.no_key VALUES (1)")
    chain.converge(replica)


def test_start_at_a_position_and_a_replica_that_assigns_gtids(pool):
    source = pool.server(MYSQL, NO_GTIDS)
    source.sql("CREATE DATABASE earlier", "DROP DATABASE earlier", "FLUSH BINARY LOGS")
    start = end_of(source)
    chain = Chain(pool, Workload(source).create(), pool.node(source, {"source": {"start": start}}))
    replica = pool.server(MYSQL)
    replicate(replica, chain.upstream)
    assert "source has GTID_MODE = OFF" in receiver_error(replica)
    replicate(replica, chain.upstream, FilePosition(), options=", ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS = LOCAL")
    chain.workload.small(5)
    chain.converge(replica)
    assert executed_gtids(replica)
    assert kingbus(chain.node, "binlogs", "list").stdout.count("binlog.0") == 1


def reset(chain, _copy):
    """Write the same number of bytes again, so that an event starts at the log's position."""
    chain.source.sql("RESET BINARY LOGS AND GTIDS", "INSERT INTO t.t VALUES (8)", "INSERT INTO t.t VALUES (9)")


def restore_directory(chain, copy):
    restore(chain.source, copy)
    chain.source.sql(*["INSERT INTO t.t VALUES (9)"] * 3)


def replace_server(chain, _copy):
    chain.source.kill()
    other = chain.pool.server(MYSQL, NO_GTIDS, port=chain.source.port)
    other.sql("CREATE DATABASE t", "CREATE TABLE t.t (a INT)", "INSERT INTO t.t VALUES (9)")


def purge_unread(chain, _copy):
    chain.source.sql("INSERT INTO t.t VALUES (9)")
    purge(chain.source)


@pytest.mark.parametrize(
    ("change", "is_away", "reason"),
    [
        pytest.param(reset, False, "reset", id="reset-connected"),
        pytest.param(reset, True, "reset", id="reset-away"),
        pytest.param(restore_directory, False, "restored", id="restored-connected", marks=pytest.mark.long),
        pytest.param(restore_directory, True, "restored", id="restored-away"),
        pytest.param(replace_server, False, "is not the source", id="replaced-connected"),
        pytest.param(replace_server, True, "is not the source", id="replaced-away", marks=pytest.mark.long),
        pytest.param(purge_unread, True, "purged", id="purged-away"),
    ],
)
def test_another_history_is_refused_until_the_log_is_reset(pool, change, is_away, reason):
    source = pool.server(MYSQL, NO_GTIDS)
    source.sql("CREATE DATABASE t", "CREATE TABLE t.t (a INT)", "RESET BINARY LOGS AND GTIDS")
    copy = snapshot(source) if change is restore_directory else None
    source.sql("INSERT INTO t.t VALUES (1)")
    chain = Chain(pool, Workload(source), pool.node(source))
    node = chain.node
    chain.wait_node()
    end = end_of(source)
    if is_away:
        node.stop()
    change(chain, copy)
    node.start()
    wait_source_refused(node, reason)
    assert node.status()["gtid"]["position"] == end

    kingbus(node, "source", "switch", f"127.0.0.1:{source.port}", "--reset-log")
    wait_until(chain.at_end, TIMEOUT, "the new history")


def test_purge_of_files_that_the_log_has_changes_nothing(pool):
    chain = Chain.start(pool, Flavor.MYSQL, options=NO_GTIDS)
    first = chain.source.binary_logs()[0]
    purge(chain.source)
    chain.wait_node()
    chain.node.stop()
    chain.workload.small(3)
    chain.node.start()
    chain.wait_node()
    assert first in kingbus(chain.node, "binlogs", "list").stdout


def test_online_change_to_gtids_with_a_killed_leader_at_each_step(pool):
    chain = ClusterChain.start(pool, Flavor.MYSQL, options=NO_GTIDS)
    source, cluster, served_by = chain.source, chain.cluster, chain.cluster.nodes[0]
    replica = chain.at(served_by).replica(FilePosition(), options=NO_GTIDS)
    source.sql(NO_KEY)

    def step(setting):
        for server in (replica, source):
            server.sql(f"SET GLOBAL {setting}")
        source.sql("INSERT INTO w.no_key VALUES (1)")
        leader = chain.leader
        leader.kill()
        leader.launch()
        cluster.wait_ready()

    with chain.workload.in_background():
        step("enforce_gtid_consistency = ON")
        step("gtid_mode = OFF_PERMISSIVE")
        step("gtid_mode = ON_PERMISSIVE")
        wait_until(lambda: executed_gtids(replica), TIMEOUT, "the first GTID at the replica")
        step("gtid_mode = ON")
    chain.converge(replica)
    wait_until(lambda: not served_by.status(local=True)["gtid"]["position"], TIMEOUT, "the status to show GTIDs")

    replicate(replica, upstream(served_by))
    source.sql("INSERT INTO w.no_key VALUES (1)")
    chain.converge(replica)
    empty = chain.replica(served_by)
    assert "the replica has no GTID that follows" in receiver_error(empty)


def leave_gtids_for_a_while(pool):
    """For example, the source restarted with gtid_mode = OFF because the mode was only set with SET GLOBAL."""
    chain = Chain.start(pool, Flavor.MYSQL)
    chain.wait_node()
    chain.node.command("POST", "/v1/source/stop")
    chain.source.sql("SET GLOBAL gtid_mode = ON_PERMISSIVE", "SET GLOBAL gtid_mode = OFF_PERMISSIVE")
    chain.workload.small(2)
    chain.source.sql("SET GLOBAL gtid_mode = ON_PERMISSIVE", "SET GLOBAL gtid_mode = ON")
    chain.workload.small(1)
    chain.node.command("POST", "/v1/source/start")
    wait_source_refused(chain.node, "Set it to ON_PERMISSIVE")
    return chain


def test_transactions_from_a_time_without_gtids_are_read_and_never_skipped(pool):
    chain = leave_gtids_for_a_while(pool)
    chain.source.sql("SET GLOBAL gtid_mode = ON_PERMISSIVE")
    chain.converge(chain.replica(FilePosition(), options={"gtid-mode": "ON_PERMISSIVE"}))
    chain.source.sql("SET GLOBAL gtid_mode = ON")
    wait_until(lambda: not chain.node.status()["gtid"]["position"], TIMEOUT, "the status to show GTIDs")
    assert "Cannot replicate anonymous transaction" in receiver_error(chain.replica())


def test_source_that_restarts_without_gtids_is_followed_once_it_sends_its_older_transactions(pool):
    chain = Chain.start(pool, Flavor.MYSQL)
    chain.wait_node()
    chain.source.kill()
    chain.source.options = NO_GTIDS
    chain.source.start()
    chain.workload.small(2)
    wait_source_refused(chain.node, "Set it to OFF_PERMISSIVE")
    chain.source.sql("SET GLOBAL gtid_mode = OFF_PERMISSIVE")
    chain.wait_node()


def test_switch_over_anonymous_transactions_needs_force(pool):
    chain = leave_gtids_for_a_while(pool)
    to = f"127.0.0.1:{chain.source.port}"
    refused = kingbus(chain.node, "source", "switch", to, check=False)
    assert (refused.returncode, "has transactions without a GTID" in refused.stderr) == (1, True), refused.stderr
    kingbus(chain.node, "source", "switch", to, "--force")
    chain.wait_node()
