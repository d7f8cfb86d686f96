"""The memory and CPU usage of a command or a node's processes, from proc(5)."""

import os
import re
import shlex
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from support.nodes.processes import NodeProcess


class Usage(NamedTuple):
    seconds: float
    cpu_seconds: float
    megabytes: float  # peak resident memory


def measure(command: Sequence[str], output: Path, env: Mapping[str, str] | None = None) -> Usage:
    """Run a command. Its peak memory is polled, because the kernel's figure for a child includes this process's."""
    started, peak = time.monotonic(), 0
    with output.open("wb") as out, subprocess.Popen(command, stdout=out, env=env) as process:
        while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
            with suppress(OSError):
                found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
                peak = peak if found is None else int(found[1]) * 1024
            time.sleep(0.01)
    assert ended[1] == 0, f"{shlex.join(command)} failed: {output.read_text()[-2000:]}"
    return Usage(time.monotonic() - started, ended[2].ru_utime + ended[2].ru_stime, peak / 1e6)


def peak_memory(node: NodeProcess) -> dict[int, int]:
    """Return the peak resident memory (VmHWM) of each of the node's processes in bytes, by pid."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        fields = _read_proc(process / "stat").rpartition(b") ")[2].split()
        status = _read_proc(process / "status") if fields and int(fields[3]) == node.pid else b""
        for line in status.decode().splitlines():
            if line.startswith("VmHWM:"):
                found[int(process.name)] = int(line.split()[1]) * 1024
    return found


def reset_peak_memory(node: NodeProcess) -> None:
    """Reset the values that `peak_memory` returns."""
    for pid in peak_memory(node):
        Path(f"/proc/{pid}/clear_refs").write_text("5")


def children(pid: int) -> list[int]:
    """Return the running children of all threads of `pid`."""
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return sorted(int(child) for children in lists for child in _read_proc(children).split())


def command_line(pid: int) -> bytes:
    """Return a process's NUL-separated command line, or b"" if it has exited."""
    return _read_proc(Path(f"/proc/{pid}/cmdline"))


def cpu_seconds(pid: int) -> float:
    """Return the CPU seconds that a process has used so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _read_proc(path: Path) -> bytes:
    """Read a file in /proc. Return b"" if its process or thread has exited."""
    try:
        return path.read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""
