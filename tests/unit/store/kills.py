"""Simulates a process crash at any system call that changes files."""

import errno
import os
from collections.abc import Callable

import pytest

from kingbus_node.store.log import Log

_CALLS = ("pwritev", "fdatasync", "fsync", "ftruncate", "open", "unlink", "rename")


class _KilledError(BaseException):
    """A simulated SIGKILL at one system call: the effects of earlier calls remain."""


def finishes_before_kill(
    run: Callable[[], object], calls: int, monkeypatch: pytest.MonkeyPatch, also: tuple[str, ...] = ()
) -> bool:
    """Run the scenario and kill it after `calls` system calls. Return whether it finished first.

    `also` names further functions of `os` to count, besides those that the log always uses.
    """
    left = calls

    def counted(real: Callable[..., object]) -> Callable[..., object]:
        def call(*arguments: object, **options: object) -> object:
            nonlocal left
            left -= 1
            if left < 0:
                raise _KilledError
            return real(*arguments, **options)

        return call

    with monkeypatch.context() as patch:
        for name in (*_CALLS, *also):
            patch.setattr(os, name, counted(getattr(os, name)))
        try:
            run()
        except _KilledError:
            return False
    return True


def abandon(log: Log) -> None:
    """Drop a log as a process crash would, without syncing it or writing the mark."""
    log._closed = True
    log._lock_file.close()


def no_space(*_: object) -> int:
    raise OSError(errno.ENOSPC, "No space left on device")
