"""Observes automatic rejoins, and reads errant transactions from a server's files, without Kingbus's help."""

import struct
from collections.abc import Iterator

from kingbus_node.binlog.constants import BINLOG_MAGIC, EventType, Flavor
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.waiting import wait_until
from support.commands import run
from support.failover.rejoining import TABLE
from support.failover.testbed import FailoverEnv

UNSEEN = f"SELECT COUNT(*) FROM {TABLE} WHERE note = 'unseen'"
"""Counts the rows that `CHANGE` has changed."""

_HEADER = struct.Struct("<IBII")
_XID, _QUERY, _PAYLOAD, _COMPRESSED_QUERY = 16, 2, 40, 165
_GTIDS = (EventType.GTID, EventType.MARIADB_GTID)


def with_table(stage: FailoverEnv) -> FailoverEnv:
    stage.servers[0].sql(
        "CREATE DATABASE shop",
        f"CREATE TABLE {TABLE} (id INT PRIMARY KEY, count INT NOT NULL, note VARCHAR(10))",
        f"INSERT INTO {TABLE} VALUES (1, 0, 'first'), (2, 0, 'second')",
    )
    return stage


def leader_status(stage: FailoverEnv) -> dict:
    """Return the leader's own status; empty while there is no leader."""
    for node in stage.cluster.running:
        code, status = node.request("GET", "/v1/status?local=true")
        if code == 200 and status["role"] == "leader" and status["quorum"]:
            return status
    return {}


def rejoin_of(stage: FailoverEnv, server: Server) -> dict:
    """Return the leader's report on a server's automatic rejoin; empty if there is none."""
    listed = (one["rejoin"] for one in leader_status(stage).get("servers", ()) if one["server"] == stage.name(server))
    return next(listed, None) or {}


def wait_rejoin(stage: FailoverEnv, server: Server, *states: str, reason: str = "", timeout: float = 120) -> dict:
    """Wait until a server's rejoin is in one of the `states`, with `reason` in its reason, and return the report."""

    def reached() -> dict | None:
        rejoin = rejoin_of(stage, server)
        return rejoin if rejoin.get("state") in states and reason in rejoin["reason"] else None

    wanted = f"the rejoin to be {' or '.join(states)}"
    return wait_until(reached, timeout, wanted, interval=0.1, found=lambda: str(leader_status(stage).get("servers")))


def transactions(binlog: bytes) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the GTID of each transaction in a binlog file, the format description before it, and its events."""
    at, description, gtid, start, end = len(BINLOG_MAGIC), b"", "", 0, 0
    while at + _HEADER.size <= len(binlog):
        _, kind, _, size = _HEADER.unpack_from(binlog, at)
        if not size or at + size > len(binlog):
            break
        if kind in (*_GTIDS, EventType.FORMAT_DESCRIPTION) and end > start:
            yield gtid, description, binlog[start:end]
            end = 0
        if kind == EventType.FORMAT_DESCRIPTION:
            description = binlog[at : at + size]
        elif kind in _GTIDS:
            gtid, start = gtid_text(binlog[at : at + size], checksum=True), at
        elif kind in (_XID, _PAYLOAD, _COMPRESSED_QUERY) or (
            kind == _QUERY and binlog[at : at + size - 4][-5:] != b"BEGIN"
        ):
            end = at + size
        at += size
    if end > start:
        yield gtid, description, binlog[start:end]


def is_errant(source: Server):
    """Return a function that tells whether the source lacks a former source's GTID."""
    if source.flavor is Flavor.MYSQL:
        executed = GtidSet.parse(text(source.value("SELECT @@GLOBAL.gtid_executed")))
        return lambda gtid: not executed.covers(GtidSet.parse(gtid))
    last = dict(gtid.rsplit("-", 1) for gtid in text(source.value("SELECT @@GLOBAL.gtid_binlog_state")).split(","))
    return lambda gtid: int(gtid.rpartition("-")[2]) > int(last.get(gtid.rpartition("-")[0], 0))


def errant_transactions(server: Server, source: Server) -> list[tuple[str, bytes, bytes]]:
    """Return the `transactions` in a former source's binlog files that the source lacks."""
    lacks, files = is_errant(source), sorted(server.data.glob("binlog.0*[0-9]"))
    return [found for file in files for found in transactions(file.read_bytes()) if lacks(found[0])]


def decoded(server: Server, binlog: bytes) -> str:
    """Return what the server's own tool prints for a binlog file."""
    command = (server.binaries.binlog, "--no-defaults", "--verbose", "--base64-output=DECODE-ROWS", "-")
    return run(*command, stdin=binlog, text=False).stdout.decode(errors="replace")
