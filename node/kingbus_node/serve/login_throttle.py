"""Throttling of failed logins, and of log lines about unauthenticated connections.

Each serve process counts failures by client address. The first few are not delayed: people mistype, and a replica with
an outdated password retries only about once a minute.
"""

import logging
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

logger = logging.getLogger(__name__)

FREE_FAILURES: Final = 5  # consecutive failures that are answered without delay
_FIRST_DELAY: Final = 0.25  # seconds; doubles with each further failure
_MAX_DELAY: Final = 4.0
_RESET_SECONDS: Final = 300.0
_LOG_INTERVAL: Final = 10.0
_MAX_HOSTS: Final = 10_000


@dataclass(slots=True)
class _Host:
    failures: int = 0
    failed_at: float = 0.0
    logged_at: float = float("-inf")
    unlogged: int = 0


@dataclass(frozen=True, slots=True)
class Penalty:
    """How long to delay the response to a failed login, and whether to log the failure."""

    delay: float  # seconds to wait before answering
    log: bool  # whether to log this failure
    unlogged: int  # earlier failures from this address that were not logged

    @property
    def log_suffix(self) -> str:
        return f" ({self.unlogged} more from this address were not logged)" if self.unlogged else ""


class LoginThrottle:
    """Counts failed logins by client address, to slow down password guessing. Thread-safe.

    When full, it drops the address whose last failure is oldest.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._hosts: OrderedDict[str, _Host] = OrderedDict()

    def record_failure(self, host: str) -> Penalty:
        with self._lock:
            now = self._clock()
            state = self._hosts.pop(host, None)
            if state is None or now - state.failed_at > _RESET_SECONDS:
                state = _Host()
            self._hosts[host] = state
            if len(self._hosts) > _MAX_HOSTS:
                self._hosts.popitem(last=False)
            state.failures += 1
            state.failed_at = now
            delay = _delay(state.failures)
            if now - state.logged_at < _LOG_INTERVAL:
                state.unlogged += 1
                return Penalty(delay, log=False, unlogged=0)
            unlogged, state.unlogged, state.logged_at = state.unlogged, 0, now
            return Penalty(delay, log=True, unlogged=unlogged)

    def next_delay(self, host: str) -> float:
        """Return the delay in seconds that the next failure from `host` would get, without counting one."""
        with self._lock:
            state = self._hosts.get(host)
            if state is None or self._clock() - state.failed_at > _RESET_SECONDS:
                return 0.0
            return _delay(state.failures + 1)

    def record_success(self, host: str) -> None:
        with self._lock:
            self._hosts.pop(host, None)


class RateLimitedLogger:
    """A logger for unauthenticated connections, rate-limited by client address."""

    def __init__(self) -> None:
        self._throttle = LoginThrottle()

    def log(self, host: str, level: int, text: str, *values: object) -> None:
        """Log at `level`, or at DEBUG if a line about `host` was logged recently."""
        penalty = self._throttle.record_failure(host)
        logger.log(level if penalty.log else logging.DEBUG, f"{text}%s", *values, penalty.log_suffix)


def _delay(count: int) -> float:
    return 0.0 if count <= FREE_FAILURES else min(_MAX_DELAY, _FIRST_DELAY * 2 ** min(count - FREE_FAILURES - 1, 10))
