"""Applied lag, the replicas that take reads, and servers that are listed for reads only."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    FENCED,
    MYSQL,
    PROTECTED,
    UPSTREAM,
    UUID2,
    UUID3,
    WRITABLE,
    gtids,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.upstream import Receiver
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.applied_lag import AppliedLag, LagMeter
from kingbus_node.failover.decisions import requested_target
from kingbus_node.failover.drain import drain_target
from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.outlook import protection, server_health
from kingbus_node.failover.read_decisions import briefly_polled, decide_readers
from kingbus_node.failover.state import current_routes
from kingbus_node.store.metadata import Metadata, Promotion, ReadRoute, ReadServer
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

READERS = {str(DB2): ReadServer(f"uuid:{UUID2}", MYSQL.boot, "192.0.2.2")}
ROUTED = Metadata.read_route.to(ReadRoute(3, READERS))
GOOD = LastPoll(replica_status(), lag=AppliedLag(0, 1), ip="192.0.2.2")


def polled(count=10, **changes):
    return replace(GOOD, status=replica_status(count, **changes))


def replicating(**changes):
    return polled(upstream=replace(UPSTREAM, **changes))


def observed(poll, metadata=None, **settings):
    seen = observation({DB1: source_status(), DB2: poll}, metadata=metadata)
    source = seen.config.source.model_copy(update={"failover": seen.config.source.failover.model_copy(update=settings)})
    return replace(seen, config=seen.config.model_copy(update={"source": source}))


BAD = {
    "empty": replace(GOOD, status=MYSQL),
    "being filled": polled(unfinished=True),
    "being cloned": polled(is_held=True),
    "marked": polled(marks=(Mark.NOT_COMPARED,)),
    "drained": polled(is_drained=True),
    "fenced": polled(access=FENCED),
    "writable": polled(access=WRITABLE),
    "errant": polled(11),
    "skips errors": polled(ignores_errors=True),
    "stopped": replicating(receiver=Receiver.STOPPED),
    "delayed": replicating(lasting_problem="is a delayed replica"),
    "filtered": replicating(user="orders"),
    "of another cluster": replicating(uuid="theirs"),
    "behind": replace(GOOD, lag=AppliedLag(10.5, 11.5)),
    "two failed polls": replace(GOOD, error="lost", failures=2),
    "silent": replace(GOOD, age=6),
    "restarted with old data": replace(polled(1, boot=2000), lag=AppliedLag()),
    "replaced with old data": replace(polled(1, identity=ServerIdentity(2, UUID3)), lag=AppliedLag()),
}
UNPROVEN = {
    "near the limit": replace(GOOD, lag=AppliedLag(9, 10)),
    "behind the new leader's first poll": replace(GOOD, lag=AppliedLag()),
    "one failed poll": replace(GOOD, error="lost", failures=1),
    "its node is down": replicating(receiver=Receiver.SEARCHING, problem="reconnecting"),
}


@pytest.mark.parametrize("case", BAD)
def test_bad_replica_leaves_the_route_and_status_says_why(case):
    assert decide_readers(observed(BAD[case], ROUTED)) == decide_readers(observed(BAD[case])) == {}
    source, replica = server_health(observed(BAD[case]))
    assert (source.takes_reads, replica.takes_reads, bool(replica.read_obstacle)) == (True, False, True)


@pytest.mark.parametrize("case", UNPROVEN)
def test_unproven_replica_neither_leaves_nor_joins(case):
    assert decide_readers(observed(UNPROVEN[case], ROUTED)) == READERS
    assert decide_readers(observed(UNPROVEN[case])) == {}


@pytest.mark.parametrize(
    "work", [Metadata.repointing.to([str(DB2)]), Metadata.promotion.to(Promotion(1, str(DB2), str(DB1)))]
)
def test_replica_that_kingbus_has_stopped_keeps_its_reads(work):
    assert decide_readers(observed(BAD["stopped"], ROUTED | work)) == READERS
    assert decide_readers(observed(BAD["stopped"], work)) == {}


def test_new_leader_confirms_the_route_only_after_polling():
    seen = observed(LastPoll(), ROUTED)
    assert decide_readers(seen) is None
    assert decide_readers(observed(LastPoll(age=6), ROUTED)) == {}
    for term, readers in ((3, [str(DB2)]), (4, None)):
        seen.state.term = term
        assert current_routes(seen.config, seen.state).readers == readers


def test_settings_change_the_limit_and_the_fallback():
    assert decide_readers(observed(BAD["behind"], max_read_lag=30)) == READERS
    assert not any(one.takes_reads for one in server_health(observed(BAD["behind"], read_from_source=False)))


def test_read_replica_takes_reads_but_is_not_promoted_and_does_not_protect():
    assert protection(observed(GOOD, PROTECTED), []).state == "protected"
    seen = observed(GOOD, PROTECTED, read_replicas=(DB2,))
    assert decide_readers(seen) == READERS
    assert (protection(seen, []).state, seen.promotable(), drain_target(seen)) == ("unprotected", [], None)
    for target in (None, DB2):
        with pytest.raises(CommandRejected, match="reads only"):
            requested_target(seen, target, accept_loss=True)


def test_protection_never_rests_on_a_replica_that_is_polled_briefly():
    polls = {Address(f"db{n}", 3306): polled(identity=ServerIdentity(n, f"{UUID2[:-1]}{n}")) for n in (2, 3, 4, 5)}
    db2, db3, db4, _not_routed = polls
    route = Metadata.read_route.to(ReadRoute(3, {str(at): READERS[str(DB2)] for at in (db2, db3, db4)}))
    seen = observation({DB1: source_status(), **polls}, metadata=route)
    assert briefly_polled(seen) == [db3, db4]
    assert briefly_polled(seen.with_poll(db2, polled(backup="runs a backup"))) == [db2, db4]
    assert briefly_polled(seen.with_poll(DB1, LastPoll(error="lost"))) == []


def lag_of(meter, applied):
    return meter.measure(lambda log: log.count > applied)


def test_lag_counts_from_the_first_unapplied_transaction_and_not_idle_time():
    meter = LagMeter()
    for second, count in enumerate((5, 5, 5, 6, 7, 7)):
        meter.sample(second, gtids(count))
    lags = [lag_of(meter, applied) for applied in (4, 5, 6, 7, 1)]
    assert lags == [AppliedLag(*bounds) for bounds in ((5, math.inf), (2, 3), (1, 2), (0, 0), (0, math.inf))]


def test_long_lag_is_measured_in_bounded_memory():
    meter = LagMeter()
    for second in range(1, 1001):
        meter.sample(second, gtids(second))
    assert len(meter._samples) <= 256
    assert lag_of(meter, 1) == AppliedLag(998, 999)
    halfway = lag_of(meter, 500)
    assert 490 < halfway.at_least < 500 <= halfway.at_most < 510
