"""Positions a dump among the gaps that `dbserver.comparison` finds between the log and a source, or refuses it."""

from collections.abc import Iterable

from kingbus_node.binlog.constants import ChecksumAlgorithm, EventType
from kingbus_node.binlog.event import parse_gtid_list
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.scan import event_of, format_checksum
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.errors import Diverged
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.log import Log
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import Suggestion, suggest


def deleted_domains(log: Log) -> frozenset[int]:
    """Return the domains that a MariaDB source has deleted (DELETE_DOMAIN_ID), judging by its last file. The log has
    all their transactions, and the source no longer expects them from a replica. A domain that the source never knew,
    as on a server built from a backup, is not deleted: see `inherited_state`.
    """
    state = log.state
    log_gtids = state.executed
    inherited = state.metadata.source.inherited
    if source_identity(state) is None or not isinstance(log_gtids, MariadbState) or inherited is None:
        return frozenset()
    assert state.file is not None
    listed = gtid_list(map(log.read, range(state.file.start_index, state.index + 1)))
    before = MariadbState.expect(log.state_at(state.file.start_index - 1).executed)
    if listed is None:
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
                return parse_gtid_list(event, has_checksum)
            elif event[4] == EventType.MARIADB_GTID:
                return None
    return None


def connect_state_for(source: ServerGtids, log_gtids: MariadbState) -> MariadbState:
    """Return the @slave_connect_state that resumes the log, using only GTIDs that the MariaDB source knows.

    The source rejects unknown GTIDs, but knows those that it applied without logging them. A domain that it has never
    seen is omitted: all of that domain will be new. If the source lacks a domain's newest GTID, after a forced switch,
    the dump starts after the highest common GTID, or else at the beginning of the domain.
    """
    source_gtids = MariadbState.expect(source.executed)
    starts = []
    for newest in log_gtids.position().values():
        if source_gtids.has(newest):
            source_newest = source_gtids.newest(newest.domain) or newest
            all_in_log = all(log_gtids.has(gtid) for gtid in source_gtids if gtid.domain == newest.domain)
            # transactions replayed to the source come later in its binlog
            starts.append(source_newest if all_in_log else newest)
            continue
        if newest == source.applied.newest(newest.domain):
            starts.append(newest)
            continue
        common = [
            gtid._replace(sequence=min(gtid.sequence, last))
            for gtid in log_gtids
            if gtid.domain == newest.domain
            and (last := source_gtids.last_sequence(gtid.domain, gtid.server)) is not None
        ]
        if common:
            starts.append(max(common, key=lambda gtid: gtid.sequence))
    return MariadbState(starts)


def refuse_skipped_errant(state: LogState, info: SourceInfo) -> None:
    """Refuse a MariaDB source with errant transactions that the dump would skip. A dump starts after the log's newest
    GTID of each domain, so it misses the source's own transactions with lower sequence numbers.
    """
    log_gtids = MariadbState.expect(state.executed)
    log_purged = MariadbState.expect(state.purged)
    source_gtids = MariadbState.expect(info.gtids.executed)
    server_id = info.server.server_id
    for newest in log_gtids.position().values():
        sequence = source_gtids.last_sequence(newest.domain, server_id)
        before = log_purged.newest(newest.domain)
        if (
            sequence is None
            or not source_gtids.has(newest)
            or log_gtids.has(gtid := newest._replace(server=server_id, sequence=sequence))
        ):
            continue
        if (0 if before is None else before.sequence) < sequence <= newest.sequence:
            raise Diverged(
                f"the source has errant transactions up to {gtid}, written before it received {newest}, which "
                "replicas would never get. Switch to another server, reset the log with --reset-log, or skip them "
                "with --force",
                missing=str(gtid),
            )


def refuse_purged(missing: str, log_gtids: ExecutedSet, skip: Suggestion) -> None:
    """Refuse a source that has purged the GTIDs `missing`, if there are any. `skip` continues without them."""
    if missing:
        raise Refused(
            f"the source has purged binary logs that Kingbus needs (missing: {missing}). The log holds "
            f"{log_gtids or 'nothing'}",
            advice=Message("Switch to a server that still has them, or skip them with ", skip),
            missing=missing,
        )


def accept_purged_command(info: SourceInfo) -> Suggestion:
    return suggest("source switch", *info.endpoints, "--accept-purged")
