"""Gives the candidate a core of its own, as it has on a machine of its own."""

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.live.errors import BenchmarkError

from kingbus_node.demo.servers.instance import Server


def reserve_core() -> int:
    """Keep this process, and all that it starts from now on, off one core. Return that core."""
    *others, reserved = sorted(os.sched_getaffinity(0))
    if not others:
        raise BenchmarkError("--own-core needs two cores")
    os.sched_setaffinity(0, others)
    return reserved


@contextmanager
def running_on(core: int, servers: Iterable[Server]) -> Iterator[None]:
    """Move the servers to `core`, and back to the cores of this process at the end."""
    pids = [server.pid for server in servers]
    _move(pids, {core})
    try:
        yield
    finally:
        _move(pids, os.sched_getaffinity(0))


def _move(pids: Iterable[int], cores: set[int]) -> None:
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(ProcessLookupError):  # the thread has just ended
                os.sched_setaffinity(int(thread.name), cores)
