"""The shared wait."""

import pytest

from kingbus_node.util import waiting
from kingbus_node.util.waiting import polling, wait_until


class Clock:
    now = 100.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(waiting, "runtime", clock := Clock())
    return clock


@pytest.mark.parametrize(
    ("seconds", "interval", "turns"),
    [(0, 1, [0]), (-1, 1, [0]), (2.5, 1, [0, 1, 2, 3]), (5, lambda waited: waited + 1, [0, 1, 3, 7])],
)
def test_polling_checks_at_once_and_at_the_timeout(seconds, interval, turns):
    assert list(polling(seconds, interval)) == turns


def test_check_that_outlasts_the_timeout_is_not_repeated(clock):
    assert wait_until(lambda: clock.sleep(10), 5, 1) is None
    assert clock.now == 110


def test_wait_returns_the_first_true_value_and_pauses_as_told():
    pauses = []
    assert wait_until(iter([None, "", "found"]).__next__, 5, 1, pauses.append) == "found"
    assert pauses == [1, 1]
