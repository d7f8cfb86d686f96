"""Which candidate replaces the source, and what status says about that."""

from dataclasses import replace

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    GONE,
    PROTECTED,
    RECONNECTING,
    UUID3,
    observation,
    replica,
    replica_status,
    source_status,
    with_failover,
)

from kingbus_node.api.placement import Place
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.decisions import requested_target
from kingbus_node.failover.drain import drain_target
from kingbus_node.failover.estimate import PROMOTION_SECONDS, failover_seconds
from kingbus_node.failover.faults import Obstacle, automatic_target, failover_obstacle
from kingbus_node.failover.outlook import (
    manual_only_choice,
    next_failover,
    protection,
    reported_candidates,
    server_health,
    warnings,
)
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.backlog import Backlog
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.store.metadata import Metadata
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

ZONES = Metadata.places.to({"db1": Place(zone="east"), "db2": Place(zone="west"), "db3": Place(zone="east")})
REMOTE = LastPoll(replica_status())
LOCAL = LastPoll(replica_status(identity=ServerIdentity(3, UUID3)))
DEAD = LastPoll(source_status(), error="refused", age=200)


def working(remote=REMOTE, local=LOCAL, metadata=ZONES, mode="automatic", **settings):
    seen = observation({DB1: source_status(), DB2: remote, DB3: local}, metadata=PROTECTED | metadata, mode=mode)
    return with_failover(seen, candidates=(DB2, DB3), **settings)


def failed(seen):
    return replace(seen.with_poll(DB1, DEAD), reader=RECONNECTING, outage=GONE)


def chosen(seen):
    """Return the candidate on which status, a switchover, a drain and a failover agree."""
    (reported,) = (Address.parse(one.server) for one in reported_candidates(seen) if one.is_next)
    assert requested_target(seen, None) == drain_target(seen) == automatic_target(failed(seen)) == reported
    return reported


def test_candidate_in_the_zone_of_the_source_is_preferred():
    assert chosen(working()) == DB3


def test_unknown_zones_are_not_the_same_zone():
    assert chosen(working(metadata=Metadata.places.to({"db2": Place(zone="west")}))) == DB2


@pytest.mark.parametrize("priorities", [{DB2: 1}, {DB3: -1}])
def test_priority_outranks_the_zone(priorities):
    assert chosen(working(priorities=priorities)) == DB2


def test_oldest_release_series_outranks_priority_and_zone():
    older = LastPoll(replica_status(dialect=Dialect.of("8.0.40")))
    assert chosen(working(remote=older, priorities={DB3: 10})) == DB2


@pytest.mark.parametrize(
    ("lag", "backlog", "expected"),
    [
        (AppliedLag(0, 1), Backlog(900), DB3),  # it keeps pace with a busy source
        (AppliedLag(2, 3), Backlog(500, rate=1000), DB3),
        (AppliedLag(2, 3), Backlog(5000, rate=1000), DB2),
        (AppliedLag(2, 3), Backlog(1, standstill=2), DB2),
        (AppliedLag(), Backlog(5), DB3),  # a new leader's first poll
        (AppliedLag(), Backlog(5000), DB2),
    ],
)
def test_preferred_candidate_loses_only_if_it_would_delay_the_promotion(lag, backlog, expected):
    local = LastPoll(replica_status(5, identity=ServerIdentity(3, UUID3)), lag=lag, backlog=backlog)
    assert chosen(working(local=local, priorities={DB3: 10})) == expected


def test_missing_transactions_break_a_tie_only_once_the_log_stands_still():
    seen = working(remote=LastPoll(replica_status(9)), metadata={})
    assert (requested_target(seen, None), automatic_target(failed(seen))) == (DB2, DB3)


def test_estimate_is_for_the_chosen_candidate():
    local = replace(LOCAL, lag=AppliedLag(2, 3), backlog=Backlog(500, rate=1000))
    assert failover_seconds(working(local=local, mode="manual")) == 0.5 + PROMOTION_SECONDS
    assert failover_seconds(working(local=local, mode="manual", manual_only=(DB3,))) == PROMOTION_SECONDS


def test_manual_only_candidate_is_promoted_only_by_name():
    seen = working(manual_only=(DB3,), priorities={DB3: 10})
    assert (chosen(seen), requested_target(seen, DB3), seen.first_promotable()) == (DB2, DB3, DB2)
    assert [(one.able, one.priority, one.manual_only) for one in seen.candidates()] == [
        (True, 0, False),
        (True, 10, True),
    ]
    assert (list(warnings(seen)), manual_only_choice(server_health(seen))) == ([], None)


def test_refusals_name_a_manual_only_candidate_if_there_is_no_other():
    seen = working(remote=LastPoll(error="refused"), manual_only=(DB3,))
    command = f"kingbus source promote {DB3}"
    assert drain_target(seen) is None
    with pytest.raises(CommandRejected, match=command):
        requested_target(seen, None)
    with pytest.raises(CommandRejected, match=command):
        automatic_target(failed(seen))
    blocked = next_failover(failed(seen), None)
    assert (blocked.state, command in str(blocked.text)) == ("blocked", True)


def test_status_says_beforehand_that_there_would_be_no_automatic_failover():
    seen = working(manual_only=(DB2, DB3))
    assert failover_obstacle(seen) is Obstacle.MANUAL_ONLY
    assert (protection(seen, []).state, failover_seconds(seen)) == ("protected", None)
    assert not any(one.is_next for one in reported_candidates(seen))
    assert manual_only_choice(server_health(seen)) is not None
    (warning,) = warnings(seen)
    assert f"kingbus source promote {DB3}" in str(warning)
    by_hand = with_failover(seen, mode="manual")
    assert (list(warnings(by_hand)), failover_seconds(by_hand)) == ([], PROMOTION_SECONDS)


def test_failover_waits_for_a_stranded_candidate_although_a_manual_only_one_is_ready():
    stranded = LastPoll(replica_status(upstream=replica(io="No").upstream))
    seen = failed(working(remote=stranded, metadata=Metadata.repointing.to([str(DB2)]), manual_only=(DB3,)))
    assert (seen.promotable(), failover_obstacle(seen), automatic_target(seen)) == ([DB3], None, None)


def test_entry_for_a_server_that_is_not_managed_is_reported():
    typo = Address("bd2", 3306)
    found = [str(warning) for warning in warnings(working(priorities={typo: 1, DB1: 1}, manual_only=(typo,)))]
    assert [warning.split(",")[0] for warning in found] == [
        f"source.failover.priorities names {typo}",
        f"source.failover.manual_only names {typo}",
    ]
