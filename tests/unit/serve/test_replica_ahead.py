"""A replica ahead of the log waits or is asked to retry. It is refused only if the data can no longer arrive."""

import pytest

from kingbus_node.serve.dump import replica_ahead as dump_replica_ahead
from kingbus_node.serve.dump.refusals import replica_ahead
from kingbus_node.serve.dump.replica_ahead import ReplicaAheadPolicy
from kingbus_node.serve.dump.start import MaybeLateError
from kingbus_node.wire.errors import MySQLError

LATE = MaybeLateError(replica_ahead())


class Clock:
    """A clock that the test advances."""

    now = 100.0

    def monotonic(self) -> float:
        return self.now


class Source:
    """A fake source that reports the index at which the log has caught up with it."""

    def __init__(self, index: int | None) -> None:
        self.index = index
        self.asked = 0

    def __call__(self, query: str, seconds: float) -> int | None:
        assert query == "level"
        assert seconds > 0
        self.asked += 1
        return self.index


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(dump_replica_ahead, "time", clock)
    return clock


def test_without_a_source_replica_is_refused_after_the_timeout(clock: Clock) -> None:
    policy = ReplicaAheadPolicy(3.0, None)
    assert policy.next_delay(LATE, 7) == 3.0
    clock.now += 3
    with pytest.raises(MySQLError, match="Replica has more GTIDs"):
        policy.next_delay(LATE, 7)


def test_replica_is_refused_once_log_has_caught_up_with_source(clock: Clock) -> None:
    policy = ReplicaAheadPolicy(3.0, Source(9))
    step = policy.next_delay(LATE, 7)
    assert step is not None
    assert 0 < step < 1, "most of what is late comes at once: nobody is asked about that"
    clock.now += step
    assert policy.next_delay(LATE, 7) == 0, "look again: what was asked for may have come with the answer"
    assert policy.next_delay(LATE, 8) == 3.0 - step, "this node has not got there itself"
    with pytest.raises(MySQLError, match="Replica has more GTIDs"):
        policy.next_delay(LATE, 9)


def test_replica_must_retry_while_source_position_is_unknown(clock: Clock) -> None:
    source = Source(None)
    policy = ReplicaAheadPolicy(3.0, source)
    while (step := policy.next_delay(LATE, 7)) is not None:
        clock.now += step
    assert clock.now == 103.0
    assert source.asked == 3, "the source may be connected again meanwhile"
