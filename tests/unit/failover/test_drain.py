"""What the leader does about a drained server."""

import time
from dataclasses import replace

import pytest
from unit.failover.leader import Leader
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    FENCED,
    PROTECTED,
    UUID3,
    gtids,
    observation,
    polled,
    replica_status,
    source_status,
)

from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.base import ServerDrained
from kingbus_node.failover import drain
from kingbus_node.failover.decisions import SourceDecision, decide_source
from kingbus_node.failover.drain import Drainer, drain_target
from kingbus_node.failover.outlook import protection, server_health
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.backlog import Backlog
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.replica_decisions import decide_replica
from kingbus_node.failover.state import routed_server
from kingbus_node.failover.switching.promotion import Progress, PromotionRunner
from kingbus_node.store.metadata import Metadata, Promotion, StoredSettings

DRAINED = source_status(is_drained=True)
READY = replica_status()


def leader_with(polls):
    """Return a leader whose source is drained, its drainer, and the list of the promotions that it requests."""
    leader, requested = Leader({DB1: DRAINED, **polls}), []
    leader.server.status = DRAINED
    return leader, Drainer(leader, None, lambda _, promotion: requested.append(promotion.to)), requested


def test_target_is_the_candidate_that_catches_up_first():
    lagging = LastPoll(replica_status(9), lag=AppliedLag(2, 3), backlog=Backlog(1))
    third = replica_status(identity=ServerIdentity(3, UUID3))
    assert drain_target(observation({DB1: DRAINED, DB2: lagging, DB3: third})) == DB3


@pytest.mark.parametrize(
    ("polls", "metadata"),
    [
        ({DB2: replica_status(is_drained=True)}, {}),
        ({DB2: LastPoll(replica_status(3), lag=AppliedLag(11))}, {}),
        ({DB1: replace(DRAINED, binlog_filters=("filters",))}, {}),
        ({DB1: LastPoll(source_status(8, is_drained=True), log_gtids=gtids(10))}, {}),
        ({}, Metadata.settings.to(StoredSettings(stopped=True))),
    ],
    ids=["drained", "behind", "filtered source", "restored source", "stopped"],
)
def test_no_switchover_that_would_lose_writes_or_take_long(polls, metadata):
    assert drain_target(observation({DB1: DRAINED, DB2: READY, **polls}, metadata=metadata)) is None


def test_drained_servers_stay_fenced():
    seen = observation({DB1: replace(DRAINED, access=FENCED), DB2: replica_status(access=FENCED, is_drained=True)})
    assert decide_source(seen) == SourceDecision()
    assert decide_replica(seen, DB2, may_have_clients=False) is None


@pytest.mark.parametrize(
    "polls", [{DB1: DRAINED, DB2: READY}, {DB1: source_status(), DB2: replica_status(is_drained=True)}]
)
def test_drained_source_or_only_candidate_ends_the_protection(polls):
    (reason,) = protection(observation(polls, metadata=PROTECTED), []).reasons
    assert "is drained: restart it" in reason


def test_status_does_not_advise_a_drained_server_to_rejoin():
    _, server = server_health(observation({DB1: source_status(), DB2: replica_status(upstream=None, is_drained=True)}))
    assert (server.state, server.obstacle.partition(":")[0]) == ("up", "is drained")


def test_source_keeps_its_clients_until_the_switchover_has_failed():
    leader, drainer, requested = leader_with({DB2: READY})
    drainer.reconcile(leader.term)
    assert (requested, leader.server.changes, leader.metadata.drained) == ([str(DB2)], [], (str(DB1),))
    drainer.reconcile(leader.term)
    assert (requested, leader.server.changes, leader.metadata.writable) == ([str(DB2)], ["fence"], False)


@pytest.mark.parametrize(("seconds", "changes"), [(3600, []), (0, ["fence"])])
def test_source_waits_a_moment_for_a_candidate(monkeypatch, seconds, changes):
    monkeypatch.setattr(drain, "_CANDIDATE_WAIT", seconds)
    leader, drainer, requested = leader_with({DB2: LastPoll()})
    drainer.reconcile(leader.term)
    assert (requested, leader.server.changes) == ([], changes)


def test_source_whose_drain_was_just_undone_is_not_fenced():
    leader, drainer, _ = leader_with({})
    leader.server.status = source_status()
    drainer.reconcile(leader.term)
    assert leader.server.changes == []


def test_candidate_that_becomes_ready_replaces_a_fenced_source(monkeypatch):
    monkeypatch.setattr(drain, "_CANDIDATE_WAIT", 0)
    leader, drainer, requested = leader_with({DB2: LastPoll(error="refused")})
    drainer.reconcile(leader.term)
    assert leader.server.changes == ["fence"]
    now = time.monotonic()
    leader._monitor.polls = {DB1: LastPoll(replace(DRAINED, access=FENCED), at=now), DB2: polled(READY, at=now)}
    drainer.reconcile(leader.term)
    assert requested == [str(DB2)]


def test_promotion_ends_if_its_target_is_drained_at_the_last_moment():
    request = Promotion(1, str(DB1), str(DB2))
    leader, progress = Leader({}, metadata=Metadata.promotion.to(request)), Progress()

    def refuse(*_, **__):
        raise ServerDrained("drained")

    leader.server.status, leader.server.enable_semi_sync, leader.server.make_writable = DRAINED, bool, refuse
    PromotionRunner(leader, leader.ingest, None, leader).run(leader.term, request, progress)
    assert (leader.metadata.promotion, leader.metadata.writable, progress.writable_at) == (None, False, None)


@pytest.mark.parametrize(
    ("is_drained", "is_promoting", "progress", "routed"),
    [
        (True, True, {}, DB1),
        (True, True, Metadata.next_sources.to([str(DB2)]), DB2),
        (True, True, Metadata.settings.to(StoredSettings(configured={"endpoints": [str(DB2)]})), DB2),
        (False, True, Metadata.next_sources.to([str(DB2)]), None),
        (True, False, Metadata.next_sources.to([str(DB2)]), None),
    ],
)
def test_service_moves_from_a_drained_source_once_its_successor_has_the_log(is_drained, is_promoting, progress, routed):
    seen = observation({DB1: DRAINED})
    changes = Metadata.writable.to(False) | Metadata.drained.to([str(DB1)] if is_drained else []) | progress
    changes |= Metadata.promotion.to(Promotion(1, str(DB2), str(DB1)) if is_promoting else None)
    assert routed_server(seen.config, seen.metadata) == DB1
    assert routed_server(seen.config, observation(metadata=changes).metadata) == routed
