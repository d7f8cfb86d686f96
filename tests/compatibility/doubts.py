"""Make a leader doubt that a MySQL candidate has all rows, and compare a candidate with the source."""

from __future__ import annotations

import os

from support.commands import kingbus

from compatibility.observe import TIMEOUT, call
from compatibility.versions import Version, VersionedNode, released_environment
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until


def cause_doubt(leader: VersionedNode, candidate: Server) -> None:
    """Let the candidate ignore replication errors until the leader has marked it. Only the mark remains."""
    start = leader.log.stat().st_size
    candidate.sql("SET GLOBAL replica_exec_mode = IDEMPOTENT")
    try:
        # Status gives the cause already before the mark is stored.
        marked = f":{candidate.port} may lack rows".encode()
        wait_until(lambda: marked in leader.log.read_bytes()[start:], TIMEOUT, "the mark", found=leader.log_tail)
    finally:
        candidate.sql("SET GLOBAL replica_exec_mode = STRICT")


def wait_not_promotable(leader: VersionedNode, address: str, reason: str) -> None:
    """Wait until the leader gives `reason` for not promoting a candidate."""

    def reasons() -> str:
        candidates = call(leader, "GET", "/v1/source/primary")["candidates"]
        return str([one["reasons"] for one in candidates if one["server"] == address and not one["able"]])

    wait_until(lambda: reason in reasons(), TIMEOUT, f"the reason {reason!r}", interval=0.1, found=reasons)


def compare(node: VersionedNode, address: str) -> None:
    """Compare a candidate with the source and clear its mark, through `node` and with the CLI of its version."""
    login = node.directory / "my.cnf"
    login.write_text("[client]\nuser=root\n")
    access = "--defaults-file", login, "--token-file", node.directory / "token"
    environment = released_environment(node.release) if node.version is Version.OLD else dict(os.environ)
    kingbus(node, "replicas", "verify", address, "--clear-mark", *access, env=environment)
