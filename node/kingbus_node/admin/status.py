"""Builds the views of members, replicas and binlogs, and the row of SHOW REPLICA STATUS. It only reads."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from kingbus_node.admin.replica_lag import ReplicaPositions
from kingbus_node.api.binlogs import Binlog
from kingbus_node.api.cluster import Gtid, Member, Role
from kingbus_node.api.replicas import Replica
from kingbus_node.api.source import Source
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.config.schema import Config
from kingbus_node.ingest.status import source_view
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.standalone import NO_ADDRESS

CR_CONN_HOST_ERROR: Final = 2003
ER_REPLICA_FATAL_ERROR: Final = 1593
INFO_ADMIN: Final = "admin"
"""The key in `ClusterOptions.info` under which a node publishes the URL of its admin API."""
_Ends = Mapping[str, tuple[int, int]]


def members(cluster: Cluster) -> list[Member]:
    """Return the cluster's members, with the admin API URLs that they have published."""
    return [_member(member, cluster.info_of(member.name).get(INFO_ADMIN)) for member in cluster.members()]


def _member(member: MemberStatus, admin: str | None) -> Member:
    role: Role = "follower" if member.role == "voter" else member.role
    return Member(
        name=member.name,
        address=_public_address(member.address),
        role="leader" if member.leader else role,
        match_index=member.match,
        connected=member.reachable,
        priority=member.priority,
        admin=admin,
        joining=member.joining,
        round_trip_seconds=member.round_trip,
        in_flight_bytes=member.in_flight_bytes,
        slow=None if member.slow is None else member.slow.value,
    )


def _public_address(address: str) -> str:
    return "" if address == NO_ADDRESS else address


def own_role(cluster: Cluster, members: Sequence[Member], leader: str | None, *, is_leader: bool) -> Role:
    if is_leader:
        return "leader"
    if any(member.admitted is False for member in cluster.members() if member.address == cluster.address):
        return "learner"  # whatever role this address has, this incarnation has no vote
    own = _public_address(cluster.address)
    role: Role = next((member.role for member in members if member.address == own), "learner")
    if role == "learner" or role == "witness":
        return role
    return "follower" if leader is not None else "candidate"


def admin_url(config: Config, listening: Address) -> str | None:
    """Return the admin API's URL for other nodes, or None if it listens on loopback and they are on other machines."""
    if config.admin.advertise is not None:
        return config.admin.advertise
    host = listening.host
    known = config.raft.advertise or config.raft.listen
    if host in ("0.0.0.0", "::"):
        host = "127.0.0.1" if known is None else known.host
    elif listening.is_loopback and known is not None and not known.is_loopback:
        return None
    return f"{'http' if config.admin.tls.cert is None else 'https'}://{Address(host, listening.port)}"


def replicas(reports: Sequence[ReplicaReport], reader: LogReader, node: str) -> list[Replica]:
    """Return this node's replicas. Lag is measured from the last event sent to the last visible one."""
    if not reports:  # the reader would have to catch up with the log
        return []
    positions = ReplicaPositions(reader)
    reports = [positions.refresh(report) for report in reports]
    current = reader.current_file()
    files: list[Binlog] = []
    if current is not None and any(report.file not in ("", current.name) for report in reports):
        files = binlogs(reader, min(report.index for report in reports if report.file))
    elif current is not None:
        files = [binlog(current, 0, current.id)]
    ends = file_ends(files)
    executed = reader.state().executed
    errant = {sent: _errant_gtids(sent, executed) for sent in {report.gtid_sent for report in reports}}
    return [_replica(report, ends, node, positions, errant[report.gtid_sent]) for report in reports]


def _errant_gtids(sent: str, executed: ExecutedSet | None) -> str | None:
    """Return the GTIDs in `sent` that come from a source but are not in the log, for `Replica.only_there`. Return None
    if there are none, or if `sent` was truncated because of its length.
    """
    if not isinstance(executed, GtidSet) or not sent:
        return None
    try:
        extra = GtidSet.parse(sent) - executed
    except BinlogError:
        return None
    return ",".join(filter(None, (str(extra.written_by(uuid)) for uuid in sorted(executed.writers())))) or None


def _replica(report: ReplicaReport, ends: _Ends, node: str, positions: ReplicaPositions, errant: str | None) -> Replica:
    behind = bytes_after(report.file, report.position, ends) if report.file else None
    return Replica(
        id=report.identity or f"connection-{report.connection_id}@{node}",
        server_id=report.server_id,
        uuid=report.uuid or None,
        host=str(Address(report.host, report.port)),
        user=report.user,
        version=report.version or None,
        file=report.file or None,
        position=report.position if report.file else None,
        gtid_sent=report.gtid_sent or None,
        lag_bytes=behind,
        lag_seconds=0.0 if behind == 0 else positions.lag_seconds(report, time.time()),
        node=node,
        sent_bytes=report.sent_before + report.sent_bytes,
        connection=report.connection_id,
        semi_sync=report.semi_sync,
        acks=report.acks,
        acked_file=report.acked_file or None,
        acked_position=report.acked_position if report.acked_file else None,
        connected=not report.last_seen,
        last_seen=int(report.last_seen) or None,
        error=read_message(report.error) or None,
        by_gtid=report.by_gtid,
        only_there=errant,
        needs_purged=report.needs_purged,
        tables=report.tables or None,
        saved_bytes=report.saved_before + report.saved_bytes,
        report_port=report.report_port or None,
        old_password=report.old_password,
        stale_login=report.stale_login or None,
    )


def file_ends(files: Sequence[Binlog]) -> dict[str, tuple[int, int]]:
    """Map each file's name to its end position and the total size of all later files."""
    ends: dict[str, tuple[int, int]] = {}
    later = 0
    for file in reversed(files):
        ends[file.name] = (file.size + file.left_out, later)
        later += file.size
    return ends


def bytes_after(name: str, position: int, ends: _Ends) -> int | None:
    """Return the binlog bytes after a position, given the result of `file_ends`. Return None if the file is gone."""
    found = ends.get(name)
    return None if found is None else max(0, found[0] - position) + found[1]


def gtid(state: LogState) -> Gtid:
    position = str(state.position) if isinstance(state.position, FilePosition) else None
    return Gtid(format_gtids(state.executed), format_gtids(state.purged), position)


def source_state(status: SourceStatus, state: LogState, leader: str | None, *, is_leader: bool) -> Source:
    view = source_view(status, state, is_leader=is_leader)
    if leader is None and view.state != "stopped":
        return replace(view, error="this node knows of no leader, and only the leader replicates from the source")
    return view


def replica_status(config: Config, log: Log, status: SourceStatus) -> dict[str, str | int | None]:
    """Return the row of SHOW REPLICA STATUS for the cluster as a replica, with the keys of
    `serve.sql.replica_status`.
    """
    state = log.state
    connected = status.state is SourceState.CONNECTED
    running = {SourceState.CONNECTED: "Yes", SourceState.CONNECTING: "Connecting"}.get(status.state, "No")
    waiting = {SourceState.CONNECTED: "Waiting for source to send event", SourceState.STOPPED: ""}
    return {
        "io_state": waiting.get(status.state, "Connecting to source"),
        "host": status.endpoint.host,
        "user": config.source.user,
        "port": status.endpoint.port,
        "connect_retry": max(1, round(config.source.retry.max)),
        "file": "" if state.file is None else state.file.source_name,
        "position": state.end_pos,
        "io_running": running,
        "sql_running": "No" if status.state is SourceState.STOPPED else "Yes",
        "error_code": _error_code(status),
        "error": str(status.error or ""),
        "until": "None",
        "tls": "Yes" if status.tls else "No",
        "tls_verify": "Yes" if config.source.tls.mode.startswith("verify") else "No",
        "lag_seconds": None if not connected or status.lag_seconds is None else int(status.lag_seconds),
        "server_id": state.metadata.source.server_id,
        "uuid": state.metadata.source.server_uuid,
        "executed": format_gtids(state.executed),
        "auto_position": int(not state.metadata.by_position),
        "using_gtid": "Slave_Pos",
    }


_LOCAL_KEYS: Final = ("file", "position", "executed")
"""The keys of `replica_status` that each node takes from its own log. Only the leader knows the others."""


def leader_fields(local: Mapping[str, str | int | None]) -> dict[str, str | int | None]:
    """Return the fields of `replica_status` that the leader sends to followers, which know the others themselves."""
    return {key: value for key, value in local.items() if key not in _LOCAL_KEYS}


def merge_leader_fields(local: Mapping[str, str | int | None], response: object) -> dict[str, str | int | None]:
    """Merge a follower's `replica_status` with the part that it received from the leader."""
    known = response if isinstance(response, dict) else {}
    keys = (local.keys() & known.keys()).difference(_LOCAL_KEYS)
    return {**local, **{key: known[key] for key in keys if isinstance(known[key], str | int | None)}}


def status_without_leader(local: Mapping[str, str | int | None], reason: str) -> dict[str, str | int | None]:
    """Return `replica_status` for a node that cannot reach the leader, with the I/O thread shown as stopped."""
    return {**local, "io_state": "", "io_running": "No", "error_code": CR_CONN_HOST_ERROR, "error": reason}


def _error_code(status: SourceStatus) -> int:
    """Return the Last_IO_Errno that a MySQL replica would show: CR_CONN_HOST_ERROR or ER_REPLICA_FATAL_ERROR."""
    if status.error is None:
        return 0
    return ER_REPLICA_FATAL_ERROR if status.state is SourceState.REFUSED else CR_CONN_HOST_ERROR


def binlogs(reader: LogReader, index: int = 0) -> list[Binlog]:
    """Return the views of `LogReader.files`, oldest first, without times and GTIDs (see `BinlogIndex.list_files`)."""
    since = reader.metadata().source.since_file
    files = list(reader.files(index))
    return [binlog(file, since, files[-1].id) for file in files]


def binlog(file: FileInfo, since: int, newest: int) -> Binlog:
    """Return a file's view. `since` and `newest` are the ids of the current source's first and last file."""
    source_name = file.source_name if file.id >= since else None
    closed = file.closed or file.id < newest  # a source that crashed or was replaced wrote no final event
    return Binlog(file.name, file.size, closed, source_name, file.skipped)


def format_gtids(gtids: ExecutedSet | None) -> str:
    return "" if gtids is None else str(gtids)
