"""Moves the calling thread, and all that it starts afterwards, between network namespaces. Raises OSError."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_CLONE_NEWNET = 0x40000000
_LIBC = ctypes.CDLL(None, use_errno=True)  # os.setns and os.unshare need Python 3.12


def enter_namespace(name: str) -> None:
    """Enter a namespace that ``ip netns add`` has created."""
    with Path("/run/netns", name).open() as namespace:
        _check(_LIBC.setns(namespace.fileno(), _CLONE_NEWNET), f"enter the network namespace {name}")


def enter_new_namespace() -> None:
    """Enter a namespace without a name, which ends with its last process."""
    _check(_LIBC.unshare(_CLONE_NEWNET), "create a network namespace")


@contextmanager
def inside_namespace(name: str) -> Iterator[None]:
    """Enter a namespace for the length of the block."""
    with Path("/proc/thread-self/ns/net").open() as home:
        enter_namespace(name)
        try:
            yield
        finally:
            _check(_LIBC.setns(home.fileno(), _CLONE_NEWNET), f"leave the network namespace {name}")


def _check(result: int, action: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"cannot {action}: {os.strerror(number)}")
