"""Where a GTID dump of MySQL begins (COM_BINLOG_DUMP_GTID).

As MySQL 9.7.4 was seen to do it:

1. If the command names a file, the dump begins there, and nothing of 2 to 4 happens.
2. A replica that has a GTID of the server's own uuid that the server does not have is refused: server and replica have
   diverged. Other servers' GTIDs are taken as they are. See below for which uuids are a node's own.
3. A replica that lacks GTIDs that are only in purged files is refused. So is one that lacks what the source counts as
   executed and has never logged (``SET GLOBAL gtid_purged = '+…'``): the fact ``untold``.
4. The dump begins with the newest file before which everything is in the replica's set.
5. The position of the command counts too, in whatever file was found. Replicas send 4.
6. If the replica has the first GTID of the file found by 4, FORMAT_DESCRIPTION events are sent without their creation
   time, in that file and all that follow: it was connected before, and must keep its temporary tables.
7. Only a node has this one: who holds transactions of a wrong source, which the log has given up since, is refused.

A node speaks for the server that writes now: the present source. What a replica has of its numbers and the log does not
is on its way, or was lost by the source (its newest transactions in a crash, say), which will give the same numbers to
others: the replica would take those for what it has, and leave them out without a word. `lateness` finds out which of
the two it is. The numbers of earlier sources are nobody's to give any more. After a failover a replica may well hold
some that neither the new source nor the log ever got; the new source would serve it, and so does a node. If the old one
becomes the source again, rule 2 is about its numbers again. Nothing is ever written under the cluster's own uuid.

Dump flag 0x4 (SKIP_TAGGED_GTIDS) needs nothing: by it, a replica tells a server that it takes for older than 8.3 that
it left the GTIDs with tags out of its set.
"""

from __future__ import annotations

from uuid import UUID

import numpy as np

from kingbus_node.binlog.constants import ChecksumAlgorithm, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.binlog.gtid import GtidSet, parse_uuid
from kingbus_node.serve.dump.artificial import Artificial
from kingbus_node.serve.dump.blockview import BlockView
from kingbus_node.serve.dump.mysql_filter import MysqlFilter
from kingbus_node.serve.dump.refusals import (
    behind_the_end,
    given_up,
    has_written,
    malformed_gtid_set,
    purged,
    replica_ahead,
)
from kingbus_node.serve.dump.start import (
    MaybeLateError,
    Start,
    check_position,
    find_file,
)
from kingbus_node.serve.facts import SessionFacts
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import FACT_CLUSTER_UUID, FACT_GIVEN_UP, FACT_SOURCE, FACT_UNTOLD, LogState
from kingbus_node.wire.commands import DumpKind, DumpRequest

_BLOCK = 65536
FACT_WRITERS = "writers"  # in the log of a restore alone: `writers` of the whole archive, also behind its end


def start_by_gtid_set(reader: LogReader, request: DumpRequest, artificial: Artificial) -> Start:
    """Where to begin, and what to leave out. MySQLError, MaybeLateError."""
    held = decode_set(request.gtid_set)
    if request.file:
        file = find_file(reader, request.file)
        clears_created = False
    else:
        check_given_up(reader, held)
        check_ahead(reader, held)
        file = find_start(reader, held)
        first = first_gtid(reader, file)
        clears_created = bool(first) and held >= first
    check_position(Flavor.MYSQL, file, request.file, request.position)
    before = reader.executed_at_file_start(file.id)
    ahead = held - before if isinstance(before, GtidSet) else held
    return Start(file, request.position, MysqlFilter(ahead, artificial, clears_created=clears_created))


def decode_set(data: bytes) -> GtidSet:
    """The replica's set."""
    try:
        return GtidSet.decode(data)
    except BinlogError:
        raise malformed_gtid_set() from None


def check_given_up(reader: LogReader, held: GtidSet) -> None:
    """Rule 7."""
    state = reader.state()
    before = state.facts.get(FACT_GIVEN_UP)
    if isinstance(before, str) and isinstance(state.executed, GtidSet):
        wrong = held & (GtidSet.parse(before) - state.executed)
        if wrong:
            raise given_up(wrong)


def writers(state: LogState) -> set[str]:
    """The server_uuid of the source, and of all that have written before; in a restore, also behind its end."""
    source, executed = state.facts.get(FACT_SOURCE), state.executed
    found = {str(UUID(bytes=uuid)) for (uuid, _), _ in executed.sources()} if isinstance(executed, GtidSet) else set()
    if isinstance(known := state.facts.get(FACT_WRITERS), list):
        found.update(map(str, known))
    return found | {str(source["server_uuid"])} if isinstance(source, dict) and source.get("server_uuid") else found


def check_fits(request: DumpRequest, facts: SessionFacts, state: LogState) -> None:
    """Before a restore, behind which nothing will come: the server must not be the double of any source, nor have more
    already than it is to have in the end.
    """
    known = writers(state)
    if facts.replica_uuid in known:
        raise has_written(facts.replica_uuid)
    if request.kind is DumpKind.GTID and isinstance(state.executed, GtidSet):
        held = decode_set(request.gtid_set)
        more = GtidSet()
        for uuid in known:
            more = more | (held.only(parse_uuid(uuid)) - state.executed)
        if more:
            raise behind_the_end(str(more))


def check_ahead(reader: LogReader, held: GtidSet) -> None:
    """Rule 2."""
    state = reader.state()
    source = state.facts.get(FACT_SOURCE)
    uuids = state.facts.get(FACT_CLUSTER_UUID), source.get("server_uuid") if isinstance(source, dict) else None
    for uuid in uuids:
        if isinstance(uuid, str) and uuid:
            own = held.only(parse_uuid(uuid))
            if own and not (isinstance(state.executed, GtidSet) and state.executed >= own):
                raise MaybeLateError(replica_ahead())


def find_start(reader: LogReader, held: GtidSet) -> FileInfo:
    """Rules 3 and 4."""
    gone = unavailable(reader)
    if not held >= gone:
        raise purged(held, gone - held)
    file = reader.newest_file_where(lambda executed: isinstance(executed, GtidSet) and held >= executed)
    if file is None:
        raise purged(held, unavailable(reader) - held)  # a purge came between the two looks
    return file


def unavailable(reader: LogReader) -> GtidSet:
    """What a replica has to bring along: it is executed, and cannot be had here."""
    state = reader.state()
    gone = state.purged if isinstance(state.purged, GtidSet) else GtidSet()
    untold = state.facts.get(FACT_UNTOLD)
    if isinstance(untold, str) and isinstance(state.executed, GtidSet):
        return gone | (GtidSet.parse(untold) - state.executed)
    return gone


def first_gtid(reader: LogReader, file: FileInfo) -> GtidSet:
    """The first GTID of a file, as a set of one; an empty set if the file has none yet."""
    cursor = reader.cursor(file.start_index)
    checksum = False
    try:
        while (block := cursor.read(_BLOCK)) is not None and block.file_id == file.id:
            view = BlockView.of(block)
            if block.starts_file:
                checksum = FormatDescription.parse(view.event(0)).checksum is ChecksumAlgorithm.CRC32
            rows = np.flatnonzero((view.types == EventType.GTID) | (view.types == EventType.GTID_TAGGED))
            if len(rows):
                return view.mysql_groups(rows[:1], checksum).gtids()
    finally:
        cursor.close()
    return GtidSet()
