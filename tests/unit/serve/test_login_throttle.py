"""Who guesses passwords waits, and does not fill the log; who mistypes once notices nothing."""

from __future__ import annotations

from kingbus_node.serve.login_throttle import FREE_FAILURES, LoginThrottle


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_the_first_mistakes_are_answered_at_once_and_the_next_ever_more_slowly() -> None:
    attempts = LoginThrottle(Clock())
    delays = [attempts.record_failure("10.0.0.1").delay for _ in range(FREE_FAILURES + 7)]
    assert delays == [0.0] * FREE_FAILURES + [0.25, 0.5, 1.0, 2.0, 4.0, 4.0, 4.0]
    assert attempts.record_failure("10.0.0.2").delay == 0


def test_what_the_next_mistake_costs_is_known_before_it_counts() -> None:
    clock = Clock()
    attempts = LoginThrottle(clock)
    assert attempts.next_delay("a") == 0
    for _ in range(FREE_FAILURES + 7):
        expected = attempts.next_delay("a")
        assert attempts.record_failure("a").delay == expected
    clock.now += 301
    assert attempts.next_delay("a") == 0


def test_a_success_and_time_make_good() -> None:
    clock = Clock()
    attempts = LoginThrottle(clock)
    for _ in range(FREE_FAILURES + 3):
        attempts.record_failure("a")
        attempts.record_failure("b")
    attempts.record_success("a")
    assert attempts.record_failure("a").delay == 0
    clock.now += 301
    assert attempts.record_failure("b").delay == 0


def test_an_address_is_logged_once_in_a_while_with_the_number_of_what_was_not() -> None:
    clock = Clock()
    attempts = LoginThrottle(clock)
    assert attempts.record_failure("a").log
    assert not any(attempts.record_failure("a").log for _ in range(4))
    clock.now += 11
    verdict = attempts.record_failure("a")
    assert (verdict.log, verdict.unlogged) == (True, 4)


def test_addresses_without_number_are_not_kept() -> None:
    attempts = LoginThrottle(Clock())
    for number in range(20_001):
        attempts.record_failure(str(number))
    assert len(attempts._hosts) == 10_000
