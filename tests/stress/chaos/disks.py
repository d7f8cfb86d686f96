"""Disk faults: loss, corruption, and system calls that strace(1) delays or makes fail."""

import random
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.nodes.processes import NodeProcess
from support.nodes.usage import children

from kingbus_node.demo.waiting import wait_until

_TIMEOUT = 30.0


def wipe(node: NodeProcess) -> None:
    """Wipe the data directory of a stopped node."""
    shutil.rmtree(node.data)
    node.data.mkdir()


def random_file(node: NodeProcess, pattern: str, rng: random.Random) -> Path:
    """Choose a non-empty file in the node's log directory that matches `pattern`."""
    return rng.choice(sorted(path for path in (node.data / "log").glob(pattern) if path.stat().st_size))


def flipped(data: bytes, rng: random.Random) -> bytes:
    """Return `data` with one random bit flipped."""
    at = rng.randrange(len(data))
    return data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]


def truncated(data: bytes, rng: random.Random) -> bytes:
    """Return `data` truncated at a random point."""
    return data[: rng.randrange(len(data))]


@contextmanager
def injected(node: NodeProcess, inject: str, calls: str) -> Iterator[None]:
    """Apply strace's `--inject` to the system calls `calls` in all processes of the node, during the block."""
    processes = [node.pid, *children(node.pid)]
    options = ["-f", "-qq", "-o", "/dev/null", "-e", f"trace={calls}", "-e", f"inject={calls}:{inject}"]
    with subprocess.Popen(
        ["strace", *options, *(f"--attach={pid}" for pid in processes)], stderr=subprocess.DEVNULL
    ) as strace:
        try:
            wait_until(
                lambda: strace.poll() is not None or all(map(_is_traced, processes)), _TIMEOUT, "strace to attach"
            )
            yield
        finally:
            strace.terminate()


def _is_traced(pid: int) -> bool:
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except FileNotFoundError, ProcessLookupError:
        return True  # it has exited, perhaps at the first injected error
    return "TracerPid:\t0" not in lines
