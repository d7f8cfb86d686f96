"""When parallel apply puts a replica in doubt, which settings the leader ends, and what status says."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.errors import refused
from unit.failover.leader import Leader
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    MARIADB,
    PROTECTED,
    UPSTREAM,
    observation,
    polled,
    replica_status,
    source_status,
    with_failover,
)

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.cluster.filtered_replicas import Doubt, with_doubt
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.parallel_state import ParallelState
from kingbus_node.dbserver.parallel_change import ParallelChange
from kingbus_node.dbserver.parallel_safety import STATEMENTS
from kingbus_node.failover.drift import parallel_guard
from kingbus_node.failover.drift.parallel_guard import settings_to_end
from kingbus_node.failover.outlook import server_health
from kingbus_node.failover.parallel_hazards import open_statements, why_slow
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.switching import rejoin
from kingbus_node.raft.errors import NotLeaderError
from kingbus_node.store.metadata import Metadata, OpenStatements, RowsOnly


def statements(since, *, ongoing=False, count=1, known=None, open_on=()):
    """Return the metadata of a log with statements up to `since`. `known` of its `count` interruptions are judged."""
    judged = OpenStatements(count if known is None else known, [str(one) for one in open_on])
    return Metadata.rows_only.to(RowsOnly(since, ongoing, count)) | Metadata.open_statements.to(judged)


ROWS_ONLY = statements("0-1-3", count=0)


def at(position):
    return ServerGtids(MariadbState.parse(position))


def mariadb(binlog_format="ROW", *, threads=True, own=True, domain="0", metadata=ROWS_ONLY):
    """Return an observation of a MariaDB source with this format, and of one replica."""
    source = source_status(
        dialect=MARIADB.dialect,
        identity=ServerIdentity(1),
        gtids=at("0-1-10"),
        parallel=ParallelState(binlog_format, "0"),
    )
    replica = replace(
        MARIADB,
        gtids=at("0-1-10"),
        has_few_workers=not threads,
        parallel=ParallelState("ROW", domain, has_workers=threads, is_own=threads and own),
    )
    seen = observation(
        flavor=Flavor.MARIADB,
        log="0-1-10",
        metadata=PROTECTED | metadata,
    )
    replica = replace(replica, upstream=replace(UPSTREAM, uuid="", server_id=seen.config.serve.server_id))
    return replace(seen, polls={DB1: polled(source), DB2: polled(replica)})


def mysql(version, binlog_format, tracking, *, own=True, replica_tracking=None):
    def state(tracking):
        return ParallelState(binlog_format, "", tracking, "32", True, is_own=own and tracking == "WRITESET")

    dialect = Dialect.of(version)
    source = source_status(dialect=dialect, parallel=state(tracking))
    replica = replica_status(dialect=dialect, parallel=state(replica_tracking or tracking))
    return observation({DB1: source, DB2: replica}, metadata=PROTECTED)


def sign(seen):
    return seen.sign_of_drift(DB2, seen.poll(DB2).status)


def with_recorded_doubt(seen):
    doubt = with_doubt(seen.metadata, seen.poll(DB2).identity_key, Doubt.PARALLEL_APPLY)
    return replace(seen, state=replace(seen.state, metadata=seen.metadata | doubt))


SAFE = {
    "mariadb rows": mariadb(),
    "mariadb mixed, serial": mariadb("MIXED", threads=False),
    "mariadb statement from before its threads": mariadb(metadata=statements("0-1-8")),
    "mariadb log without a record of statements": mariadb(metadata={}),
    "mariadb rows, as failover is turned on": mariadb(metadata=Metadata.rows_only.to(RowsOnly("0-1-8", False, 1))),
    "8.0 mixed by commit order": mysql("8.0.33", "MIXED", "COMMIT_ORDER"),
    "fixed 8.0 rows by the DBA's write sets": mysql("8.0.44", "ROW", "WRITESET", own=False),
    "8.4 mixed": mysql("8.4.7", "MIXED", None),
}
UNSAFE = {
    "mariadb mixed": (mariadb("MIXED"), {DB2}),
    "mariadb statement": (mariadb("STATEMENT"), {DB2}),
    "mariadb session's statement": (mariadb(metadata=statements("0-1-8", ongoing=True)), {DB2}),
    "mariadb statement that no leader has judged": (mariadb(metadata=statements("0-1-8", known=0)), {DB2}),
    "mariadb that was away for a statement": (mariadb(metadata=statements("0-1-8", open_on=[DB2])), {DB2}),
    "mariadb mixed, the DBA's threads": (mariadb("MIXED", own=False), set()),
    "early 8.0 rows": (mysql("8.0.33", "ROW", "WRITESET"), {DB1, DB2}),
    "fixed 8.0 mixed": (mysql("8.0.44", "MIXED", "WRITESET"), {DB1, DB2}),
    "unlisted release": (mysql("8.2.0", "ROW", "WRITESET"), {DB1, DB2}),
    "the DBA's write sets": (mysql("8.0.33", "ROW", "WRITESET_SESSION", own=False), set()),
    "replica that was away": (mysql("8.0.33", "ROW", "COMMIT_ORDER", replica_tracking="WRITESET"), {DB2}),
}


@pytest.mark.parametrize("seen", SAFE.values(), ids=SAFE)
def test_safe_combination_leaves_no_doubt_and_no_change(seen):
    assert sign(seen) is None
    assert seen.promotable() == [DB2]
    assert settings_to_end(seen) == {}


@pytest.mark.parametrize(("seen", "ended"), UNSAFE.values(), ids=UNSAFE)
def test_unsafe_combination_is_recorded_before_the_leader_ends_its_own_setting(seen, ended):
    assert sign(seen) is Doubt.PARALLEL_APPLY
    assert seen.promotable() == []
    assert settings_to_end(seen) == {}
    assert set(settings_to_end(with_recorded_doubt(seen))) == ended


def test_obstacle_says_how_to_end_the_unsafe_apply():
    assert "SET GLOBAL slave_parallel_threads = 0" in str(mariadb("MIXED").obstacles()[DB2][0])


def test_replica_is_not_judged_while_failover_is_off():
    assert sign(with_failover(mariadb("MIXED"), mode="off")) is None


def test_replica_is_not_judged_by_the_settings_of_a_source_of_the_other_flavor():
    other = mysql("8.0.33", "MIXED", "COMMIT_ORDER")
    assert sign(mariadb().with_poll(DB1, other.poll(DB1))) is None
    assert not why_slow(DB2, mariadb(threads=False).poll(DB2).status, other.poll(DB1).status, mariadb().state)


def test_threads_end_without_a_doubt_if_the_servers_have_different_domains():
    seen = mariadb(domain="2")
    assert sign(seen) is None
    assert list(settings_to_end(seen)) == [DB2]


def test_nothing_is_ended_while_the_source_is_down():
    seen = with_recorded_doubt(mariadb("MIXED"))
    assert settings_to_end(seen.with_poll(DB1, replace(seen.poll(DB1), error="refused"))) == {}


def test_replica_that_is_down_does_not_keep_the_others_unsafe():
    seen = with_recorded_doubt(mysql("8.0.33", "ROW", "WRITESET")).with_poll(DB3, LastPoll(error="refused"))
    assert set(settings_to_end(seen)) == {DB1, DB2}


@pytest.mark.parametrize(
    ("seen", "cause"),
    [
        (mariadb(threads=False), ""),
        (mariadb("MIXED", threads=False), "binlog_format = MIXED"),
        (mariadb(threads=False, domain="2"), "gtid_domain_id"),
        (mariadb(threads=False, metadata=statements("0-1-9", ongoing=True)), "sessions on the source"),
        (mariadb(threads=False, metadata=statements("0-1-11")), "its backlog"),
    ],
)
def test_status_advises_tuning_only_where_it_is_safe_and_otherwise_says_why(seen, cause):
    source, replica = server_health(seen)
    assert not source.tuning_obstacle
    assert replica.few_workers == (not cause)
    assert bool(replica.tuning_obstacle) == bool(cause)
    assert cause in str(replica.tuning_obstacle)


@pytest.mark.parametrize(("version", "tracking", "is_slow"), [("8.0.33", "COMMIT_ORDER", True), ("8.4.7", None, False)])
def test_status_says_what_would_allow_write_sets(version, tracking, is_slow):
    assert ("MySQL 8.4" in server_health(mysql(version, "ROW", tracking))[1].tuning_obstacle) == is_slow


@pytest.mark.parametrize(
    ("version", "fixed"),
    [("8.4.0", "8.4.7"), ("8.4.6", "8.4.7"), ("9.0.1", "9.5.0"), ("9.4.0", "9.5.0")]
    + [(version, None) for version in ("8.4.7", "8.4.11-log", "9.5.0", "9.7.4", "26.10.0")],
)
def test_replica_of_an_early_release_loses_its_workers_and_stays_promotable(version, fixed):
    seen = mysql(version, "ROW", None)
    assert (sign(seen), seen.promotable()) == (None, [DB2])
    assert set(settings_to_end(seen)) == ({DB2} if fixed else set())

    serial = replace(seen.poll(DB2).status, has_few_workers=True, parallel=ParallelState("ROW", workers="1"))
    seen = replace(seen, polls={**seen.polls, DB2: LastPoll(serial)})
    health = server_health(seen)[1]
    assert settings_to_end(seen) == {}
    assert health.few_workers == (fixed is None)
    assert f"upgrade the source to {fixed}" in str(health.tuning_obstacle) if fixed else not health.tuning_obstacle


def test_own_write_sets_end_without_a_doubt_where_they_were_safe_so_far():
    seen = mysql("8.0.44", "ROW", "WRITESET")
    assert sign(seen) is None
    assert set(settings_to_end(seen)) == {DB1, DB2}


def replica_at(position, **changes):
    return replace(MARIADB, **{"upstream": UPSTREAM, **changes}, gtids=at(position))


@pytest.mark.parametrize(
    ("metadata", "status", "is_open"),
    [
        (statements("0-1-8", ongoing=True), replica_at("0-1-9"), True),
        (statements("0-1-8", known=0), replica_at("0-1-9"), True),
        (statements("0-1-8", open_on=[DB2]), None, True),
        (statements("0-1-8", open_on=[DB2]), replica_at("0-1-7"), True),
        (statements("0-1-8", open_on=[DB2]), replica_at("0-1-8"), False),
        (statements("0-1-8", open_on=[DB2]), replica_at("", unfinished=True), False),
        (statements("0-1-8"), None, False),
        (Metadata.rows_only.to(RowsOnly("0-1-8", False, 5)), replica_at("0-1-9"), False),
    ],
)
def test_replica_is_listed_from_the_first_statement_until_a_poll_shows_it_past_the_last(metadata, status, is_open):
    stored = Metadata(metadata)
    expected = OpenStatements(stored.rows_only.interruptions, [str(DB2)] if is_open else [])
    assert open_statements(stored, {DB2: status}) == expected


# The change on the server


@pytest.fixture
def leader():
    """A leader whose replica has write sets of Kingbus's own."""
    leader = Leader(mysql("8.0.44", "ROW", "WRITESET").polls, metadata=PROTECTED)
    leader.server.dialect = Dialect.of("8.0.44")
    leader.server.queries = SimpleNamespace(dialect=leader.server.dialect, table=lambda _: [])
    leader.server.execute = lambda _deadline, *statements: leader.server.changes.append(statements)
    return leader


def test_former_leader_ends_no_setting(leader):
    leader.end_term()
    with pytest.raises(NotLeaderError):
        parallel_guard.end_unsafe_parallel_apply(leader, leader.term)


def test_server_on_which_the_setting_cannot_be_ended_is_reported(leader):
    leader.connect_error = Disconnected("connection refused")
    with refused("conflict", naming=str(DB2)):
        parallel_guard.end_unsafe_parallel_apply(leader, leader.term)


def test_setting_that_has_ended_since_the_poll_is_left_alone(leader, monkeypatch):
    monkeypatch.setattr(parallel_guard, "plan_end_of_write_sets", lambda _: ParallelChange())
    parallel_guard.end_unsafe_parallel_apply(leader, leader.term)
    assert leader.server.changes == []


def test_rejoin_warns_when_it_takes_unsafe_threads_away(leader, monkeypatch, caplog):
    change = ParallelChange(
        {"slave_parallel_threads": "0"}, ["SET GLOBAL slave_parallel_threads = 0"], hazard=STATEMENTS
    )
    monkeypatch.setattr(rejoin, "plan_set_up", lambda *_: change)
    rejoin._set_up_parallel_apply(leader, leader.observe(), DB2, leader.server)
    assert STATEMENTS.cause in caplog.text


def test_rejoin_sends_nothing_to_a_server_that_is_set_up(leader, monkeypatch):
    monkeypatch.setattr(rejoin, "plan_set_up", lambda *_: ParallelChange())
    rejoin._set_up_parallel_apply(leader, leader.observe(), DB2, leader.server)
    assert leader.server.changes == []
