"""Queries that work the same on every version: the admin API, served binlogs and log verification."""

import hashlib
import json
import re
import urllib.request
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Any

import pymysql
from pymysql.constants import ER
from support.clients.raw import file_command
from support.nodes.processes import NodeProcess

from kingbus_node.api.binlogs import PurgeResult
from kingbus_node.api.cluster import Member, Status
from kingbus_node.api.failover import Primary, PromotionResult, RejoinCheck
from kingbus_node.api.source import SourceDetails
from kingbus_node.binlog.constants import EventFlag, EventType
from kingbus_node.binlog.event import EventHeader, Rotate
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Row, Server, connect, text
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.typed_json import decode

MARIADB, MYSQL = "mariadb-10.11", "mysql-9.7"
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


def schema_fields(value: object) -> Iterator[tuple[str, set[str]]]:
    """Yield the title and the field names of every object in an OpenAPI document."""
    if isinstance(value, dict):
        if "properties" in value and "title" in value:
            yield value["title"], set(value["properties"])
        value = list(value.values())
    for inner in value if isinstance(value, list) else ():
        yield from schema_fields(inner)


def server_health(leader: NodeProcess, address: str) -> dict[str, Any]:
    """Return what the leader's status says about a managed server. It is empty while status does not list it."""
    return next((server for server in local_status(leader)["servers"] if server["server"] == address), {})


def wait_read_route(nodes: Sequence[NodeProcess], address: str, *, takes_reads: bool) -> None:
    """Wait until all `nodes` tell a load balancer that a server takes reads, or that it does not."""

    def answer(node: NodeProcess) -> str | None:
        request = node._build_request(f"/route?servers={address}", "GET")
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            return response.headers["Kingbus-Readers"]

    def answers() -> set[str | None]:
        return set(map(answer, nodes))

    readers = address if takes_reads else "none"
    what = f"reads to go to {readers}"
    wait_until(lambda: answers() == {readers}, TIMEOUT, what, interval=0.1, found=lambda: str(answers()))


def query(port: int, statement: str, user: str = REPLICATION_USER) -> list[Row]:
    """Run one statement on the server or node at `port`."""
    with closing(connect(port, user=user, password=REPLICATION_PASSWORD)) as connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def global_variables(port: int, names: Iterable[str]) -> list[object]:
    """Return the values of global variables on the server or node at `port`."""
    return [query(port, f"SELECT @@GLOBAL.{name}")[0][0] for name in names]


def checksums(server: Server) -> dict[str, list[int]]:
    """Return the row count and checksum of each table, as the recordings store them."""
    return {name: [table.rows, table.checksum] for name, table in table_sums(server).items()}


def binlog_names(port: int) -> list[str]:
    """Return the names of the binlogs at `port`, oldest first."""
    return [text(row[0]) for row in query(port, "SHOW BINARY LOGS")]


def binlog_digests(port: int, names: Sequence[str] | None = None) -> dict[str, str]:
    """Download binlogs (by default all) and return the SHA-256 of each by name."""

    def download() -> dict[str, str] | None:
        wanted = names or binlog_names(port)
        files = _read_binlogs(port, wanted[0])
        if files is None:
            return None
        return {name: hashlib.sha256(files[name]).hexdigest() for name in wanted}

    return wait_until(download, TIMEOUT, f"binlogs from port {port}", interval=0.2)


def _read_binlogs(port: int, first: str) -> dict[str, bytearray] | None:
    """Return the binlogs from `first` on, or None if the node has lost quorum contact, as it can on a busy machine.

    The client calls itself Kingbus, to get the stored events from every release. After a change of source, mysqlbinlog
    gets padding and a later time in the header (decision 0055), which releases before 0.5.0 do not send.
    """
    files: dict[str, bytearray] = defaultdict(lambda: bytearray(b"\xfebin"))
    name = first
    with pymysql.connect(
        host="127.0.0.1",
        port=port,
        user=REPLICATION_USER,
        password=REPLICATION_PASSWORD,
        program_name="kingbus",
        read_timeout=TIMEOUT,
        ssl_disabled=True,
    ) as connection:
        connection.query("SET @master_binlog_checksum = 'CRC32', @source_binlog_checksum = 'CRC32'")
        command = file_command(first)
        connection._execute_command(command[0], command[1:])
        try:
            while not (packet := connection._read_packet()).is_eof_packet():
                event = packet.get_all_data()[1:]
                header = EventHeader.parse(event)
                if header.type == EventType.ROTATE and header.flags & EventFlag.ARTIFICIAL:
                    name = Rotate.parse(event, checksum=True).name
                else:
                    files[name] += event
        except pymysql.OperationalError as error:
            if error.args[0] != ER.SERVER_SHUTDOWN:
                raise
            return None
    return dict(files)


def has_copied_log(node: NodeProcess, log_offset: int = 0) -> bool:
    """Return whether the node has copied segment files from a peer, going by its output from `log_offset` on."""
    return re.search(rb"copied [1-9]\d* bytes of the log", node.log.read_bytes()[log_offset:]) is not None


def verify_log(node: NodeProcess) -> dict[str, Any]:
    """Have the node verify its log, assert that it finds no corruption, and return the report."""
    with urllib.request.urlopen(node._build_request("/v1/verify", "POST"), timeout=TIMEOUT) as response:
        report: dict[str, Any] = json.loads(response.readlines()[-1])
    assert report.get("damages") == [], f"{node!r}: {report}"
    return report
