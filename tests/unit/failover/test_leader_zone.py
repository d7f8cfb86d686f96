"""When the leadership moves to the source's zone."""

from dataclasses import replace

import pytest
from unit.failover.observations import DB1, DB2, READING, RECONNECTING, observation, replica_status, source_status

from kingbus_node.api.failover import AutomaticRejoin, RejoinState
from kingbus_node.api.placement import Place
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.failover.sites.leader_zone import (
    MAX_WAIT,
    USUAL_WAIT,
    WAIT_AFTER_PROMOTION,
    is_calm,
    nearer_voters,
    required_wait,
    with_attempt,
)
from kingbus_node.raft.pace import Slowness
from kingbus_node.store.metadata import LeaderMoves, Metadata, Promotion

ZONES = {"db1": "east", "n1": "west", "n2": "east", "n3": "north"}
LEADER = MemberStatus("n1", "n1:7000", "voter", False, 0, leader=True, reachable=True, match=110)
NEAR = MemberStatus("n2", "n2:7000", "voter", False, 0, leader=False, reachable=True, match=100, contact=0.1)
FAR = replace(NEAR, name="n3", address="n3:7000")


def observed(metadata=None, zones=ZONES, source=None, candidate=None, **changes):
    places = Metadata.places.to({host: Place(zone=zone) for host, zone in zones.items()})
    polls = {DB1: source or source_status(), DB2: candidate or replica_status()}
    return observation(polls, metadata=places | (metadata or {}), **changes)


def test_leader_outside_the_zone_finds_the_voter_in_it():
    assert nearer_voters(observed(), [LEADER, NEAR, FAR], 100) == [NEAR]


@pytest.mark.parametrize("zones", [{"n1": "east"}, {"n1": ""}, {"n2": ""}, {"db1": ""}, {"db1": "", "n2": ""}])
def test_leader_stays_in_the_zone_or_if_a_zone_is_unknown(zones):
    assert nearer_voters(observed(zones=ZONES | zones), [LEADER, NEAR, FAR], 100) == []


@pytest.mark.parametrize(
    "flaw",
    [
        {"role": "witness", "priority": -1},
        {"role": "learner"},
        {"reachable": False},
        {"contact": 30.0},
        {"match": 99},
        {"match": None},
        {"slow": Slowness.CPU},
        {"avoids_leading": True},
    ],
    ids=str,
)
def test_unfit_voter_gets_no_leadership(flaw):
    assert nearer_voters(observed(), [LEADER, replace(NEAR, **flaw), FAR], 100) == []


def test_voter_that_is_cut_off_from_the_source_gets_no_leadership():
    assert nearer_voters(observed(Metadata.cut_off_nodes.to([NEAR.address])), [LEADER, NEAR, FAR], 100) == []


def test_raft_priority_outranks_the_zone_while_its_node_is_up():
    preferred = replace(FAR, priority=5)
    assert nearer_voters(observed(), [replace(LEADER, priority=5), NEAR, FAR], 100) == []
    assert nearer_voters(observed(), [LEADER, NEAR, preferred], 100) == []
    assert nearer_voters(observed(), [LEADER, NEAR, replace(preferred, reachable=False)], 100) == [NEAR]


def test_move_waits_for_other_work_and_for_a_working_source():
    rejoin = AutomaticRejoin(RejoinState.RUNNING, 1, 0)
    assert is_calm(observed())
    assert is_calm(observed(Metadata.rejoins.to({str(DB2): replace(rejoin, state=RejoinState.WAITING)})))
    assert not is_calm(observed(Metadata.rejoins.to({str(DB2): rejoin})))
    assert not is_calm(observed(Metadata.promotion.to(Promotion(1, str(DB2), str(DB1)))))
    assert not is_calm(observed(Metadata.writable.to(False)))
    assert not is_calm(observed(source=source_status(is_drained=True)))
    assert not is_calm(observed(reader=RECONNECTING))
    assert not is_calm(observed(reader=replace(READING, semi_sync=False)))


def test_only_a_promotion_gets_the_short_wait():
    assert required_wait(observed(), 0, follows_promotion=True) == WAIT_AFTER_PROMOTION
    assert required_wait(observed(), 0, follows_promotion=False) == USUAL_WAIT
    assert required_wait(observed(candidate=replica_status(unfinished=True)), 0, follows_promotion=True) > USUAL_WAIT


def test_wait_grows_with_each_attempt():
    seen, now, waits = observed(), 0.0, []
    for _ in range(7):
        waits.append(required_wait(seen, now, follows_promotion=True))
        now += waits[-1]
        seen = observed(Metadata.leader_moves.to(with_attempt(seen.metadata, now)))
    assert waits == [WAIT_AFTER_PROMOTION, 60, 240, 960, MAX_WAIT, MAX_WAIT, MAX_WAIT]


def test_attempts_are_forgotten_after_a_promotion_or_a_long_time():
    moves = Metadata.leader_moves.to(LeaderMoves(0, 9, 0))
    assert required_wait(observed(moves), 3 * MAX_WAIT, follows_promotion=False) == USUAL_WAIT
    promoted = observed(moves | Metadata.promotion_count.to(1))
    assert required_wait(promoted, 1, follows_promotion=True) == WAIT_AFTER_PROMOTION


def test_nothing_moves_once_the_leadership_is_lost():
    assert nearer_voters(observed(), [replace(LEADER, leader=False), NEAR, FAR], 100) == []
