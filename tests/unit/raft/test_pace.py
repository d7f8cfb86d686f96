"""What the pace meter tells the core. `simulation.slow_nodes` tests what the leader does with it."""

import pytest

from kingbus_node.raft.messages import MAX_NUMBER
from kingbus_node.raft.pace import BULK_BYTES, Pace, PaceMeter, Slowness


class Core:
    def record_pace(self, pace, stall, _now):
        self.pace, self.stall = pace, stall
        return False


@pytest.mark.parametrize(
    "pace", [Pace(0, 0, 0, 0, 0, False, False), Pace(1, 2, 3, 4, 5, True, False), Pace(*[2047] * 5, True, True)]
)
def test_encoded_pace_is_a_number_that_earlier_releases_accept(pace):
    assert 0 < pace.encode() <= MAX_NUMBER
    assert Pace.decode(pace.encode()) == pace


def test_leader_is_not_slow_while_its_followers_wait_for_the_cpu_too():
    leader, follower = Pace(40, 60, 700, 70, 90, True, False), Pace(1, 1, 5, 1, 1, True, False)
    assert leader.slower_than(follower) is Slowness.CPU
    assert leader.slower_than(follower._replace(typical_delay=4)) is None


def test_pause_of_the_process_is_no_hung_sync():
    meter = PaceMeter(core := Core(), 0.0, 0.0)
    meter.tick(0.11, 0.0, sync_start=0.1)
    meter.tick(30.0, 0.0, sync_start=0.1)
    assert core.stall < 0.2


@pytest.mark.parametrize(("size", "counts"), [(BULK_BYTES, True), (BULK_BYTES + 1, False)])
def test_bulk_syncs_are_neither_slow_nor_hung(size, counts):
    meter = PaceMeter(core := Core(), 0.0, 0.0)
    for _ in range(100):
        meter.record_size(size)
        meter.record_sync(0.1)
        meter.tick(meter.deadline, 0.0, None)
    started = meter.deadline
    for _ in range(20):
        meter.tick(meter.deadline, 0.0, started)
    assert (core.pace.best_sync == 100, core.stall > 2) == (counts, counts)
