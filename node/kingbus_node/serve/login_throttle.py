"""Throttling of failed logins, and of log lines about unauthenticated connections.

Each serve process counts failures by client address. The first few are not delayed: people mistype, and a replica with
an outdated password retries only about once a minute.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

logger = logging.getLogger(__name__)

FREE: Final = 5  # consecutive failures that are answered without delay
_STEP: Final = 0.25  # seconds; doubles with each further failure
_SLOWEST: Final = 4.0
_FORGET_SECONDS: Final = 300.0
_LOG_SECONDS: Final = 10.0
_MAX_HOSTS: Final = 10_000


@dataclass(slots=True)
class _Host:
    count: int = 0
    last: float = 0.0
    logged: float = float("-inf")
    unlogged: int = 0


@dataclass(frozen=True, slots=True)
class Penalty:
    """The response to a failed login."""

    delay: float  # seconds to wait before answering
    log: bool  # whether to log this failure
    unlogged: int  # earlier failures from this address that were not logged

    @property
    def more(self) -> str:
        return f" ({self.unlogged} more from this address were not logged)" if self.unlogged else ""


class Attempts:
    """Failed logins by address. Thread-safe. When full, it drops the address whose last failure is oldest."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._hosts: OrderedDict[str, _Host] = OrderedDict()

    def failed(self, host: str) -> Penalty:
        with self._lock:
            now = self._clock()
            known = self._hosts.pop(host, None)
            if known is None or now - known.last > _FORGET_SECONDS:
                known = _Host()
            self._hosts[host] = known
            if len(self._hosts) > _MAX_HOSTS:
                self._hosts.popitem(last=False)
            known.count += 1
            known.last = now
            delay = _delay(known.count)
            if now - known.logged < _LOG_SECONDS:
                known.unlogged += 1
                return Penalty(delay, log=False, unlogged=0)
            unlogged, known.unlogged, known.logged = known.unlogged, 0, now
            return Penalty(delay, log=True, unlogged=unlogged)

    def delay(self, host: str) -> float:
        """Return the delay in seconds that the next failure from `host` would get, without counting one."""
        with self._lock:
            known = self._hosts.get(host)
            if known is None or self._clock() - known.last > _FORGET_SECONDS:
                return 0.0
            return _delay(known.count + 1)

    def succeeded(self, host: str) -> None:
        with self._lock:
            self._hosts.pop(host, None)


class Complaints:
    """A logger for unauthenticated connections, rate-limited by client address."""

    def __init__(self) -> None:
        self._attempts = Attempts()

    def log(self, host: str, level: int, text: str, *values: object) -> None:
        """Log at `level`, or at DEBUG if a line about `host` was logged recently."""
        penalty = self._attempts.failed(host)
        logger.log(level if penalty.log else logging.DEBUG, f"{text}%s", *values, penalty.more)


def _delay(count: int) -> float:
    return 0.0 if count <= FREE else min(_SLOWEST, _STEP * 2 ** min(count - FREE - 1, 10))
