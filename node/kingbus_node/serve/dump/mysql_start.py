"""Finds the start of a MySQL GTID dump (COM_BINLOG_DUMP_GTID).

Rules 1 to 6 follow MySQL 9.7.4:

1. If the command names a file, the dump starts there and rules 2 to 4 do not apply.
2. A replica is refused as diverged if it has a GTID with the server's own UUID that the server lacks. GTIDs of other
   servers are not checked. See below for which UUIDs count as a node's own.
3. A replica is refused if it lacks GTIDs that are only in purged files, or that the source counts as executed but never
   logged (``SET GLOBAL gtid_purged = '+…'``; metadata key ``untold``).
4. The dump starts at the newest file whose previous GTIDs are all in the replica's set.
5. The command's position applies to whichever file was found. Replicas send 4.
6. If the replica has the first GTID of the file from rule 4, all FORMAT_DESCRIPTION events are sent without their
   creation time. The replica is reconnecting and must keep its temporary tables.
7. Kingbus only: a replica is refused if it has transactions that were discarded when the log was reset.
8. Every GTID dump is refused unless the source has gtid_mode = ON, as by the source itself.
9. Kingbus only: a replica is refused if it may lack the log's anonymous transactions, which rule 4 would skip silently.
   It has them if it has one of the GTIDs that follow them.
10. Kingbus only: a replica that has gone on without the transactions that a forced switch abandoned does not get them.
    It is a copy of the new source, and they could overwrite its newer rows.

For rule 2, a node stands in for the current source. If a replica has GTIDs of that source that the log lacks, they are
either still on their way or were lost by the source, for example in a crash. In the second case the source will reuse
those GTIDs, and the replica would silently skip the new transactions. `replica_ahead` tells the two cases apart. Former
sources assign no more GTIDs. After a failover, a replica may have some of theirs that neither the new source nor the
log received; the new source would serve that replica, and so does a node. If a former source becomes the source again,
rule 2 applies to its GTIDs again. Nothing is ever written under the cluster's own UUID.

Dump flag 0x4 (SKIP_TAGGED_GTIDS) needs no handling. It says that the replica omitted tagged GTIDs from its set because
it takes the server to be older than 8.3.
"""

from contextlib import closing

import numpy as np

from kingbus_node.binlog.constants import ChecksumAlgorithm, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.artificial import ArtificialEvents
from kingbus_node.serve.dump.mysql_filter import MysqlFilter
from kingbus_node.serve.dump.refusals import (
    discarded_transactions,
    gtid_mode_not_on,
    malformed_gtid_set,
    may_lack_anonymous,
    past_restore_target,
    purged_gtids_error,
    replica_ahead,
    same_identity_as_source,
)
from kingbus_node.serve.dump.start import MaybeLateError, Start, check_position, find_file
from kingbus_node.source.abandoned import abandoned_gtids
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import LogState
from kingbus_node.wire.commands import DumpKind, DumpRequest

_BLOCK = 65536


def start_by_gtid_set(reader: LogReader, request: DumpRequest, artificial: ArtificialEvents) -> Start:
    """Return where a MySQL GTID dump starts, and its filter. Raises `MySQLError` or `MaybeLateError`."""
    replica_gtids = decode_set(request.gtid_set)
    metadata = reader.metadata()
    if metadata.gtid_mode != GTIDS_ON:
        raise gtid_mode_not_on(metadata.gtid_mode)
    if request.file:
        file = find_file(reader, request.file)
        clears_created = False
    else:
        check_discarded(reader, replica_gtids)
        check_ahead(reader, replica_gtids)
        if metadata.may_lack_anonymous(replica_gtids):  # rule 9
            raise may_lack_anonymous()
        replica_gtids |= _passed_over(reader, replica_gtids)
        file = find_start(reader, replica_gtids)
        first = first_gtid(reader, file)
        clears_created = bool(first) and replica_gtids >= first
    check_position(Flavor.MYSQL, file, request.file, request.position)
    ahead = replica_gtids.beyond(reader.executed_at_file_start(file.id))
    return Start(file, request.position, MysqlFilter(ahead, artificial, clears_created=clears_created))


def decode_set(data: bytes) -> GtidSet:
    try:
        return GtidSet.decode(data)
    except BinlogError:
        raise malformed_gtid_set() from None


def check_discarded(reader: LogReader, replica_gtids: GtidSet) -> None:
    """Refuse a replica that has transactions which a log reset discarded (rule 7)."""
    state = reader.state()
    if overlap := replica_gtids & GtidSet.parse(state.metadata.discarded or "").beyond(state.executed):
        raise discarded_transactions(overlap)


def writer_uuids(state: LogState) -> set[str]:
    """Return the server_uuids of the source and all earlier writers; in a restore, of later writers too."""
    metadata = state.metadata
    executed = state.executed
    found = executed.writers() if isinstance(executed, GtidSet) else set()
    return found.union(metadata.writers, filter(None, [metadata.source.server_uuid]))


def check_restore_target(request: DumpRequest, info: ConnectionInfo, state: LogState) -> None:
    """Refuse to restore a server that has a source's server_uuid, or has transactions past the restore target."""
    known = writer_uuids(state)
    if info.replica_uuid in known:
        raise same_identity_as_source(info.replica_uuid)
    if request.kind is DumpKind.GTID:
        replica_gtids = decode_set(request.gtid_set)
        extra = GtidSet()
        for uuid in known:
            extra = extra | replica_gtids.written_by(uuid).beyond(state.executed)
        if extra:
            raise past_restore_target(str(extra))


def check_ahead(reader: LogReader, replica_gtids: GtidSet) -> None:
    """Raise `MaybeLateError` if the replica has GTIDs with the source's or cluster's UUID that the log lacks."""
    state = reader.state()
    for uuid in filter(None, (state.metadata.cluster_uuid, state.metadata.source.server_uuid)):
        if replica_gtids.written_by(uuid).beyond(state.executed):
            raise MaybeLateError(replica_ahead())


def _passed_over(reader: LogReader, replica_gtids: GtidSet) -> GtidSet:
    """Return the abandoned GTIDs that a replica has gone on without (rule 10). One that is merely behind gets them."""
    state = reader.state()
    lacking = abandoned_gtids(state) - replica_gtids
    file = reader.newest_file_where((replica_gtids | lacking).covers) if lacking else None
    if file is None or not lacking <= GtidSet.expect(before := reader.executed_at_file_start(file.id)):
        return GtidSet()
    # A switch starts a file. If the replica would start in that one, only a newer transaction sets it apart.
    is_later = file.id == state.oldest_file or lacking <= GtidSet.expect(reader.executed_at_file_start(file.id - 1))
    return lacking if is_later or replica_gtids.overlaps(GtidSet.expect(state.executed).beyond(before)) else GtidSet()


def find_start(reader: LogReader, replica_gtids: GtidSet) -> FileInfo:
    """Return the newest file before which the replica lacks nothing. Refuse it if it needs purged or unlogged GTIDs."""
    required = unavailable_gtids(reader)
    if not replica_gtids >= required:
        raise purged_gtids_error(replica_gtids, required - replica_gtids)
    file = reader.newest_file_where(replica_gtids.covers)
    if file is None:
        # A purge ran between the two checks.
        raise purged_gtids_error(replica_gtids, unavailable_gtids(reader) - replica_gtids)
    return file


def unavailable_gtids(reader: LogReader) -> GtidSet:
    """Return the executed GTIDs that this node cannot send, which a replica must therefore already have."""
    state = reader.state()
    return state.unlogged.beyond(state.executed).union(state.purged)


def first_gtid(reader: LogReader, file: FileInfo) -> GtidSet:
    """Return a set with the first GTID of a file, or an empty set if it has none yet."""
    checksum = False
    with closing(reader.cursor(file.start_index)) as cursor:
        while (block := cursor.read(_BLOCK)) is not None and block.file_id == file.id:
            view = BlockView.of(block)
            if block.starts_file:
                checksum = FormatDescription.parse(view.event(0)).checksum is ChecksumAlgorithm.CRC32
            rows = np.flatnonzero((view.types == EventType.GTID) | (view.types == EventType.GTID_TAGGED))
            if len(rows):
                return view.mysql_groups(rows[:1], checksum).gtids()
    return GtidSet()
