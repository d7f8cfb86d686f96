"""The demo's load adapts to the speed of the replica."""

import pytest

from kingbus_node.demo.workload.writer import CURRENT_SECONDS, adapted_rate


@pytest.mark.parametrize("capacity", [15, 40, 100])
def test_load_keeps_a_slow_replica_busy_and_close_behind(capacity: int) -> None:
    rate, backlog, rates, lags = 120.0, 0.0, [], []
    for _ in range(200):  # quarters of a second
        backlog = max(0.0, backlog + (rate - capacity) / 4)
        lags.append(backlog / capacity)
        rate = adapted_rate(rate, lags[-1])
        rates.append(rate)
    assert min(lags[100:]) <= CURRENT_SECONDS
    assert max(lags[100:]) < 1
    assert sum(rates[100:]) / 100 > capacity / 2


def test_load_neither_stops_nor_grows_without_limit() -> None:
    assert adapted_rate(5, lag=60) == 5
    assert adapted_rate(120, lag=0) == 120
