"""The memory and CPU usage of a node's processes, from proc(5)."""

from __future__ import annotations

import os
from pathlib import Path

from support.servers.nodes import NodeProcess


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
    except (FileNotFoundError, ProcessLookupError):
        return b""
