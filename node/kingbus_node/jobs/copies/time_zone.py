"""Keeps a server's system time zone from changing what the source's statements do.

Rows are logged with their values, but DDL is logged as statements, and those name their time zone only as SYSTEM.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import chain, islice
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement, changed_tables
from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.binlog.executed import ExecutedSet, parse_single_gtid
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import EventBlock
from kingbus_node.binlog.time_zone import offset_name, uses_system_zone
from kingbus_node.binlog.walk import Chunks, walk_events
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import has_system_zone_of
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.store.source_variables import SourceVariables, stored_variables

_CONSTANT_ZONES: Final = {("UTC", 0), ("SAST", 7200), ("EAT", 10800), ("IST", 19800), ("JST", 32400)}
"""A server tells only its zone's abbreviation and current offset. These have had no other offset since 1970, which is
where TIMESTAMP begins."""


def constant_offset(source: SourceVariables) -> str | None:
    """Return a UTC offset that converts every TIMESTAMP as the source's system time zone does, if one is known."""
    zone = source.global_values.get("system_time_zone"), source.utc_offset
    return offset_name(source.utc_offset) if zone in _CONSTANT_ZONES else None


def refuse_zone_statements(
    session: DbaSession, source: SourceVariables, events: Chunks, is_applied: Callable[[str], bool]
) -> None:
    """Raise OperationError if a statement among `events` has used the source's system time zone, and the server is to
    apply it. `is_applied` gets its GTID, or ''.
    """
    for event in walk_events(events, STATEMENT_EVENTS):
        statement = Statement.read(event.reader)
        transaction = event.transaction
        if uses_system_zone(statement) and is_applied(transaction.gtid):
            raise OperationError(
                f"{_describe_zones(session, source)}. {transaction.gtid or 'A transaction'} has used that zone to "
                f"change {changed_tables(statement)[0].table}, and replaying it here could store different times",
                Reason.SETTINGS,
                advice="Restart the server with the source's zone in TZ, or use a newer copy",
            )


def lacks_gtid(position: ExecutedSet, gtid: str) -> bool:
    """Return whether a server at `position` lacks a transaction. One without a GTID, given as '', counts as lacking."""
    if not gtid:
        return True
    _, is_in = parse_single_gtid(position.flavor, gtid)
    return not is_in(position)


def check_replica_time_zone(
    session: DbaSession, cluster: ClusterView, position: ExecutedSet, at: FilePosition | None
) -> None:
    """Refuse a server that would apply a statement in another time zone than the source did.

    Its copy has the GTIDs `position`. `at` is the copy's binlog position if the source has no GTIDs, and otherwise
    None. Raises OperationError and ServerError.

    A replica gets the source's very bytes, so unlike a restore, it cannot be given another zone for a statement.
    """
    source = stored_variables(cluster.state.metadata)
    # `source` is None if the log does not have the source's variables, and then its zone is unknown.
    if source is None or has_system_zone_of(session, source, cluster.state.timestamp):
        return
    events = _events_after(cluster, position, at, session.tick)
    refuse_zone_statements(session, source, events, lambda gtid: lacks_gtid(position, gtid))
    # The source's sessions use its system zone by default, so such a statement may still come.
    if source.global_values.get("time_zone") == "SYSTEM":
        session.observer.note(
            f"{_describe_zones(session, source)}. A later ALTER TABLE that converts times would store other values "
            "here. To prevent that, restart the server with the source's zone in TZ."
        )


def _events_after(
    cluster: ClusterView, position: ExecutedSet, at: FilePosition | None, tick: Callable[[], None]
) -> Iterator[bytes | EventBlock]:
    """Yield the cluster's events from where a copy ends, or from the oldest binlog if that place is not found."""
    # The copy goes by GTID, so look up where its first missing transactions are.
    if at is None:
        next_starts = [cluster.binlogs.find(gtid) for _, gtid in cluster.executed.first_beyond(position)]
        if not next_starts:  # the copy has every transaction
            return
        at = _earliest(next_starts)
    for start in _file_starts(cluster, at):
        with closing(cluster.binlogs.read(start)) as chunks:
            for chunk in chunks:
                tick()
                yield chunk


def _earliest(positions: Sequence[FilePosition | None]) -> FilePosition | None:
    """Return the first of some positions, or None if one is unknown.

    That happens on MariaDB, whose sequence numbers can have gaps, so the GTID after the copy's need not exist.
    """
    found = [position for position in positions if position is not None]
    if len(found) < len(positions):
        return None
    return next(first for first in found if all(other.reaches(first) for other in found))


def _file_starts(cluster: ClusterView, at: FilePosition | None) -> Iterator[FilePosition]:
    """Return `at`, and then the start of each later binlog file; for None, the start of every file."""
    names = cluster.binlogs.files(None if at is None else at.file)
    starts = (FilePosition(name, FIRST_POSITION) for name in names)
    if at is None:
        return starts
    return chain([at], islice(starts, 1, None))


def _describe_zones(session: DbaSession, source: SourceVariables) -> str:
    ours = session.variables()["system_time_zone"]
    theirs = source.global_values.get("system_time_zone")
    offset = offset_name(source.utc_offset)
    return f"{session.address} has the system time zone {ours}, and the source {theirs} ({offset})"
