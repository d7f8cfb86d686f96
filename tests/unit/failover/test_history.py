"""The record of the last failover, whichever leader begins, finishes or abandons a promotion."""

import pytest
from unit.failover.observations import observation

from kingbus_node.api.failover import LastPromotion
from kingbus_node.binlog.constants import Flavor
from kingbus_node.failover.history import (
    announce_failover,
    last_failover,
    last_promotion,
    later_promotion,
    may_have_seen_errant,
    settle_failover,
    with_requester,
)
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.store.metadata import Metadata, Promotion, StoredFailover
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address

A, B, C = "a:3306", "b:3306", "c:3306"
DEAD = LastPoll(error="connection refused")


def announced(request, poll=DEAD, *, is_switchover=False, was_reached=False, protected=True):
    former = Address.parse(request.former)
    seen = observation(
        {former: poll}, source=former, metadata=Metadata.protected.to([str(former)] if protected else [])
    )
    return Metadata(Metadata.promotion.to(request)) | announce_failover(
        seen, request, None, is_switchover=is_switchover, was_reached=was_reached
    )


def finished(metadata, source):
    metadata = metadata | Metadata.promotion.to(None)
    return metadata | settle_failover(metadata, source)


def test_failover_counts_from_the_switch_even_if_its_leader_dies_there():
    metadata = announced(Promotion(1, B, A, automatic=True))
    metadata |= settle_failover(metadata, A)  # by the next leader, while the switch may still commit
    assert last_failover(metadata, A) is None
    failover = last_failover(metadata, B)
    assert (failover.former, failover.to, failover.automatic) == (A, B, True)
    assert last_failover(finished(metadata, B), C) == failover


def test_requester_is_that_of_the_promotion_that_finished():
    metadata = Metadata(with_requester(Metadata(), 1, "first")) | {"finished_promotion": [1, B, A, 100]}
    for abandoned in (2, 3):
        metadata |= with_requester(metadata, abandoned, "second")
    assert last_promotion(metadata).requested_by == "first"
    assert set(metadata.promotion_requesters) == {"1", "3"}
    by_earlier_release = metadata | {"finished_promotion": [4, A, B, 200]}
    assert last_promotion(by_earlier_release).requested_by is None


def test_abandoned_failover_leaves_the_earlier_one():
    metadata = finished(announced(Promotion(1, B, A)), B)
    metadata = finished(metadata | announced(Promotion(2, C, B)), B)
    assert last_failover(metadata, C).to == B


def test_switchover_or_promotion_by_earlier_release_is_named_beside_the_failover():
    metadata = finished(announced(Promotion(1, B, A)), B) | {"finished_promotion": [1, B, A, 100]}
    assert later_promotion(metadata, B) is None
    metadata |= announced(Promotion(2, A, B), is_switchover=True) | {"finished_promotion": [2, A, B, 200]}
    assert (last_failover(metadata, A).to, later_promotion(metadata, A)) == (B, LastPromotion(200, B, A))


@pytest.mark.parametrize(
    ("poll", "how", "reason", "protected"),
    [
        (DEAD, {}, "the source was unreachable: connection refused", False),
        (LastPoll(error="denied", refused=True), {}, "the source refused the admin account: denied", False),
        (LastPoll(error=None), {}, "the source was unreachable", False),
        (LastPoll(error=None), {"was_reached": True}, "the source did not hand over its last transactions", False),
        (
            LastPoll(error=None),
            {"is_switchover": True},
            "the source was unreachable, and came back during the promotion",
            True,
        ),
    ],
)
def test_failover_records_its_cause_and_possible_loss(poll, how, reason, protected):
    metadata = announced(Promotion(1, B, A, automatic=True), poll, protected=False, **how)
    failover = last_failover(metadata, B)
    assert (failover.reason, failover.protected) == (reason, protected)


@pytest.mark.parametrize(
    ("flavor", "protected", "promotion", "may_be_seen"),
    [
        pytest.param(Flavor.MYSQL, True, 3, False, id="protected"),
        pytest.param(Flavor.MYSQL, False, 3, True, id="accepted loss"),
        pytest.param(Flavor.MYSQL, True, 4, True, id="a later switchover or hand-over"),
        pytest.param(Flavor.MARIADB, True, 3, True, id="KILL QUERY"),
    ],
)
def test_errant_transactions_are_unseen_only_on_a_protected_mysql(flavor, protected, promotion, may_be_seen):
    failover = StoredFailover(0, "db1:3306", "db2:3306", "crashed", True, protected, 3)
    state = LogState(flavor=flavor, metadata=Metadata() | Metadata.last_failover.to(failover))
    assert may_have_seen_errant(state, promotion) is may_be_seen
