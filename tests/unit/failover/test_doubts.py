"""Candidates that may lack rows, and other states of a server that matter only at the next promotion or restart."""

import re
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from unit.failover.leader import Leader
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    FENCED,
    GONE,
    MARIADB,
    MYSQL,
    PROTECTED,
    RECONNECTING,
    UPSTREAM,
    UUID1,
    UUID2,
    UUID3,
    gtids,
    observation,
    polled,
    replica_status,
    source_status,
)

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt, find_filtered, with_doubt, with_filtered
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.channels import ChannelStatus, ThreadError
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.managed.parallel_state import ParallelState
from kingbus_node.dbserver.managed.requirements import unsafe_applier_settings
from kingbus_node.dbserver.managed.upstream import upstream_of
from kingbus_node.failover.decisions import SourceAction, decide_source, requested_target
from kingbus_node.failover.drain import drain_target
from kingbus_node.failover.drift.doubts import DoubtRecorder, lossy_boots
from kingbus_node.failover.faults import automatic_target
from kingbus_node.failover.outlook import protection, server_health
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.polling.unused_domains import UnusedDomains
from kingbus_node.failover.replica_decisions import decide_replica
from kingbus_node.store.metadata import KnownSource, Metadata, StoredSource
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.suggestions import suggest

CANDIDATE = MYSQL.identity.key
KNOWN = PROTECTED | Metadata.source.to(StoredSource(identity=f"uuid:{UUID1}"))
DOUBTED = KNOWN | with_doubt(Metadata(), CANDIDATE, Doubt.FILTER)
IMPORTED = GtidSet.parse(f"{UUID3}:1-3")
FILTERING = replica_status(upstream=replace(UPSTREAM, has_filters=True))
BROKEN = replace(UPSTREAM, applier_error=1062)
LOSSY = replica_status(has_lossy_flush=True)
DEAD = LastPoll(source_status(), error="refused", age=200)
FAILING = {"mode": "automatic", "reader": RECONNECTING, "outage": GONE}


def binlog_with(next_event):
    """Return a server whose binlog continues with this server_id and text of a GTID event, if one is given."""
    end = {"File": "binlog.000001", "Position": "500", "Binlog_Do_DB": "", "Binlog_Ignore_DB": ""}
    events = [{"Event_type": "Gtid", "Server_id": next_event[0], "Info": next_event[1]}] if next_event else []
    return SimpleNamespace(dialect=MYSQL.dialect, table=lambda sql: events if "EVENTS" in sql else [end])


WITHOUT_CASCADE_LOADER = replica_status(may_skip_cascades=True, parallel=ParallelState(workers="4", has_workers=True))


def after_polls(*statuses, metadata=KNOWN, source=None, next_event=None, **settings):
    """Return a leader that has seen the candidate in these states, and its recorder."""
    leader = Leader({DB1: source or source_status()}, metadata=metadata, **settings)
    leader.server.queries = binlog_with(next_event)
    leader.ingest.ask_source = lambda *_: leader.record(leader.term, Metadata.unlogged.to(str(IMPORTED)))
    recorder = DoubtRecorder(leader, leader.ingest)
    for status in statuses:
        leader._monitor.polls[DB2] = polled(status, at=time.monotonic())
        recorder.record_signs(leader.term)
    return leader, recorder


@pytest.mark.parametrize(
    ("statuses", "doubt"),
    [
        ([FILTERING], Doubt.FILTER),
        ([replica_status(ignores_errors=True)], Doubt.IGNORED_ERRORS),
        ([replica_status(upstream=BROKEN)], Doubt.DATA_ERROR),
        ([replace(LOSSY, boot=5)], Doubt.CRASH),
        ([replica_status(syncs_binlog=False, boot=5)], Doubt.CRASH),
        ([replica_status(repeated_gtid="0-1-5")], Doubt.REPEATED_TRANSACTION),
        ([replica_status(quick_skip=f"{UUID1}:5")], Doubt.SKIPPED_TRANSACTION),
        ([replace(WITHOUT_CASCADE_LOADER, boot=5, is_drained=True), WITHOUT_CASCADE_LOADER], Doubt.PARALLEL_APPLY),
        ([WITHOUT_CASCADE_LOADER], None),
        ([replica_status(may_skip_cascades=True, boot=5)], None),  # one worker cannot meet another
        ([LOSSY], None),
        ([replace(LOSSY, boot=5), replace(LOSSY, boot=5, is_drained=True)], None),
        ([replica_status(boot=5)], None),
        ([replace(FILTERING, unfinished=True)], None),
        ([replica_status(11, upstream=BROKEN)], None),
    ],
)
def test_sign_outlasts_its_cause(statuses, doubt):
    leader, _ = after_polls(*statuses, replica_status())
    assert find_doubt(leader.metadata, CANDIDATE) is doubt
    assert protection(leader.observe(), []).state == ("unprotected" if doubt else "protected")


@pytest.mark.parametrize(
    "evidence", [{"metadata": KNOWN | Metadata.unlogged.to(str(IMPORTED))}, {"source": source_status(purged=IMPORTED)}]
)
def test_import_marks_only_a_candidate_that_was_seen_without_it(evidence):
    complete = replica_status(gtids=ServerGtids(gtids(10) | IMPORTED))
    assert find_doubt(after_polls(complete, **evidence)[0].metadata, CANDIDATE) is None
    assert find_doubt(after_polls(replica_status(), complete, **evidence)[0].metadata, CANDIDATE) is Doubt.IMPORT


def failed_at(number, code):
    """Return a MySQL replica whose applier has stopped at this transaction."""
    error = f"Worker 1 failed executing transaction '{UUID1}:{number}'"
    return replica_status(number - 1, upstream=replace(UPSTREAM, applier_error=code, error=error, problem=error))


APPLIED = (1, f"SET @@SESSION.GTID_NEXT= '{UUID1}:9'")
SKIPPED = (2, APPLIED[1])


def test_doubt_ends_although_the_worker_with_a_later_transaction_has_failed_first():
    later = replace(failed_at(9, 13146), upstream=failed_at(10, 13146).upstream)
    leader, _ = after_polls(later, failed_at(9, 13146), replica_status(), next_event=APPLIED)
    assert find_doubt(leader.metadata, CANDIDATE) is None


def test_doubt_stays_if_mysql_names_only_a_transaction_after_the_failed_one():
    leader, _ = after_polls(failed_at(9, 3030), replica_status(8), replica_status(), next_event=APPLIED)
    assert find_doubt(leader.metadata, CANDIDATE) is Doubt.FAILED_TRANSACTION


@pytest.mark.parametrize("code", [1205, 1197, 1396, 1677, 13146, 54321])
@pytest.mark.parametrize(
    ("next_event", "doubt"),
    [
        (APPLIED, None),
        (SKIPPED, Doubt.FAILED_TRANSACTION),
        ((1, f"SET @@SESSION.GTID_NEXT= '{UUID1}:10'"), Doubt.FAILED_TRANSACTION),
        (None, Doubt.FAILED_TRANSACTION),
    ],
)
def test_any_failed_transaction_leaves_a_doubt_unless_it_is_applied_later(code, next_event, doubt):
    leader, _ = after_polls(failed_at(9, code), replica_status(8), replica_status(), next_event=next_event)
    assert find_doubt(leader.metadata, CANDIDATE) is doubt


@pytest.mark.parametrize(
    ("statuses", "doubt"),
    [
        ([failed_at(9, 1062)], Doubt.DATA_ERROR),
        ([failed_at(9, 1205), replica_status(8, ignores_errors=True)], Doubt.IGNORED_ERRORS),
        ([failed_at(5, 1205), replica_status(6), failed_at(9, 1205)], Doubt.FAILED_TRANSACTION),
        ([failed_at(9, 1205), failed_at(10, 1205)], Doubt.FAILED_TRANSACTION),
    ],
)
def test_applied_transaction_settles_no_other_doubt(statuses, doubt):
    leader, _ = after_polls(*statuses, replica_status(), next_event=APPLIED)
    assert find_doubt(leader.metadata, CANDIDATE) is doubt


def test_skip_on_a_server_with_errant_transactions_leaves_a_doubt():
    errant = GtidSet.parse(f"{UUID2}:1")
    failed = replace(failed_at(9, 1062), gtids=ServerGtids(gtids(8) | errant))
    leader, _ = after_polls(failed, replica_status(gtids=ServerGtids(gtids(10) | errant)), next_event=SKIPPED)
    assert find_doubt(leader.metadata, CANDIDATE) is Doubt.FAILED_TRANSACTION


@pytest.mark.parametrize(
    ("log", "next_gtid", "is_doubted"),
    [("0-1-10,1-1-5", "0-1-9", False), ("0-1-10,1-1-5", "0-1-10", True), ("0-1-10,1-1-7", "0-1-9", True)],
)
def test_mariadb_must_log_the_only_transaction_that_can_have_failed(log, next_gtid, is_doubted):
    def polled(state, code):
        return replace(
            MARIADB, gtids=ServerGtids(MariadbState.parse(state)), upstream=replace(UPSTREAM, applier_error=code)
        )

    leader, _ = after_polls(
        polled("0-1-8,1-1-5", 1205),
        polled(log, 0),
        metadata=PROTECTED,
        next_event=(1, f"BEGIN GTID {next_gtid}"),
        flavor=Flavor.MARIADB,
        log=log,
    )
    assert bool(find_doubt(leader.metadata, MARIADB.identity.key)) == is_doubted


@pytest.mark.parametrize(
    ("name", "safe", "unsafe"),
    [
        ("slave_skip_errors", "OFF", "1062"),
        ("replica_exec_mode", "STRICT", "A_FUTURE_MODE"),
        ("replica_type_conversions", "ALL_NON_LOSSY,ALL_SIGNED", "ALL_LOSSY,ALL_NON_LOSSY"),
        ("sql_slave_skip_counter", "0", "1"),
        ("replicate_events_marked_for_skip", "REPLICATE", "FILTER_ON_MASTER"),
        ("slave_run_triggers_for_rbr", "NO", "ENFORCE"),
    ],
)
def test_only_listed_values_of_applier_settings_are_safe(name, safe, unsafe):
    assert not unsafe_applier_settings(Variables({name: safe}))
    assert unsafe_applier_settings(Variables({name: unsafe}))


@pytest.mark.parametrize("status", [replica_status(repeated_gtid="0-1-5"), replica_status(quick_skip=f"{UUID1}:5")])
def test_comparison_settles_a_doubt_whose_trace_later_polls_still_show(status):
    leader, recorder = after_polls(status, status)
    recorder.record_comparison(leader.term, CANDIDATE, 0, equal=True, clears_mark=True)
    assert after_polls(status, metadata=leader.metadata)[0].observe().promotable() == [DB2]


def test_candidate_that_lacks_a_deleted_domain_is_not_promotable():
    status = replace(MARIADB, gtids=ServerGtids(MariadbState.parse("0-1-5")), upstream=UPSTREAM)
    poll = LastPoll(status, unused_domains=UnusedDomains(deleted=frozenset({7})))
    (candidate,) = observation({DB2: poll}, flavor=Flavor.MARIADB, log="0-1-5,7-1-1").candidates()
    assert "CONCAT(@@gtid_slave_pos, ',7-1-1')" in " ".join(candidate.reasons)


def after_source_restart(**before):
    """Return a new leader and its recorder, after the restart of a source that the last leader saw like this."""
    last, _ = after_polls(replica_status(), source=source_status(boot=5, **before))
    return after_polls(replica_status(), metadata=last.metadata, source=source_status(access=FENCED), mode="automatic")


def test_source_that_crashed_without_flushing_stays_fenced_and_is_replaced():
    leader, recorder = after_source_restart(has_lossy_flush=True)
    seen = leader.observe()
    assert decide_source(seen).action is not SourceAction.MAKE_WRITABLE
    assert decide_source(seen.with_poll(DB1, LastPoll(source_status()))).action is SourceAction.FENCE
    assert automatic_target(seen) == DB2
    with pytest.raises(CommandRejected, match="says nothing about the candidate"):
        recorder.record_comparison(leader.term, CANDIDATE, 0, equal=False, clears_mark=False)

    switched = replace(seen, source=DB2)
    assert switched.sign_of_drift(DB1, source_status()) is Doubt.CRASH
    assert lossy_boots(switched, seen.metadata) == {str(DB1): 5}  # until the log has the new source's identity


def test_advice_offers_a_choice_if_source_and_candidate_may_both_lack_rows():
    last, _ = after_polls(FILTERING, source=source_status(boot=5, has_lossy_flush=True))
    restarted = source_status(access=FENCED, semi_sync=replace(source_status().semi_sync, is_enabled=False))
    seen = after_polls(replica_status(), metadata=last.metadata, source=restarted)[0].observe()
    text = " ".join(protection(seen, []).reasons)
    assert re.findall("`kingbus ([^`]+)`", text) == [
        f"replicas verify {DB2}",
        f"source promote {DB1} --accept-loss",
        f"source promote {DB2} --accept-loss",
    ]
    assert "semi-sync" not in text
    reopened = seen.with_poll(DB1, LastPoll(source_status(semi_sync=restarted.semi_sync)))
    assert "semi-sync" in " ".join(protection(reopened, []).reasons)
    with pytest.raises(CommandRejected, match="source primary"):
        requested_target(seen, None)
    assert requested_target(seen, DB2, accept_loss=True) == DB2


def test_source_in_doubt_waits_for_a_candidate_that_is_only_down():
    seen = after_source_restart(has_lossy_flush=True)[0].observe()
    seen = seen.with_poll(DB2, LastPoll(replica_status(), error="refused"))
    assert "without loss, once a candidate is ready" in str(decide_source(seen).problem)


def test_source_in_doubt_without_a_working_candidate_can_be_kept():
    last, _ = after_polls(FILTERING, source=source_status(boot=5, has_lossy_flush=True))
    seen = after_polls(replica_status(11), metadata=last.metadata, source=source_status(access=FENCED))[0].observe()
    assert decide_source(seen).problem.commands == [suggest("source promote", DB1, "--accept-loss")]


@pytest.mark.parametrize(("source_uuid", "counted"), [("mysql", 13146), ("", 0)])
def test_error_of_an_applier_that_still_runs_is_final_only_on_mysql(source_uuid, counted):
    source = ServerIdentity(1, source_uuid)
    channel = ChannelStatus("", DB1, "repl", source, True, True, True, applier_error=ThreadError(13146))
    assert upstream_of([channel], {}, has_list=False).applier_error == counted


@pytest.mark.parametrize("before", [{}, {"has_lossy_flush": True, "is_drained": True}, {"syncs_binlog": False}])
def test_source_whose_gtids_imply_its_rows_takes_writes_after_a_restart(before):
    seen = after_source_restart(**before)[0].observe()
    assert decide_source(seen).action is SourceAction.MAKE_WRITABLE
    assert automatic_target(seen) is None


def test_import_enters_the_log_as_soon_as_a_candidate_is_marked_for_it():
    leader, _ = after_polls(replica_status(), source=source_status(purged=IMPORTED))
    assert leader.state.unlogged == IMPORTED


def test_purged_binlogs_are_no_import():
    leader, _ = after_polls(replica_status(2), source=source_status(purged=gtids(8)))
    assert leader.observe().promotable() == [DB2]


@pytest.mark.parametrize(
    ("equal", "clears_mark", "doubt"), [(True, True, None), (True, False, Doubt.FILTER), (False, True, Doubt.DIFFERS)]
)
def test_comparison_is_recorded_and_settles_the_doubt_on_request(equal, clears_mark, doubt):
    leader, recorder = after_polls(FILTERING)
    recorder.record_comparison(leader.term, CANDIDATE, 0, equal=equal, clears_mark=clears_mark)
    recorder.record_signs(leader.term)  # the poll from before the comparison does not count again
    assert find_doubt(leader.metadata, CANDIDATE) is doubt
    assert [bool(server.compared_at) for server in server_health(leader.observe())] == [False, True]


def test_comparison_that_began_before_the_last_sign_settles_nothing():
    leader, recorder = after_polls(FILTERING, replica_status())
    with pytest.raises(CommandRejected, match="during the comparison"):
        recorder.record_comparison(leader.term, CANDIDATE, 3600, equal=True, clears_mark=True)
    assert find_doubt(leader.metadata, CANDIDATE) is Doubt.FILTER


def test_filtered_dump_replaces_a_doubt_and_no_comparison_clears_it():
    assert find_filtered(Metadata(DOUBTED), CANDIDATE) is None
    leader, recorder = after_polls(FILTERING, metadata=DOUBTED | with_filtered(Metadata(DOUBTED), {UUID2: "orders"}))
    recorder.record_comparison(leader.term, CANDIDATE, 0, equal=True, clears_mark=True)
    assert find_filtered(leader.metadata, CANDIDATE).user == "orders"


def test_stored_doubts_keep_their_names():
    stored = ["a replication filter", "ignored errors", "a replication error", "a crash"]
    stored += ["the same server_id", "an import", "a difference", "a failed transaction", "a repeated transaction"]
    stored += ["a skipped transaction", "parallel apply"]
    found = [find_doubt(Metadata({"filtered_replicas": [[UUID2, f"({name})"]]}), CANDIDATE) for name in stored]
    assert found == list(Doubt)


def test_only_accept_loss_promotes_a_doubted_candidate_and_only_as_a_last_resort():
    seen = observation({DB1: DEAD, DB2: replica_status()}, metadata=DOUBTED, **FAILING)
    for choose in (
        automatic_target,
        lambda seen: requested_target(seen, None),
        lambda seen: requested_target(seen, DB2),
    ):
        with pytest.raises(CommandRejected, match="--accept-loss"):
            choose(seen)
    assert requested_target(seen, None, accept_loss=True) == DB2
    clean = polled(replica_status(identity=ServerIdentity(3, UUID3)))
    assert requested_target(seen.with_poll(DB3, clean), None, accept_loss=True) == DB3
    with pytest.raises(CommandRejected, match="errant"):
        requested_target(seen.with_poll(DB2, LastPoll(replica_status(11))), DB2, accept_loss=True)


def test_every_choice_prefers_the_oldest_series_unless_it_is_behind():
    older = replica_status(9, dialect=Dialect.of("8.0.40"), identity=ServerIdentity(3, UUID3))
    for poll, expected in ((LastPoll(older), DB3), (LastPoll(older, lag=AppliedLag(11)), DB2)):
        seen = observation({DB1: DEAD, DB2: replica_status(), DB3: poll}, metadata=KNOWN, **FAILING)
        assert {automatic_target(seen), requested_target(seen, None), drain_target(seen)} == {expected}


def test_leftover_channel_is_reported_in_the_words_that_a_restart_would_bring():
    running, restarted = (
        observation({DB1: source_status(upstream=UPSTREAM, **state), DB2: replica_status()}, metadata=KNOWN)
        for state in ({}, {"access": FENCED})
    )
    assert decide_source(running).takes_writes
    assert protection(running, []).reasons == [decide_source(restarted).problem]
    assert "RESET REPLICA ALL" in decide_source(restarted).problem


@pytest.mark.parametrize(
    ("earlier", "now", "stays_fenced"), [(None, "a", True), ("ab", "bc", True), ("a", "b", False), (None, "", False)]
)
def test_former_source_stays_fenced_until_its_own_xa_branches_have_ended(earlier, now, stays_fenced):
    poll = LastPoll(
        replica_status(access=FENCED, prepared_xa=frozenset(now)), earlier_xa=earlier and frozenset(earlier)
    )
    former = KNOWN | Metadata.known_sources.to({"2": KnownSource(CANDIDATE, str(DB2))})
    seen = observation({DB1: source_status(), DB2: poll}, metadata=former)
    assert (decide_replica(seen, DB2, may_have_clients=False) is None) == stays_fenced
    assert seen.promotable() == [DB2]
