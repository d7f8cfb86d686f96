"""Moves the calling thread, and all that it starts afterwards, between network namespaces. Raises OSError."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def enter_namespace(name: str) -> None:
    """Enter a namespace that ``ip netns add`` has created."""
    with Path("/run/netns", name).open() as namespace:
        os.setns(namespace, os.CLONE_NEWNET)


def enter_new_namespace() -> None:
    """Enter a namespace without a name, which ends with its last process."""
    os.unshare(os.CLONE_NEWNET)


@contextmanager
def inside_namespace(name: str) -> Iterator[None]:
    """Enter a namespace for the length of the block."""
    with Path("/proc/thread-self/ns/net").open() as home:
        enter_namespace(name)
        try:
            yield
        finally:
            os.setns(home, os.CLONE_NEWNET)
