"""A replica has caught up when it is current, not when it has applied the backlog that it started with."""

from unittest.mock import Mock

import pytest

from kingbus_node.jobs.copies import attach


@pytest.mark.parametrize(
    ("backlog", "load", "waited", "said"),
    [
        (1, 0.5, 1, "and has caught up"),
        (160, 0.5, 160 + 80 + 40 + 20 + 10, "and has caught up"),
        (100, 1.5, 100 + 150, "but is about 150 s behind, and is not gaining on the source"),
    ],
)
def test_replica_is_awaited_while_it_gains_on_the_source(monkeypatch, backlog, load, waited, said):
    """Positions are seconds of the replica's work, to which the source adds `load` in each second."""
    clock = Mock(**{"monotonic.return_value": 0})
    cluster = Mock(goal=lambda _: backlog + load * clock.monotonic(), errant_gtids=lambda *_: None)
    monkeypatch.setattr(attach, "time", clock)
    monkeypatch.setattr(attach, "read_position", Mock())
    monkeypatch.setattr(attach, "await_position", lambda _, goal: clock.monotonic.configure_mock(return_value=goal))

    lag = attach.catch_up(Mock(after_changes=lambda action, **_: action()), cluster)

    assert (clock.monotonic(), attach.describe_lag(lag)) == (waited, said)
