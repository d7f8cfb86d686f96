"""Finds GTID gaps between the log and a source: transactions that are missing, purged or errant."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from kingbus_node.binlog.constants import ChecksumAlgorithm, EventType
from kingbus_node.binlog.event import GtidList
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.scan import event_of, format_checksum
from kingbus_node.dbserver.errors import Refused
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.errors import Diverged
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.readable import ReadableLog
from kingbus_node.store.state import LogState


def deleted_domains(log: ReadableLog) -> frozenset[int]:
    """Return the domains that a MariaDB source has deleted (DELETE_DOMAIN_ID), judging by its last file. The log has
    all their transactions, and the source no longer expects them from a replica. A domain that the source never knew,
    as on a server built from a backup, is not deleted: see `inherited_state`.
    """
    state = log.state
    log_gtids, inherited = state.executed, state.metadata.source.inherited
    if source_identity(state) is None or not isinstance(log_gtids, MariadbState) or inherited is None:
        return frozenset()
    assert state.file is not None
    listed = gtid_list(map(log.read, range(state.file.start_index, state.index + 1)))
    before = log.state_at(state.file.start_index - 1).executed
    if listed is None or not isinstance(before, MariadbState):
        return frozenset()
    others = MariadbState.parse(inherited)
    return frozenset(
        domain
        for domain, newest in log_gtids.position().items()
        if listed.newest(domain) is None and before.newest(domain) == newest != others.newest(domain)
    )


def gtid_list(entries: Iterable[Entry]) -> MariadbState | None:
    """Return the GTID_LIST of the binlog file that starts with `entries`, or None if it was not sent."""
    has_checksum = False
    for entry in entries:
        if entry.kind != Kind.DATA:
            continue
        view = memoryview(entry.payload)
        for packet in entry.packets.tolist():
            event = event_of(view, packet)
            if event[4] == EventType.FORMAT_DESCRIPTION:
                has_checksum = format_checksum(event) is ChecksumAlgorithm.CRC32
            elif event[4] == EventType.GTID_LIST:
                return GtidList.parse(event, has_checksum).state
            elif event[4] == EventType.MARIADB_GTID:
                return None
    return None


def connect_state_for(info: SourceInfo, log_gtids: MariadbState) -> str:
    """Return the @slave_connect_state that resumes the log, using only GTIDs that the MariaDB source knows.

    The source rejects unknown GTIDs, but knows those that it applied without logging them. A domain that it has never
    seen is omitted: all of that domain will be new. If the source lacks a domain's newest GTID, after a forced switch,
    the dump starts after the highest common GTID, or else at the beginning of the domain.
    """
    source_gtids = info.executed
    assert isinstance(source_gtids, MariadbState)
    parts = []
    for newest in log_gtids.position().values():
        if source_gtids.has(newest):
            source_newest = source_gtids.newest(newest.domain)
            all_in_log = all(log_gtids.has(gtid) for gtid in source_gtids if gtid.domain == newest.domain)
            # transactions replayed to the source come later in its binlog
            parts.append(str(source_newest if all_in_log else newest))
            continue
        if newest == info.applied.newest(newest.domain):
            parts.append(str(newest))
            continue
        common = [
            gtid._replace(sequence=min(gtid.sequence, last))
            for gtid in log_gtids
            if gtid.domain == newest.domain
            and (last := source_gtids.last_sequence(gtid.domain, gtid.server)) is not None
        ]
        if common:
            parts.append(str(max(common, key=lambda gtid: gtid.sequence)))
    return ",".join(parts)


def refuse_skipped_errant(state: LogState, info: SourceInfo) -> None:
    """Refuse a MariaDB source with errant transactions that the dump would skip. A dump starts after the log's newest
    GTID of each domain, so it misses the source's own transactions with lower sequence numbers.
    """
    log_gtids, source_gtids = state.executed, info.executed
    assert isinstance(log_gtids, MariadbState)
    assert isinstance(source_gtids, MariadbState)
    log_purged = state.purged if isinstance(state.purged, MariadbState) else MariadbState()
    for newest in log_gtids.position().values():
        sequence, before = source_gtids.last_sequence(newest.domain, info.server_id), log_purged.newest(newest.domain)
        if (
            sequence is None
            or not source_gtids.has(newest)
            or log_gtids.has(gtid := newest._replace(server=info.server_id, sequence=sequence))
        ):
            continue
        if (0 if before is None else before.sequence) < sequence < newest.sequence:
            raise Diverged(
                f"the source has errant transactions up to {gtid}, written before it received {newest}, which "
                "replicas would never get. Switch to another server, reset the log with --reset-log, or skip them "
                "with --force",
                missing=str(gtid),
            )


def missing_gtids(log_gtids: ExecutedSet, info: SourceInfo, accepted: str = "", deleted: Collection[int] = ()) -> str:
    """Return the GTIDs of `log_gtids` that the source lacks, except those in `accepted`, as text; '' if there are none.
    `deleted`: the MariaDB domains that the previous source deleted (`deleted_domains`).
    """
    source_gtids = info.executed
    if isinstance(log_gtids, GtidSet) and isinstance(source_gtids, GtidSet):
        return str(log_gtids - source_gtids - info.committing - GtidSet.parse(accepted))
    assert isinstance(log_gtids, MariadbState)
    allowed = MariadbState.parse(accepted)
    return ",".join(str(gtid) for gtid in domains_behind(log_gtids, info, deleted) if not allowed.has(gtid))


def domains_behind(log_gtids: MariadbState, info: SourceInfo, deleted: Collection[int]) -> list[MariadbGtid]:
    """Return the log's newest GTID of each domain in which a MariaDB server is behind. A server built from a backup
    lists idle domains only in gtid_slave_pos. A domain that it lacks entirely is ignored only if it is in `deleted`.
    """
    source_gtids, position = info.executed, log_gtids.position()
    assert isinstance(source_gtids, MariadbState)
    lost = [gtid for gtid in position.values() if not source_gtids.has(gtid) and not _has_applied(gtid, info)]
    if len(lost) == len(position):
        return lost  # an empty server knows no domain at all
    return [
        gtid
        for gtid in lost
        if gtid.domain not in deleted or source_gtids.newest(gtid.domain) or info.applied.newest(gtid.domain)
    ]


def _has_applied(gtid: MariadbGtid, info: SourceInfo) -> bool:
    """Return whether a MariaDB server has applied a GTID as a replica, even if it did not log it."""
    newest = info.applied.newest(gtid.domain)
    return newest is not None and newest.sequence >= gtid.sequence


def position_in(log_gtids: ExecutedSet, info: SourceInfo) -> str:
    """Return a MariaDB server's position in the log: its last GTID of each domain that the log also has."""
    source_gtids, found = info.executed, []
    if not isinstance(log_gtids, MariadbState) or not isinstance(source_gtids, MariadbState):
        return ""
    for domain in log_gtids.position():
        known = [
            gtid for gtid in (source_gtids.newest(domain), info.applied.newest(domain)) if gtid and log_gtids.has(gtid)
        ]
        found += [max(known, key=lambda gtid: gtid.sequence)] if known else []
    return ",".join(map(str, found))


def purged_position(log_gtids: MariadbState, info: SourceInfo) -> MariadbState:
    """Return the position up to which a MariaDB source has no binlogs; it would silently skip those transactions.
    For the log's domains this includes transactions that it applied without logging, and those removed by RESET MASTER,
    after which the first file has an empty GTID_LIST although the sequence numbers continue.
    """
    purged = info.purged.copy()
    assert isinstance(purged, MariadbState)
    assert isinstance(info.executed, MariadbState)
    first = info.first
    if first is not None and log_gtids.newest(first.domain) and not purged.newest(first.domain) and first.sequence > 1:
        purged.update(first.domain, first.server, first.sequence - 1)
    for gtid in info.applied.position().values():
        known = purged.newest(gtid.domain)
        behind = known is None or known.sequence < gtid.sequence
        if behind and log_gtids.newest(gtid.domain) and not info.executed.has(gtid):
            purged.update(*gtid)
    return purged


def describe_purged(log_gtids: MariadbState, purged: MariadbState) -> str:
    """Describe the GTIDs that a MariaDB source has purged and that `log_gtids` lacks; '' if there are none.
    MariaDB has no notation for a range, and only the ends are known: "domain 0: after 0-1-10, up to 0-1-25".
    """
    parts = []
    for last in purged_ends(log_gtids, purged):
        newest = log_gtids.newest(last.domain)
        after = "" if newest is None else f"after {newest}, "
        parts.append(f"domain {last.domain}: {after}up to {last}")
    return "; ".join(parts)


def purged_ends(log_gtids: MariadbState, purged: MariadbState) -> Iterator[MariadbGtid]:
    for domain, last in purged.position().items():
        newest = log_gtids.newest(domain)
        if not log_gtids.has(last) and (newest is None or newest.sequence < last.sequence):
            yield last


def refuse_purged(missing: GtidSet | str, log_gtids: ExecutedSet) -> None:
    if missing:
        raise Refused(
            f"the source has purged binary logs that Kingbus needs (missing: {missing}). The log holds "
            f"{log_gtids or 'nothing'}. Switch to a server that still has them, or skip them with "
            "`kingbus source switch --accept-purged`",
            missing=str(missing),
        )
