"""CPU time and memory of other processes, on Linux."""

import os
import re
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from bench.live.errors import BenchmarkError


def process_group(leader: int) -> list[int]:
    """Return the ids of all processes in the group that `leader` started."""
    members = []
    for entry in Path("/proc").iterdir():
        with suppress(ProcessLookupError):
            if entry.name.isdigit() and os.getpgid(int(entry.name)) == leader:
                members.append(int(entry.name))
    return members


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the user and system time that these processes have used so far."""
    # The clock id is that of clock_getcpuclockid(3). It counts nanoseconds; /proc/PID/stat counts 10 ms ticks.
    try:
        return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)
    except OSError as error:
        raise BenchmarkError("a measured process exited during the run") from error


def read_bytes(pids: Iterable[int]) -> int:
    """Return how many bytes these processes have read from files so far, also from the page cache."""
    counters = "".join(Path(f"/proc/{pid}/io").read_text() for pid in pids)
    return sum(map(int, re.findall(r"^rchar: (\d+)", counters, re.MULTILINE)))


def peak_megabytes(pids: Iterable[int]) -> float:
    """Return the sum of these processes' peak resident set sizes, in units of 10**6 bytes."""
    statuses = "".join(Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return sum(map(int, re.findall(r"^VmHWM:\s+(\d+) kB", statuses, re.MULTILINE))) * 1024 / 1e6


def pss_megabytes(pids: Iterable[int]) -> float:
    """Return the proportional set size of these processes' anonymous and shared memory, in units of 10**6 bytes."""
    # Mapped files are left out: a process's share of them changes whenever another server or node starts.
    rollups = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
    return sum(map(int, re.findall(r"^Pss_(?:Anon|Shmem): +(\d+) kB", rollups, re.MULTILINE))) * 1024 / 1e6
