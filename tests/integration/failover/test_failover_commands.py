"""Failover commands are safe to retry, and one that is refused changes nothing."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support.failover.faults import promote_with_retry
from support.failover.testbed import (
    MYSQL,
    MYSQL_8_0,
    CommandRefused,
    FailoverEnv,
    execute_quietly,
    send_command,
    wait_unprotected_reason,
)

from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger


@pytest.fixture(scope="module", params=[MYSQL, pytest.param(MYSQL_8_0, marks=pytest.mark.long)])
def shared_stage(request, module_pool, module_directory):
    directory = module_directory("stage")
    stage = FailoverEnv.start(module_pool, request.param, directory, nodes=1, options={"performance-schema": "ON"})
    Ledger.create(stage.servers[0])
    stage.servers[0].sql(f"INSERT INTO {TABLE} VALUES (0, 0)")
    yield stage
    stage.close()
    module_pool.close()  # or its replicas would connect to whatever gets a proxy's port next


@pytest.fixture
def stage(shared_stage):
    shared_stage.wait_protected()
    return shared_stage


def roles(stage):
    source = stage.wait_source()
    return source, stage.other(source)


def application(server):
    return closing(connect(server.port, user=APPLICATION, password=""))


def test_a_retried_promotion_reports_the_finished_one(stage):
    source, candidate = roles(stage)
    promote_with_retry(stage, candidate)
    stage.wait_protected()
    for retry in (stage.promote(), stage.promote(candidate), stage.promote(dry_run=True)):
        assert (retry["already_done"], retry["to"], retry["former"]) == (True, *map(stage.name, (candidate, source)))
    assert stage.source() is candidate


def test_a_retry_joins_the_promotion_that_is_running(stage):
    source, candidate = roles(stage)
    wait_caught_up(source, candidate)
    with ThreadPoolExecutor() as commands, closing(candidate.connect()) as lock:
        lock.query(f"LOCK TABLES {TABLE} READ")  # holds up the applier
        source.sql(f"INSERT INTO {TABLE} VALUES (2, UNIX_TIMESTAMP())")
        first = commands.submit(stage.promote, candidate)
        wait_until(lambda: stage.view()["promotion"], 30, "the promotion to start")
        retry = commands.submit(stage.promote)
        wait_until(retry.running, 30, "the retry to start")
        stage.view()
        lock.query("UNLOCK TABLES")
        assert first.result(60)["to"] == retry.result(60)["to"] == stage.name(candidate)
    assert stage.source() is candidate


def test_backup_lock_blocks_promotion_and_session_is_named(stage):
    source, candidate = roles(stage)
    with closing(candidate.connect()) as backup:
        backup.query("LOCK INSTANCE FOR BACKUP")
        reason = f"while session {backup.thread_id()} (root@127.0.0.1) holds LOCK INSTANCE FOR BACKUP"
        wait_unprotected_reason(stage, reason)
        with pytest.raises(CommandRefused) as refused:
            stage.promote(candidate)
        assert reason in str(refused.value)
    assert stage.source() is source


@pytest.mark.parametrize(
    "blocker",
    [f"UPDATE {TABLE} SET list = SLEEP(600)", pytest.param(f"LOCK TABLES {TABLE} WRITE", marks=pytest.mark.long)],
)
def test_a_blocked_switchover_names_the_session_and_keeps_the_route(stage, blocker):
    source, candidate = roles(stage)
    node, path = stage.cluster.running[0], f"/v1/source/primary/{stage.name(source)}"
    with closing(source.connect()) as session, ThreadPoolExecutor() as threads:
        number = session.thread_id()
        blocking = threads.submit(execute_quietly, session, blocker)
        try:
            wait_until(lambda: blocking.done() or "User sleep" in str(source.sql("SHOW PROCESSLIST")), 30, "the lock")
            promotion, answers = threads.submit(stage.promote, candidate), set()
            wait_until(
                lambda: answers.add(node.http_status(path)) or promotion.done(), 60, "the refusal", interval=0.02
            )
        finally:
            source.sql(f"KILL {number}")
    with pytest.raises(CommandRefused, match=rf"cannot be made read-only because of session {number} \(root@"):
        promotion.result()
    assert answers | {node.http_status(path)} == {200}
    assert source.value("SELECT @@read_only") == 0


def test_source_switch_is_refused_without_interrupting_the_dump(stage):
    source, candidate = roles(stage)
    node = stage.cluster.running[0]

    def dumps():
        return [row[0] for row in source.sql("SHOW PROCESSLIST") if str(row[4]).startswith("Binlog Dump")]

    before = dumps()
    with pytest.raises(CommandRefused, match=f"Use `kingbus source promote {stage.name(candidate)}`"):
        send_command(node, "POST", "/v1/source/switch", {"endpoints": [stage.name(candidate)], "force": True})
    assert dumps() == before
    send_command(node, "POST", "/v1/source/switch", {"endpoints": [stage.name(source)]})


def test_rejoin_restores_replication_and_keeps_readers_connected(stage):
    source, candidate = roles(stage)
    candidate.sql("STOP REPLICA", "RESET REPLICA ALL")
    source.sql(f"INSERT INTO {TABLE} VALUES (3, UNIX_TIMESTAMP())")
    wait_until(lambda: stage.try_rejoin(candidate), 60, "the server to rejoin")
    wait_caught_up(source, candidate)
    stage.wait_protected()
    with application(candidate) as reader:
        assert stage.try_rejoin(candidate)  # again
        reader.query("SELECT 1")


def test_dry_run_reports_no_time_for_unmeasured_steps(stage):
    steps = stage.promote(roles(stage)[1], dry_run=True)["steps"]
    assert [step["text"] for step in steps if step["statements"] and step["seconds"] is not None] == []
    assert [step["seconds"] >= 0 for step in steps if "apply the whole log" in step["text"]] == [True]


def test_source_is_not_protected_while_replication_is_stopped(stage):
    node = stage.cluster.running[0]
    send_command(node, "POST", "/v1/source/stop")
    try:
        wait_unprotected_reason(stage, "cannot acknowledge commits: run `kingbus source start`")
    finally:
        send_command(node, "POST", "/v1/source/start")


def test_refused_rejoin_leaves_replica_online(begin):
    stage = begin(MYSQL, nodes=1)
    candidate = stage.servers[1]
    (stage.cluster.nodes[0].directory / "users.yaml").write_text("- {user: someone_else, password: other}\n")
    candidate.sql("STOP REPLICA", "RESET REPLICA ALL")
    with application(candidate) as reader:
        with pytest.raises(CommandRefused, match="--user and --password-file"):
            stage.try_rejoin(candidate)
        reader.query("SELECT 1")
    assert candidate.value("SELECT @@offline_mode") == 0
