"""Each flaw of a server or of the cluster is enough, by itself, to stop a promotion, and is named."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    FENCED,
    MARIADB,
    MYSQL,
    PROTECTED,
    READING,
    RECONNECTING,
    UPSTREAM,
    UUID1,
    UUID2,
    WRITABLE,
    gtids,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.api.source import WaitsFor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.upstream import STOPPED, Receiver
from kingbus_node.failover.decisions import accept_doubt_advice, decide_source, requested_target
from kingbus_node.failover.drift.missing_databases import MissingDatabases
from kingbus_node.failover.faults import Obstacle, failover_obstacle, probation_changes, probing_candidate, source_fault
from kingbus_node.failover.outlook import protection, reported_candidates, server_health, warnings
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.protection import Reason, why_stranger
from kingbus_node.failover.reads.read_decisions import why_no_reads
from kingbus_node.failover.rejoin_decisions import is_taken_over
from kingbus_node.source.commit_progress import CommitProgress
from kingbus_node.store.metadata import (
    Boot,
    ContinuedArchive,
    KnownSource,
    Metadata,
    Promotion,
    StoredSettings,
    StoredSource,
)
from kingbus_node.store.state import CurrentFile
from kingbus_node.util.errors import CommandRejected

SOURCE = source_status()
KNOWN = {"1": KnownSource(SOURCE.identity.key, str(DB1))}
NAMED = Metadata.source.to(
    StoredSource(identity=SOURCE.identity.key, server_id=1, since_file=1)
) | Metadata.known_sources.to(KNOWN)
WAS_SOURCE = Metadata.known_sources.to(KNOWN | {"2": KnownSource(MYSQL.identity.key, str(DB2))})
NO_GTIDS = Metadata.gtid_mode.to("OFF")
SKIPPED = Metadata.skipped.to([str(DB2)])
READER_STOPPED = Metadata.settings.to(StoredSettings(stopped=True))
NO_SOURCE = READER_STOPPED | Metadata.continued_archive.to(ContinuedArchive("archive", 0))
HALTED = replace(UPSTREAM, running=False, receiver=Receiver.STOPPED, problem=STOPPED)
GROUP_MEMBER = LastPoll(SOURCE, "it is in a group", age=1000, run_by_others=True)
DOWN = LastPoll(SOURCE, "lost", age=1000)


def cluster(source=SOURCE, candidate=None, metadata=None, **changes):
    polls = {DB1: source, DB2: candidate or replica_status()}
    seen = observation(polls, metadata=PROTECTED | NAMED | (metadata or {}), **changes)
    seen.state.file = CurrentFile(1, "bin.000001", "bin.000001", 1, 4, closed=False)
    return seen


def candidate(metadata=None, log=None, **changes):
    return cluster(candidate=replica_status(**changes), metadata=metadata, log=log)


def test_cluster_without_a_flaw_is_protected():
    assert protection(cluster(), []).state == "protected"
    assert not list(warnings(cluster()))


CANDIDATE_FLAWS = {
    "without GTIDs": candidate(NO_GTIDS),
    "start unfenced": candidate(starts_fenced=False),
    "--no-defaults": candidate(Metadata.exact_boots.to({str(DB2): Boot(7, ignored=True)}), unproven_boot=7),
    "has run with the source's server_id": candidate(SKIPPED),
    "same server_id 1 as the source": candidate(identity=ServerIdentity(1, UUID2)),
    "perhaps from a copied disk": candidate(identity=SOURCE.identity),
    "that it wrote itself": candidate(WAS_SOURCE, f"{UUID1}:1-10,{UUID2}:1"),
    "is writable": candidate(access=WRITABLE),
    "is being changed by a rewind": candidate(unfinished=True),
    "does not replicate": candidate(count=9, upstream=None),
    "which is not this cluster": candidate(upstream=replace(UPSTREAM, uuid="theirs")),
    "is being repointed": candidate(Metadata.repointing.to([str(DB2)]), upstream=HALTED),
    "at error 1114": candidate(upstream=replace(HALTED, applier_error=1114)),
    "still stopping": candidate(upstream=HALTED, stopping="it is still stopping"),
}


@pytest.mark.parametrize("reason", CANDIDATE_FLAWS)
def test_flawed_candidate_is_not_promoted(reason):
    with pytest.raises(CommandRejected, match=reason):
        requested_target(CANDIDATE_FLAWS[reason], DB2)


CLUSTER_FLAWS = {
    "gtid_mode = OFF": cluster(metadata=NO_GTIDS),
    "there is no source": cluster(metadata=NO_SOURCE),
    "does not read from": cluster(metadata=READER_STOPPED),
    "is run by another system": cluster(GROUP_MEMBER),
    "SET PERSIST innodb_flush_log_at_trx_commit = 1": cluster(source_status(has_lossy_flush=True)),
    "may have lost rows": cluster(metadata=Metadata.lossy_boots.to({str(DB1): 1})),
    "candidates add": observation({DB1: SOURCE}, metadata=PROTECTED),
    Reason.NOT_POLLED_YET: observation(),
    Reason.LAST_SEEN_PROTECTED: cluster(DOWN),
    Reason.WAS_PROTECTED: cluster(LastPoll(source_status(9), log_gtids=gtids(10))),
    Reason.DISK_STUCK: cluster(reader=replace(READING, commits=CommitProgress(WaitsFor.DISK, 1000, 1000))),
    Reason.COMMITS_WAIT: cluster(reader=replace(READING, commits=CommitProgress(WaitsFor.ACKNOWLEDGEMENT, 1000, 0))),
}


@pytest.mark.parametrize("reason", CLUSTER_FLAWS)
def test_flaw_ends_the_protection(reason):
    assert reason in " ".join(protection(CLUSTER_FLAWS[reason], []).reasons)


READ_FLAWS = {
    "until the cluster has a source": candidate(NO_SOURCE),
    "may have skipped transactions": candidate(SKIPPED),
    "unknown lag": cluster(DOWN, reader=RECONNECTING),
    "has not caught up": cluster(
        DOWN, LastPoll(replica_status(9), lag=AppliedLag(0, 1)), reader=replace(READING, lag_seconds=0)
    ),
    "cannot log in": candidate(upstream=replace(UPSTREAM, receiver=Receiver.REFUSED)),
}


@pytest.mark.parametrize("reason", READ_FLAWS)
def test_flawed_replica_takes_no_reads(reason):
    assert reason in str(why_no_reads(READ_FLAWS[reason], DB2))


WARNINGS = {
    "--no-defaults": candidate(unproven_boot=7),
    "sync_binlog": candidate(syncs_binlog=False),
    "XA RECOVER": candidate(WAS_SOURCE, access=FENCED, prepared_xa=frozenset({"7"})),
}


@pytest.mark.parametrize("text", WARNINGS)
def test_lesser_flaw_is_a_warning(text):
    assert text in " ".join(warnings(WARNINGS[text]))


def test_source_is_not_judged_as_a_replica():
    assert why_no_reads(cluster(), DB1) == "is the source"
    assert server_health(observation({DB1: SOURCE}))[0].state == "up"
    with pytest.raises(CommandRejected):
        requested_target(cluster(), DB1)


def test_source_that_another_system_runs_is_never_replaced():
    seen = cluster(GROUP_MEMBER, reader=RECONNECTING)
    assert source_fault(seen) is None
    with pytest.raises(CommandRejected):
        requested_target(seen, None)


def test_no_automatic_failover_without_gtids():
    assert failover_obstacle(cluster(metadata=NO_GTIDS)) is Obstacle.NO_GTIDS


def test_source_is_not_opened_while_an_administrator_has_stopped_the_reader():
    seen = cluster(source_status(access=FENCED), metadata=READER_STOPPED | Metadata.writable.to(False))
    assert decide_source(seen).action is None


def test_accepting_a_loss_is_not_advised_while_the_source_works():
    assert not accept_doubt_advice(candidate(ignores_errors=True))


def test_no_candidate_probes_a_source_that_answers():
    assert probing_candidate(cluster(mode="automatic")) is None


def test_failover_from_a_dead_source_starts_no_probation():
    seen = cluster(DOWN, reader=RECONNECTING)
    assert not probation_changes(seen, source_fault(seen))


@pytest.mark.parametrize("seen", [candidate(), candidate(WAS_SOURCE, upstream=None)], ids=["replica", "former source"])
def test_known_server_without_gtids_is_not_taken_for_a_stranger(seen):
    assert why_stranger(DB2, replace(seen.status(DB2), gtids=ServerGtids(GtidSet())), seen.state) is None


def test_server_of_the_other_flavor_is_not_called_empty():
    assert not server_health(cluster(candidate=MARIADB))[1].may_be_empty


def test_candidate_that_its_promotion_has_stopped_gets_no_advice():
    promotion = Metadata.promotion.to(Promotion(1, str(DB2), str(DB1))) | Metadata.next_sources.to([str(DB2)])
    (reported,) = reported_candidates(candidate(promotion, upstream=HALTED))
    assert STOPPED not in reported.reasons


def test_keeping_a_doubted_source_is_not_advised_while_a_candidate_is_ready():
    assert "--accept-loss" not in str(decide_source(CLUSTER_FLAWS["may have lost rows"]).problem)


def test_server_that_is_no_replica_has_no_lag():
    seen = cluster(candidate=LastPoll(replica_status(upstream=None), lag=AppliedLag(0, 0)))
    assert server_health(seen)[1].applied_lag_seconds is None


def test_no_database_is_missing_while_those_of_the_source_cannot_be_listed():
    seen = cluster(source_status(databases=None), replica_status(databases=SimpleNamespace(names=frozenset())))
    assert not MissingDatabases().find(seen)


def test_replica_with_damaged_replication_files_is_told_to_rejoin():
    damaged = replica_status(upstream=replace(UPSTREAM, is_damaged=True))
    seen = observation({DB1: source_status(), DB2: damaged})
    assert "`kingbus source rejoin db2:3306`" in "".join(map(str, seen.obstacles()[DB2]))


def test_replica_that_a_crash_has_stopped_is_not_left_to_the_administrator():
    stopped = replace(UPSTREAM, running=False, receiver=Receiver.STOPPED)
    assert is_taken_over(observation(), DB2, stopped)
    assert not is_taken_over(observation(), DB2, replace(stopped, is_damaged=True))
