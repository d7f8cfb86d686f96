"""Helpers for archive tests: a node's archive status, and the commands that read a bucket."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import caught_up, executed_gtids, status
from kingbus_node.demo.waiting import wait_until
from support.commands import KINGBUS, run
from support.forking.client import through_launcher
from support.nodes.processes import NodeProcess

TINY_STORAGE = {"segment_bytes": "64KiB", "retention": {"max_bytes": "200KB"}, "min_free_bytes": 0}
"""Storage settings that keep almost nothing on the local disk."""


def archive_status(node: NodeProcess) -> dict[str, object]:
    _, response = node.request("GET", "/v1/archive")
    return response if isinstance(response, dict) else {}


def wait_archived(node: NodeProcess, timeout: float = 120) -> None:
    """Wait until everything that the node has now is archived."""
    now = time.time()

    def is_stored() -> bool:
        until = archive_status(node).get("recoverable")
        return isinstance(until, float) and until > now

    wait_until(is_stored, timeout, "all binlogs to be stored", found=lambda: str(archive_status(node)))


def last_gtid(source: Server, later: int = 0) -> str:
    """Return the last GTID of a server that is the only writer, or the one `later` transactions after it."""
    head, dash, number = executed_gtids(source).rpartition("-")
    return f"{head}{dash}{int(number) + later}".replace(":1-", ":")


def wait_gtids_archived(source: Server, node: NodeProcess) -> None:
    """Wait until the archive has everything that the source has written."""
    wait_until(
        lambda: node.executed_gtids() == executed_gtids(source), 90, "the node to have all", found=node.executed_gtids
    )
    wait_archived(node)


def wait_applied(server: Server, gtids: str) -> None:
    """Wait until a replica has `gtids`, and has applied everything else that it has fetched."""

    def is_done() -> bool:
        now = status(server)
        assert now is not None
        assert not now.broken, now.broken
        return caught_up(server, gtids) and now.read_position == now.executed_position

    wait_until(is_done, 90, gtids, interval=0.1, found=lambda: str(status(server)))


def wait_purged_locally(node: NodeProcess) -> None:
    """Wait until the node's oldest binlogs exist only in the archive."""
    first = node.data / "log" / f"{1:020d}.log"
    wait_until(lambda: not first.exists(), 90, "the oldest binlogs to leave the disk")


def verify_archive(node: NodeProcess) -> subprocess.CompletedProcess[str]:
    """Run ``kingbus archive verify`` with the node's configuration. The caller checks the exit code."""
    return run(*KINGBUS, "archive", "verify", "--config", node.directory / "kingbus.yaml", check=False)


@contextmanager
def restoring(node: NodeProcess, log: Path, *arguments: str) -> Iterator[int]:
    """Run ``kingbus restore`` inside the context, and yield the port that it serves on."""
    port = ReservedPort()
    command = [*through_launcher(KINGBUS), "restore", "--config", str(node.directory / "kingbus.yaml")]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [*command, "--listen", f"127.0.0.1:{port.number}", *arguments], stdout=output, stderr=output
        )
    try:
        wait_until(lambda: "Ctrl-C" in log.read_text(), 60, "the restore to begin", found=log.read_text)
        yield port.number
    finally:
        process.terminate()
        assert process.wait(30) == 0, f"{process.returncode}: {log.read_text()}"
