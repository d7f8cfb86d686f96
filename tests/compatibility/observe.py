"""Queries that work the same on every version: the admin API, served binlogs and log verification."""

from __future__ import annotations

import hashlib
import json
import re
import tempfile
import urllib.request
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from support.servers.nodes import NodeProcess
from support.servers.raw import NotServedError, fetch_files

from kingbus_node.api.binlogs import PurgeResult
from kingbus_node.api.cluster import Member, Status
from kingbus_node.api.failover import Primary, PromotionResult, RejoinCheck
from kingbus_node.api.source import SourceDetails
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Row, connect, text
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.typed_json import decode

MYSQL = "mysql-9.7"
TIMEOUT = 90.0
"""Seconds to wait for any condition."""
_RESPONSES = {
    "/v1/binlogs/purge": PurgeResult,
    "/v1/members": Sequence[Member],
    "/v1/source": SourceDetails,
    "/v1/source/primary": Primary,
    "/v1/source/promote": PromotionResult,
    "/v1/source/rejoin/check": RejoinCheck,
    "/v1/source/switch": SourceDetails,
    "/v1/status": Status,
}


def call(node: NodeProcess, method: str, path: str, body: Mapping[str, object] | None = None) -> dict[str, Any]:
    """Send an admin request that must succeed. Return the response if it is a JSON object, else an empty one."""
    status, response = node.request(method, path, body)
    assert status in (200, 204), f"{method} {path} on {node!r}: {status} {response}"
    if kind := _RESPONSES.get(path.partition("?")[0]):
        decode(kind, response)  # the client's types must fit every release
    return response if isinstance(response, dict) else {}


def local_status(node: NodeProcess) -> dict[str, Any]:
    """Return the node's own status, without asking its peers."""
    return call(node, "GET", "/v1/status?local=true")


def query(port: int, statement: str, user: str = REPLICATION_USER) -> list[Row]:
    """Run one statement on the server or node at `port`."""
    with closing(connect(port, user=user, password=REPLICATION_PASSWORD)) as connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def global_variables(port: int, names: Iterable[str]) -> list[object]:
    """Return the values of global variables on the server or node at `port`."""
    return [query(port, f"SELECT @@GLOBAL.{name}")[0][0] for name in names]


def binlog_names(port: int) -> list[str]:
    """Return the names of the binlogs at `port`, oldest first."""
    return [text(row[0]) for row in query(port, "SHOW BINARY LOGS")]


def binlog_digests(port: int, names: Sequence[str] | None = None) -> dict[str, str]:
    """Download binlogs (by default all) with mysqlbinlog and return the SHA-256 of each by name."""

    def download() -> dict[str, str] | None:
        with tempfile.TemporaryDirectory() as work:
            directory = Path(work) / "binlogs"
            try:
                fetch_files(ensure(MYSQL), port, directory, names or binlog_names(port))
            except NotServedError:  # on a busy machine a node can lose quorum contact for a moment
                return None
            return {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in sorted(directory.iterdir())}

    return wait_until(download, TIMEOUT, f"binlogs from port {port}", interval=0.2)


def has_copied_log(node: NodeProcess, log_offset: int = 0) -> bool:
    """Return whether the node has copied segment files from a peer, going by its output from `log_offset` on."""
    return re.search(rb"copied [1-9]\d* bytes of the log", node.log.read_bytes()[log_offset:]) is not None


def verify_log(node: NodeProcess) -> dict[str, Any]:
    """Have the node verify its log, assert that it finds no corruption, and return the report."""
    with urllib.request.urlopen(node._build_request("/v1/verify", "POST"), timeout=TIMEOUT) as response:
        report: dict[str, Any] = json.loads(response.readlines()[-1])
    assert report.get("damages") == [], f"{node!r}: {report}"
    return report
