"""Pauses threads at random, to expose races: `make test-races`.

If this directory is in PYTHONPATH, Python imports this module at startup: in the tests, and in every node, worker and
operator that they start. KINGBUS_STUMBLING chooses the mode:

``others``
    Every thread except the one that runs the tests sometimes pauses after a receive, send, wait, sync or notify,
    possibly with a lock held, and rarely for two seconds. Half of the threads start late. Tests that check too early
    fail.
``tests``
    The thread that runs the tests pauses at random lines of test code. Tests that check too late fail.

A test may fail because it measures a time, or because a pause exceeds its deadline. Any other failure is a bug in the
test or in the product.
"""

import os
import random
import selectors
import socket
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import TraceFunction

PATCHED_CALLS = {
    socket.socket: ("accept", "connect", "recv", "recv_into", "recvmsg", "recvmsg_into", "send", "sendall", "sendmsg"),
    threading.Condition: ("notify", "notify_all", "wait"),
    threading.Event: ("set", "wait"),
    selectors.EpollSelector: ("select",),
    os: ("fdatasync", "fsync"),
}
TESTS = str(Path(__file__).resolve().parents[2]) + os.sep


def runs_tests() -> bool:
    """Return whether this process is `python -m pytest` or one of its execnet workers.

    Searching the arguments for "pytest" is not enough, because a node's directory has that word in its path.
    """
    command = Path("/proc/self/cmdline").read_bytes().split(b"\0")
    return command[1:3] == [b"-m", b"pytest"] or any(b"eval(sys.stdin.readline" in part for part in command[1:4])


def is_stress_run() -> bool:
    """Return whether this process is `python -m stress.…` itself, rather than a node or a command that it started."""
    return b"\0-m\0stress." in Path("/proc/self/cmdline").read_bytes()


class ThreadJitter:
    """Jitter for all threads, except the main thread of a process that runs tests."""

    def __init__(self) -> None:
        self._spared = threading.main_thread().ident if runs_tests() else None
        self._rng = random.Random()
        self._thread = threading.local()
        os.register_at_fork(after_in_child=self._forked)

    def install(self) -> None:
        for owner, names in PATCHED_CALLS.items():
            for name in names:
                setattr(owner, name, self._with_pause(getattr(owner, name)))
        run = threading.Thread.run

        def late(thread: threading.Thread) -> None:
            if self._rng.random() < 0.5:
                time.sleep(self._rng.uniform(0, 0.25))
            run(thread)

        setattr(threading.Thread, "run", late)  # noqa: B010 - mypy takes it for a method of this class

    def _forked(self) -> None:
        self._spared = None
        self._rng.seed()

    def _with_pause(self, call: Callable[..., object]) -> Callable[..., object]:
        def called(*args: object, **named: object) -> object:
            result = call(*args, **named)
            self._maybe_pause()
            return result

        return called

    def _maybe_pause(self) -> None:
        if threading.get_ident() == self._spared:
            return
        now = time.monotonic()
        due: float | None = getattr(self._thread, "due", None)
        if due is not None and now < due:
            return
        if due is not None:
            time.sleep(self._rng.uniform(0, 2.0 if self._rng.random() < 0.04 else 0.15))
        self._thread.due = time.monotonic() + self._rng.uniform(0.05, 0.6)


class LineJitter:
    """Jitter for the main thread of a process that runs tests, in the lines of tests and their helpers.

    It pauses for at most half of the time, so that property tests still finish.
    """

    def __init__(self) -> None:
        self._rng = random.Random()
        self._started = time.monotonic()
        self._paused = 0.0

    def install(self) -> None:
        if runs_tests():
            sys.settrace(self._call)

    def _call(self, frame: FrameType, _event: str, _argument: object) -> TraceFunction | None:
        code = frame.f_code
        if not code.co_filename.startswith(TESTS) or code.co_name.startswith("<"):
            return None
        return self._line if code.co_name.startswith("test_") or self._rng.random() < 0.1 else None

    def _line(self, _frame: FrameType, event: str, _argument: object) -> TraceFunction:
        if event == "line" and self._rng.random() < 0.08 and self._paused < (time.monotonic() - self._started) / 2:
            pause = self._rng.uniform(0, 0.3)
            time.sleep(pause)
            self._paused += pause
        return self._line


match os.environ.get("KINGBUS_STUMBLING"):
    case "others" if is_stress_run():
        pass  # it stands in for the network and the applications, whose timeouts a pause of every thread would exceed
    case "others":
        ThreadJitter().install()
    case "tests":
        LineJitter().install()
    case None:
        pass
    case other:
        raise SystemExit(f"KINGBUS_STUMBLING is {other!r}, expected others or tests")
