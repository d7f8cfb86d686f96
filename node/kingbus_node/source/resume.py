"""Chooses the dump that continues the log, or refuses the source.

The log is a byte-exact copy, so a resumed dump must also deliver events outside transactions, such as the ROTATE that
ends a file or a BINLOG_CHECKPOINT. A GTID set alone cannot request those: the source would start at the first file with
a new transaction. In order of preference, a dump starts:

1. *By position*, if the source wrote the file in which the log ends and still has it. The dump starts shortly before
   the end of the log (`Overlap`). The repeated events are compared with the log byte by byte and dropped; any
   difference means that the source has diverged. MySQL gets COM_BINLOG_DUMP_GTID with a file, a 64-bit position and a
   GTID set. MariaDB gets COM_BINLOG_DUMP, once BINLOG_GTID_POS confirms the log's GTID position there.
2. *By GTID*, for a different source, a purged file, or a position beyond MariaDB's 32 bits. The source must have every
   transaction in the log; this is checked first, so that a refusal can list what is missing. A source switch always
   resumes by GTID: the administrator vouches for the GTIDs, while file names, positions and identities may mislead (the
   old server may have been restored or reset, or a new one may have its server_id).
3. *From the start*, if the log is empty: at the source's oldest file, its current state, a given GTID set, or the start
   of a given file. Earlier transactions count as executed and purged (`DumpPlan.base`).

Where transactions lack GTIDs, or may, only the first and the last way exist (`plan_by_position`). The comparison in the
first is then the only proof that the source still has the log's history.

A partly received transaction is fetched again. The reader cancels it before planning, so the log always ends at a
transaction boundary.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json, executed_set
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.position import HOW_TO_TURN_GTIDS_ON, FilePosition
from kingbus_node.binlog.scan import CONTINUATION, OFFSET_MASK, PACKET_HEADER, event_of
from kingbus_node.dbserver.client import requests
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import Cause, Refused
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.errors import Diverged
from kingbus_node.source.gtid_gaps import (
    accept_purged_command,
    connect_state_for,
    deleted_domains,
    refuse_purged,
    refuse_skipped_errant,
)
from kingbus_node.source.gtid_reuse import find_reuse_risk, other_members_domains, reappeared_error
from kingbus_node.source.metadata import inherited_state, source_identity
from kingbus_node.source.names import next_file_names
from kingbus_node.source.settings import Switch
from kingbus_node.store.entry import Flag
from kingbus_node.store.log import Log, data_entries
from kingbus_node.store.state import CurrentFile, LogState
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_PURGED_FILES: Final = 100
"""The maximum number of file names to try when a MariaDB source has purged the log's last file."""
_MAX_FILE_POSITION: Final = (1 << 32) - 1


@dataclass(frozen=True, slots=True)
class Overlap:
    """The tail of the log that the source is asked to send again.

    `position`: its start in the binlog file, at an event boundary. `indexes`: the entries that contain it.
    `offset`: its start in the first entry's payload, after any FORMAT_DESCRIPTION. `gtids`: each entry's GTIDs.
    """

    position: int
    indexes: tuple[int, ...]
    offset: int
    gtids: tuple[bytes, ...]

    def chunks(self, log: Log) -> Iterator[memoryview]:
        """Yield the tail's packets as stored, with sequence numbers of 0."""
        offset = self.offset
        for index in self.indexes:
            yield memoryview(log.read(index).payload)[offset:]
            offset = 0


@dataclass(frozen=True, slots=True)
class LastFile:
    """The binlog file in which the log ends. `format`: its stored FORMAT_DESCRIPTION event, without packet header."""

    file: CurrentFile
    format: bytes
    overlap: Overlap


@dataclass(frozen=True, slots=True)
class DumpPlan:
    """A dump request, and what to expect from it.

    `command`: the encoded command. `connect_state`: MariaDB's @slave_connect_state; None for a dump by position.
    `position`: where the stream resumes in `last_file.file`; None if it starts at the beginning of a file.
    `skips`: the source skips transactions, so positions may jump forward between transactions.
    `same_source`: the source wrote the log's last file.
    `base`: GTIDs that count as executed but are not in the log. `base_in_file`: so do those before the first file.
    `forbidden`: GTIDs in the log that must not arrive again. For MySQL, those that a forced switch allows the source to
    lack (it is asked to skip the others). For MariaDB, all GTIDs up to these.
    """

    command: bytes
    connect_state: str | None
    last_file: LastFile | None
    position: int | None
    skips: bool
    same_source: bool
    base: ExecutedSet | None = None
    base_in_file: bool = False
    forbidden: tuple[MariadbGtid, ...] | GtidSet = ()


@dataclass(frozen=True, slots=True)
class _Resumption:
    """The circumstances in which a dump continues a log that is not empty."""

    log: Log
    info: SourceInfo
    server_id: int
    last_file: LastFile
    same_source: bool  # it wrote the log's last file, and no switch is pending
    by_position: bool  # and it may still have that file
    accepted: ExecutedSet  # the log's GTIDs that a forced switch allows it to lack
    accept_purged: bool
    is_forced: bool


def read_last_file(log: Log, *, max_position: float = math.inf) -> LastFile | None:
    """Return the log's last binlog file, or None if the log is empty or has been reset.
    Its overlap starts at `max_position` or earlier.
    """
    state = log.state
    if state.file is None or state.file.id < state.oldest_file:
        return None
    event = bytes(event_of(memoryview(log.read(state.file.start_index).payload), 0))
    return LastFile(state.file, event, _overlap(log, state, max_position))


def _overlap(log: Log, state: LogState, max_position: float) -> Overlap:
    """Return the tail of the log that a resumed dump repeats: from the last DATA entry in which an event begins."""
    gtids: list[bytes] = []
    indexes: list[int] = []
    for index, entry in data_entries(log, state):
        indexes.append(index)
        if entry.meta.gtids:
            gtids.append(entry.meta.gtids)
        position = entry.start_pos
        ends = [*(packet & OFFSET_MASK for packet in entry.packets.tolist()[1:]), len(entry.payload)]
        for packet, end in zip(entry.packets.tolist(), ends, strict=True):
            at = packet & OFFSET_MASK
            if packet < CONTINUATION and position <= max_position:
                # The source always sends the FORMAT_DESCRIPTION, partly modified, so it is compared separately.
                offset = end if entry.flags & Flag.FILE_START else at
                return Overlap(position, tuple(reversed(indexes)), offset, tuple(gtids))
            if position > max_position:
                break
            position += end - at - PACKET_HEADER
    raise AssertionError("the log has a binlog file but not its first event")


def make_plan(
    log: Log,
    info: SourceInfo,
    server_id: int,
    start: str,
    *,
    file_is_gone: bool,
    gtid_position: Callable[[str, int], MariadbState | None],
    switch: Switch | None = None,
) -> DumpPlan:
    """Choose the dump to request. Raises Refused if this source must not be read. The log must have no open transaction
    and no uncommitted entry.

    `start`: source.start. `file_is_gone`: the source has already reported that it lacks the log's last file.
    `gtid_position`: calls BINLOG_GTID_POS on MariaDB. `switch`: the uncommitted switch to this source, if any.
    """
    last_file = None if switch is not None and switch.reset_log else read_last_file(log)
    if last_file is None:
        return _first_plan(info, server_id, start)
    accepted = (log.state.metadata.settings if switch is None else switch.settings).accept_missing
    same = switch is None and source_identity(log.state) == info.identity
    resumption = _Resumption(
        log,
        info,
        server_id,
        last_file,
        same_source=same,
        by_position=same and not file_is_gone,
        accepted=executed_from_json(info.flavor, accepted),
        accept_purged=switch is not None and switch.accept_purged,
        is_forced=switch is not None and switch.forced,
    )
    if isinstance(info.gtids.executed, GtidSet):
        return _mysql_plan(resumption, info.gtids.executed)
    return _mariadb_plan(resumption, info.gtids.executed, gtid_position)


def plan_by_position(
    log: Log,
    info: SourceInfo,
    server_id: int,
    start: str,
    *,
    file_is_gone: bool,
    binlog_end: Callable[[], FilePosition],
    reset_log: bool,
) -> DumpPlan:
    """Like `make_plan`, for a MySQL source or a log whose transactions may lack GTIDs. `binlog_end` asks the source."""
    last_file = None if reset_log else read_last_file(log, max_position=_MAX_FILE_POSITION)
    if last_file is None:
        if start not in ("earliest", "current") and FilePosition.match(start) is None:
            raise Refused(
                f"source.start is a GTID set, but the source has gtid_mode = {info.gtid_mode}: expected earliest, "
                "current or FILE:POSITION"
            )
        return _first_plan(info, server_id, str(binlog_end()) if start == "current" else start)
    refuse_other_server(log.state, info)
    name = last_file.file.source_name
    position = last_file.overlap.position
    if file_is_gone:
        raise Diverged(
            f"the source does not have {name}, in which the log ends. It has purged that file, or was reset or "
            "restored from a backup"
        )
    command = requests.binlog_dump(name, position, requests.replica_flags(info.dialect), server_id)
    forbidden = GtidSet.expect(log.state.executed).copy()  # the source is not asked to skip them
    return DumpPlan(command, None, last_file, position, skips=False, same_source=True, forbidden=forbidden)


def refuse_other_server(state: LogState, info: SourceInfo) -> None:
    """Refuse any server but the one that wrote the log's last file: without GTIDs, no other can be positioned."""
    known = source_identity(state)
    if known != info.identity:
        raise Refused(
            f"this server ({info.identity}) is not the source that the log continues ({known or 'unknown'}), and a "
            f"change of server needs GTIDs. {HOW_TO_TURN_GTIDS_ON}",
            advice=Message(
                "To begin a new history instead, run ",
                suggest("source switch", *info.endpoints, "--reset-log"),
                ", and rebuild the replicas",
            ),
        )


def _first_plan(info: SourceInfo, server_id: int, start: str) -> DumpPlan:
    flags = requests.replica_flags(info.dialect)
    # A file is read from its start, which tells the GTIDs before it and lets readers have all of it.
    place = FilePosition.match(start)
    first_file = requests.binlog_dump("" if place is None else place.file, FIRST_POSITION, flags, server_id)
    if start != "earliest" and place is None:
        try:
            base = info.gtids.executed.copy() if start == "current" else executed_from_json(info.flavor, start)
        except BinlogError:
            raise Refused(
                f"source.start is {start!r}: expected a GTID set for {info.flavor}, like the source"
            ) from None
        if isinstance(base, GtidSet):
            refuse_purged(compare(info.gtids, base).describe_purged(), base, suggest("source set --start earliest"))
            command = requests.binlog_dump_gtid("", FIRST_POSITION, flags, server_id, base.encode())
            return DumpPlan(command, None, None, None, skips=True, same_source=True, base=base)
        if base:
            return DumpPlan(first_file, str(base), None, None, skips=True, same_source=True, base=base)
    purged = info.gtids.purged or executed_set(info.flavor)
    return DumpPlan(first_file, None, None, None, skips=False, same_source=True, base=purged, base_in_file=True)


def _mysql_plan(resumption: _Resumption, source_gtids: GtidSet) -> DumpPlan:
    state = resumption.log.state
    info = resumption.info
    last_file = resumption.last_file
    log_gtids = GtidSet.expect(state.executed)
    purged = GtidSet.expect(info.gtids.purged)
    _refuse_missing(resumption)
    forbidden = GtidSet.expect(resumption.accepted) - purged
    if forbidden.overlaps(source_gtids):
        raise reappeared_error(forbidden & source_gtids, info)

    def command(file: str, position: int, skipped: GtidSet) -> bytes:
        flags = requests.replica_flags(info.dialect)
        return requests.binlog_dump_gtid(file, position, flags, resumption.server_id, (skipped - forbidden).encode())

    plan = partial(
        DumpPlan,
        connect_state=None,
        last_file=last_file,
        skips=True,
        same_source=resumption.same_source,
        forbidden=forbidden,
    )
    if resumption.by_position:
        repeated = GtidSet()
        for delta in last_file.overlap.gtids:
            repeated.apply_delta(delta)
        position = last_file.overlap.position
        return plan(command(last_file.file.source_name, position, log_gtids - repeated), position=position)
    comparison = compare(info.gtids, state)
    if not resumption.accept_purged:
        refuse_purged(comparison.describe_purged(), log_gtids, accept_purged_command(info))
    return plan(command("", FIRST_POSITION, log_gtids | purged), position=None, base=comparison.purged() or None)


def _mariadb_plan(
    resumption: _Resumption, source_gtids: MariadbState, gtid_position: Callable[[str, int], MariadbState | None]
) -> DumpPlan:
    state = resumption.log.state
    info = resumption.info
    last_file = resumption.last_file
    log_gtids = MariadbState.expect(state.executed)
    same = resumption.same_source
    forbidden = tuple(inherited_state(state) if same else log_gtids)

    def command(file: str, position: int) -> bytes:
        return requests.binlog_dump(file, position, requests.replica_flags(info.dialect), resumption.server_id)

    plan = partial(DumpPlan, last_file=last_file, same_source=same, forbidden=forbidden)
    if resumption.by_position:
        try:
            confirmed = _is_confirmed(log_gtids, source_gtids, last_file.file, gtid_position)
        except Diverged:
            _refuse_missing(resumption)  # its message is more specific
            raise
        if confirmed:  # even if the source has deleted domains since
            position = last_file.overlap.position
            return plan(command(last_file.file.source_name, position), None, position=position, skips=False)
    _refuse_missing(resumption)
    base = MariadbState()
    if same:
        next_file = _next_file(log_gtids, last_file.file, gtid_position)
        if next_file is not None:
            return plan(command(next_file, FIRST_POSITION), None, position=None, skips=False)
    else:
        comparison = compare(info.gtids, state)
        if not resumption.accept_purged:
            refuse_purged(comparison.describe_purged(), log_gtids, accept_purged_command(info))
        if not resumption.is_forced:
            refuse_skipped_errant(state, info)
        base = MariadbState.expect(comparison.purged())
    connect_state = connect_state_for(info.gtids, MariadbState([*log_gtids, *base]))
    return plan(command("", FIRST_POSITION), str(connect_state), position=None, skips=True, base=base or None)


def _is_confirmed(
    log_gtids: MariadbState,
    source_gtids: MariadbState,
    file: CurrentFile,
    gtid_position: Callable[[str, int], MariadbState | None],
) -> bool:
    """Return whether a MariaDB dump can resume by position: source and log have the same GTID position there.
    Raises Diverged if the source has a different file of the same name.
    """
    if file.end_pos > _MAX_FILE_POSITION:
        return False
    at_end = gtid_position(file.source_name, file.end_pos)
    known = _position_without_deleted(log_gtids, source_gtids)
    if at_end is not None and _position_without_deleted(at_end, source_gtids) == known and (known or not log_gtids):
        return True
    if gtid_position(file.source_name, FIRST_POSITION) is None:
        return False  # the source has purged the file
    if at_end is not None and all(log_gtids.has(gtid) for gtid in at_end.position().values()):
        return False  # the log started in the middle of that file, and nothing has arrived since
    found = "has no event boundary" if at_end is None else f"is at {at_end}"
    raise Diverged(
        f"{file.source_name} on the source differs from the copy in the log: at position {file.end_pos} the log is at "
        f"{log_gtids}, but the source {found}. The source may have been reset (RESET MASTER) or restored from a backup"
    )


def _position_without_deleted(state: MariadbState, source_gtids: MariadbState) -> dict[int, MariadbGtid]:
    """Return the newest GTIDs of `state`, without the deleted domains that the source's older files still list."""
    return {domain: gtid for domain, gtid in state.position().items() if source_gtids.newest(domain) is not None}


def _next_file(
    log_gtids: MariadbState, file: CurrentFile, gtid_position: Callable[[str, int], MariadbState | None]
) -> str | None:
    """Return the name of a MariaDB source's oldest file, if it has purged the log's last file and the oldest continues
    the log exactly; else None. A dump by GTID would not do: MariaDB 11.4 and later may skip the start of that file.
    """
    if gtid_position(file.source_name, FIRST_POSITION) is not None:
        return None
    for name in next_file_names(file.source_name, _PURGED_FILES):
        before = gtid_position(name, FIRST_POSITION)
        if before is not None:
            return name if before.position() == log_gtids.position() else None
    return None


def _refuse_missing(resumption: _Resumption) -> None:
    """Raise Diverged if the source lacks more of the log than a forced switch allows, or would reuse its GTIDs."""
    log = resumption.log
    info = resumption.info
    log_gtids = log.state.executed
    if log_gtids is None:
        return
    comparison = compare(info.gtids, log_gtids)
    deleted = deleted_domains(log) if comparison.missing() else frozenset()
    if missing := comparison.missing(deleted_domains=deleted).beyond(resumption.accepted):
        raise Diverged(
            f"the source lacks {missing}, which the log holds. {_why_missing(missing, info)}",
            missing=str(missing),
            known_cause=Cause.TRANSACTIONS_MISSING,
        )
    risk = find_reuse_risk(log_gtids, info, deleted)
    if risk is not None:
        raise Diverged(
            f"the source would reuse GTIDs that the log holds for other transactions: {risk.gtids}. Before clients "
            f"write to it, run {risk.remedy} on it, and switch to it again",
            missing=risk.gtids,
        )


def _why_missing(missing: ExecutedSet, info: SourceInfo) -> str:
    if domains := other_members_domains(missing, info):
        return (
            "Galera does not replicate some writes, such as those to MyISAM tables. If the member with gtid_domain_id "
            f"{' or '.join(map(str, sorted(domains)))} has logged one, the cluster continues once that member is back"
        )
    return (
        "It was promoted before it had them, was reset, lost its newest transactions in a crash, or is the wrong server"
    )
