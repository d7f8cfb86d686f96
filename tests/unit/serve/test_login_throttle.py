"""Login throttling: repeated failures are delayed and rarely logged; an occasional typo costs nothing."""

from kingbus_node.serve.login_throttle import FREE_FAILURES, LoginThrottle


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_delay_grows_exponentially_after_the_free_failures() -> None:
    throttle = LoginThrottle(Clock())
    delays = [throttle.record_failure("10.0.0.1").delay for _ in range(FREE_FAILURES + 7)]
    assert delays == [0.0] * FREE_FAILURES + [0.25, 0.5, 1.0, 2.0, 4.0, 4.0, 4.0]
    assert throttle.record_failure("10.0.0.2").delay == 0


def test_next_delay_predicts_the_delay_of_the_next_failure() -> None:
    clock = Clock()
    throttle = LoginThrottle(clock)
    assert throttle.next_delay("a") == 0
    for _ in range(FREE_FAILURES + 7):
        expected = throttle.next_delay("a")
        assert throttle.record_failure("a").delay == expected
    clock.now += 301
    assert throttle.next_delay("a") == 0


def test_success_or_elapsed_time_resets_the_delay() -> None:
    clock = Clock()
    throttle = LoginThrottle(clock)
    for _ in range(FREE_FAILURES + 3):
        throttle.record_failure("a")
        throttle.record_failure("b")
    throttle.record_success("a")
    assert throttle.record_failure("a").delay == 0
    clock.now += 301
    assert throttle.record_failure("b").delay == 0


def test_failure_logging_is_rate_limited_and_counts_suppressed() -> None:
    clock = Clock()
    throttle = LoginThrottle(clock)
    assert throttle.record_failure("a").log
    assert not any(throttle.record_failure("a").log for _ in range(4))
    clock.now += 11
    penalty = throttle.record_failure("a")
    assert (penalty.log, penalty.unlogged) == (True, 4)


def test_number_of_tracked_hosts_is_bounded() -> None:
    throttle = LoginThrottle(Clock())
    for number in range(20_001):
        throttle.record_failure(str(number))
    assert len(throttle._hosts) == 10_000
