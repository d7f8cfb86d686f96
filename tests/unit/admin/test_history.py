"""The last hour of throughput and commit latency, sampled by each node while it leads."""

import time
from dataclasses import replace

from unit.admin.fakes import STATUS

from kingbus_node.admin.backend import Counters
from kingbus_node.admin.history import History, merge_samples


def test_only_the_leader_records_throughput_samples() -> None:
    clock = iter((100.0, 110.0, 120.0, 130.0, 140.0))
    history = History(lambda: next(clock))
    history.record(STATUS, Counters(source_bytes=1000, source_transactions=1), (5, 1.0))
    history.record(STATUS, Counters(source_bytes=3000, source_transactions=11), (9, 1.2))
    history.record(STATUS, Counters(source_bytes=3000, source_transactions=11), (9, 1.2))
    history.record(replace(STATUS, role="follower"), Counters(), (9, 1.2))
    history.record(STATUS, Counters(source_bytes=9000), (9, 1.2))
    first, second = history.samples()
    assert (first.time, first.source_bytes, first.transactions) == (110, 200, 1)
    assert first.commit_seconds is not None
    assert round(first.commit_seconds, 3) == 0.05
    assert (second.time, second.source_bytes, second.commit_seconds) == (120, 0, None)


def test_merge_drops_old_future_and_malformed_samples() -> None:
    now = int(time.time())
    responses = [[{"time": now - 5}, {"time": now - 4000}], None, [{"time": now + 7200}, {"time": now - 60}, 7]]
    assert merge_samples(responses) == [{"time": now - 60}, {"time": now - 5}]
