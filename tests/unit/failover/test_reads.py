"""Applied lag, the replicas that take reads, and servers that are listed for reads only."""

import math
from dataclasses import replace

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    FENCED,
    GONE,
    MYSQL,
    PROTECTED,
    RECONNECTING,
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
from kingbus_node.failover.decisions import requested_target
from kingbus_node.failover.drain import drain_target
from kingbus_node.failover.outage import Found
from kingbus_node.failover.outlook import protection, server_health
from kingbus_node.failover.polling.applied_lag import AppliedLag, LagMeter
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.protection import Reason
from kingbus_node.failover.reads.read_capacity import full_readers
from kingbus_node.failover.reads.read_decisions import briefly_polled, decide_readers
from kingbus_node.failover.state import current_routes, readers_with_room
from kingbus_node.store.metadata import Metadata, Promotion, ReadRoute, ReadServer, Writable
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

READERS = {str(DB2): ReadServer(f"uuid:{UUID2}", MYSQL.boot, "192.0.2.2")}
ROUTED = Metadata.read_route.to(ReadRoute(3, READERS))
GOOD = LastPoll(replica_status(), lag=AppliedLag(0, 1), ip="192.0.2.2")
SOURCE = LastPoll(source_status(), log_lag=AppliedLag(0, 0))


def polled(count=10, **changes):
    return replace(GOOD, status=replica_status(count, **changes))


def replicating(**changes):
    return polled(upstream=replace(UPSTREAM, **changes))


def observed(poll, metadata=None, **settings):
    seen = observation({DB1: SOURCE, DB2: poll}, metadata=metadata)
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


@pytest.mark.parametrize(
    ("small", "large", "was_full", "full"),
    [
        pytest.param(14, 14, (), (), id="both have room"),
        pytest.param(15, 15, (), (DB2,), id="the small one is nearly full"),
        pytest.param(14, 50, (DB2,), (DB2,), id="it does not flap"),
        pytest.param(12, 50, (DB2,), (), id="it returns"),
        pytest.param(5, 900, (), (DB3,), id="the large one is nearly full"),
        pytest.param(15, 900, (DB2,), (), id="both use their last connections"),
        pytest.param(20, 999, (), (DB2,), id="only one has any left"),
        pytest.param(21, 1000, (DB2,), (), id="both are full"),
    ],
)
def test_replica_near_max_connections_gets_no_new_readers_while_another_has_room(small, large, was_full, full):
    polls = {DB2: polled(connections=small, max_connections=20), DB3: polled(connections=large, max_connections=1000)}
    route = ReadRoute(3, dict.fromkeys(map(str, polls), READERS[str(DB2)]), tuple(map(str, was_full)))
    seen = observation({DB1: SOURCE, **polls}, metadata=Metadata.read_route.to(route))
    assert decide_readers(seen) == route.servers
    assert full_readers(seen, route.servers) == tuple(map(str, full))
    assert readers_with_room(seen.metadata).keys() == route.servers.keys() - route.full
    assert current_routes(seen.config, seen.state).full == route.full
    assert server_health(seen)[1].full is (bool(was_full) or small >= 20)


DEAD = replace(GONE, has_left=True)
CAUGHT_UP = replace(GOOD, lag=AppliedLag(0, 0))


def silent(seconds):
    return replace(GONE, found=Found.SILENCE, silence=seconds, longest_silence=seconds)


def without_source(outage, metadata, **settings):
    seen = observed(CAUGHT_UP, metadata, **settings).with_poll(DB1, replace(SOURCE, error="lost", age=100))
    return replace(seen, outage=outage, reader=RECONNECTING)


@pytest.mark.parametrize(
    ("outage", "metadata", "settings", "stays"),
    [
        (None, PROTECTED, {}, True),
        (silent(9), PROTECTED, {}, True),
        (silent(11), PROTECTED, {}, False),
        (silent(11), PROTECTED, {"max_read_lag": 30}, True),
        (silent(4), PROTECTED, {"max_read_lag": 1}, True),
        (silent(35), PROTECTED, {"mode": "automatic"}, True),
        (silent(61), PROTECTED, {"mode": "automatic"}, False),
        (silent(11), {}, {"mode": "automatic"}, False),
        (replace(DEAD, candidate_reaches=True, silence=11), PROTECTED, {}, False),
    ],
)
def test_lag_is_unknown_while_the_source_may_commit_without_the_cluster(outage, metadata, settings, stays):
    seen = without_source(outage, metadata | ROUTED, **settings)
    assert decide_readers(seen) == (READERS if stays else {})
    assert decide_readers(without_source(outage, metadata, **settings)) == {}
    assert server_health(seen)[1].applied_lag_seconds is None
    assert Reason.WAS_PROTECTED not in protection(seen, []).reasons


def test_reads_go_on_while_the_source_is_dead_drained_or_being_replaced():
    promoting = Metadata.promotion.to(Promotion(1, str(DB3), str(DB1)))
    drained = LastPoll(source_status(is_drained=True), error="lost")
    for seen in (
        without_source(DEAD, PROTECTED),
        without_source(silent(100), promoting),
        without_source(silent(100), PROTECTED).with_poll(DB1, drained),
    ):
        assert decide_readers(seen) == READERS
        assert server_health(seen)[1].applied_lag_seconds == 0


def test_withdrawn_source_may_be_routed_by_hand_until_a_promotion_begins():
    withdrawn = Metadata.writable.to(Writable("", away=str(DB1)))
    promoting = Metadata.promotion.to(Promotion(1, str(DB2), str(DB1)))
    for metadata, away in (({}, None), (withdrawn, str(DB1)), (withdrawn | promoting, None)):
        seen = observed(GOOD, metadata)
        assert current_routes(seen.config, seen.state).away == away


def test_status_promises_a_lossless_failover_only_if_the_leader_saw_the_source_die():
    seen = without_source(DEAD, PROTECTED)
    assert Reason.WAS_PROTECTED in protection(seen, []).reasons
    cut_off_first = replace(seen, outage=replace(DEAD, longest_silence=45))
    never_polled = seen.with_poll(DB1, LastPoll(error="lost"))
    for unsure in (cut_off_first, never_polled):
        assert Reason.LAST_SEEN_PROTECTED in protection(unsure, []).reasons


def test_lag_of_the_log_counts_unless_commits_wait_for_the_cluster():
    ahead = replace(SOURCE, log_lag=AppliedLag(20, 21))
    seen = observed(CAUGHT_UP, ROUTED).with_poll(DB1, ahead)
    assert decide_readers(seen) == {}
    assert server_health(seen)[1].applied_lag_seconds == 20
    assert decide_readers(observed(CAUGHT_UP, PROTECTED).with_poll(DB1, ahead)) == READERS


@pytest.mark.parametrize(("polled_at", "readers"), [(100.5, {}), (101.5, READERS)])
def test_replica_joins_only_with_the_transactions_that_reached_the_log_late(polled_at, readers):
    seen = observed(replace(GOOD, at=polled_at)).with_poll(DB1, replace(SOURCE, backlog_at=100))
    assert decide_readers(seen) == readers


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
