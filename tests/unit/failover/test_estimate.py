"""How long a failover would take, from a candidate's backlog and the rate at which it applies."""

from dataclasses import replace
from functools import partial

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    PROTECTED,
    RECONNECTING,
    UPSTREAM,
    UUID3,
    gtids,
    observation,
    replica_status,
    source_status,
    with_failover,
)

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.choice import catch_up_seconds
from kingbus_node.failover.estimate import PROMOTION_SECONDS, failover_seconds
from kingbus_node.failover.outlook import next_failover, protection
from kingbus_node.failover.polling.applied_lag import AppliedLag, LagMeter
from kingbus_node.failover.polling.backlog import Backlog, BacklogMeter
from kingbus_node.failover.polling.monitor import LastPoll

FAR_BEHIND = LastPoll(replica_status(5), lag=AppliedLag(8, 9), backlog=Backlog(6000, rate=200))


def catch_up_times(logged, applied):
    """Return the estimate after each poll. There is one a second, which finds these numbers of transactions."""

    def lacks(server, log):
        return bool(compare(server, log).unapplied())

    lag_meter = LagMeter()
    backlog_meter = BacklogMeter()
    times = []
    for now, (in_log, on_server) in enumerate(zip(logged, applied, strict=True)):
        status = replica_status(on_server)
        lag_meter.sample(now, gtids(in_log))
        lag = lag_meter.measure(partial(lacks, status.gtids))
        unapplied = compare(status.gtids, gtids(in_log)).unapplied()
        backlog = backlog_meter.measure(now, status.gtids, unapplied, is_behind=lag.at_least > 0)
        times.append(catch_up_seconds(LastPoll(status, lag=lag, backlog=backlog)))
    return times


def steady(rate, polls, start=1000):
    return [start + rate * second for second in range(polls)]


def observed(polls, **failover):
    return with_failover(observation({DB1: source_status(), **polls}, metadata=PROTECTED), **failover)


def test_candidate_that_keeps_pace_needs_no_time():
    assert catch_up_times(steady(600, 20), steady(600, 20, start=990))[1:] == [0] * 19


def test_slow_candidate_needs_its_backlog_divided_by_its_own_rate():
    assert catch_up_times(steady(1000, 31), steady(200, 31))[-1] == 30 * 800 / 200


def test_idle_time_before_a_burst_does_not_lower_the_rate():
    logged = [1000] * 20 + [51_000] * 4
    applied = [1000] * 20 + steady(500, 4, start=1100)
    assert catch_up_times(logged, applied)[-1] == (51_000 - applied[-1]) / 500


def test_rate_follows_a_candidate_that_has_become_faster():
    applied = steady(100, 30) + steady(400, 12, start=4000)
    assert catch_up_times([100_000] * 42, applied)[-1] == (100_000 - applied[-1]) / 400


@pytest.mark.parametrize("rate", [0, 600])
def test_time_grows_with_a_long_transaction(rate):
    logged = [1000, *steady(rate, 60, start=1001)]
    assert catch_up_times(logged, [1000] * 61) == [0, *range(60)]


def test_time_grows_while_a_slow_applier_is_blocked():
    applied = steady(100, 10) + [1900] * 30
    assert catch_up_times([3000] * 40, applied)[9:] == [11 + second for second in range(31)]


def test_long_transaction_that_has_ended_does_not_lower_the_rate():
    applied = [1000] * 61 + steady(3000, 3, start=1001)
    logged = steady(600, 64)
    *_, first, second, third = catch_up_times(logged, applied)
    assert max(first, second) <= 60
    assert third == (logged[-1] - applied[-1]) / 3000


def test_new_leader_gives_no_time_until_it_has_measured_the_rate():
    assert catch_up_times([9000] * 3, steady(100, 3)) == [None, None, 78]


def test_new_leader_gives_no_short_time_for_a_blocked_applier():
    assert catch_up_times([9000] * 12, [1000] * 12) == [None] * 10 + [10, 11]


def test_mariadb_backlog_is_counted_in_each_domain_across_servers():
    log = MariadbState.parse("0-1-100,0-2-500,1-2-70,2-1-9")
    meter = BacklogMeter()
    for now in range(3):
        # It has applied domain 2 before its binlog began.
        logged = MariadbState.parse(f"0-1-{80 + 10 * now},1-2-{10 + 5 * now}")
        server = ServerGtids(logged, applied=MariadbState.parse(f"{logged},2-1-9"))
        backlog = meter.measure(now, server, compare(server, log).unapplied(), is_behind=True)
    assert backlog == Backlog(400 + 50, rate=15)


@pytest.mark.parametrize(
    ("failover", "idle", "behind"),
    [
        ({"mode": "automatic", "after": 10}, 10, 30),
        ({"mode": "automatic", "after": 60}, 60, 60),
        ({"mode": "automatic", "after": 10, "crashed_after": 1}, 1, 30),
        ({"mode": "automatic", "after": 10, "crashed_after": 0}, 0, 30),
        ({"mode": "automatic", "after": 10, "crashed_after": 20}, 10, 30),
        ({"mode": "manual", "after": 10}, 0, 30),
    ],
)
def test_candidate_catches_up_during_the_wait(failover, idle, behind):
    for poll, seconds in ((replica_status(), idle), (FAR_BEHIND, behind)):
        found = protection(observed({DB2: poll}, **failover), [])
        assert found.failover_seconds == pytest.approx(seconds + PROMOTION_SECONDS, abs=0.05)


def test_time_is_that_of_the_candidate_that_would_be_chosen():
    ready = replica_status(identity=ServerIdentity(3, UUID3))
    assert failover_seconds(observed({DB2: FAR_BEHIND, DB3: ready})) < 30
    assert failover_seconds(observed({DB2: FAR_BEHIND, DB3: ready}, read_replicas=(DB3,))) > 30


def test_time_is_unknown_without_a_candidate_or_without_failover():
    stopped = replica_status(upstream=replace(UPSTREAM, problem="has stopped replication"))
    assert failover_seconds(observed({})) is None
    assert failover_seconds(observed({DB2: stopped})) is None
    assert failover_seconds(observed({DB2: replica_status()}, mode="off")) is None


def test_status_announces_the_shorter_wait_after_a_crash():
    seen = observed({DB2: replica_status()}, mode="automatic", crashed_after=1)
    found = next_failover(replace(seen, reader=RECONNECTING), None)
    assert found.text.endswith("if the source answers no poll for 100 s, or 1 s after a crash")


def test_no_duration_is_promised_while_the_candidates_lag_is_unknown():
    assert failover_seconds(observed({DB2: LastPoll(replica_status(5), backlog=Backlog(5))})) is None
