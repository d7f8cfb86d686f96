"""Decides whether a replay can take a copy at a given position to the restore target, and where that replay starts."""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import partial

import numpy as np

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.event import MariadbGtidEvent
from kingbus_node.binlog.executed import ExecutedSet, parse_single_gtid
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import Events, event_of
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.recovery.restore.served_log import Restore, is_unreadable
from kingbus_node.serve.dump.mariadb_filter import Position
from kingbus_node.serve.dump.mariadb_start import assume_forgotten_domains, start_file
from kingbus_node.serve.dump.mysql_start import check_discarded, find_start
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.store.reader import LogReader
from kingbus_node.util.problems import AnyCause, Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.wire.errors import MySQLError


class NoBinlogsError(OperationError):
    """The readable binlogs do not reach from a copy's `position` to the target."""

    def __init__(
        self, summary: Text, position: ExecutedSet | FilePosition, *, cause: AnyCause = "", advice: Text = ""
    ) -> None:
        super().__init__(summary, Reason.POSITION, cause=cause, advice=advice)
        self.position = position


@dataclass(frozen=True, slots=True)
class ReplayStart:
    """Says where a replay starts on a copy of the source.

    :ivar position: the copy's GTIDs. MariaDB's include the domains whose rows it has, though its own list lacks them
    :ivar file: the binlog file in which the replay starts
    :ivar at: the copy's binlog position, if its GTIDs do not say what it has. The replay then goes by position
    """

    position: ExecutedSet
    file: FileInfo
    at: FilePosition | None = None

    @property
    def is_by_position(self) -> bool:
        return self.at is not None


@dataclass(frozen=True, slots=True)
class LocatedTransaction:
    """Says where the log has a MariaDB transaction."""

    place: tuple[int, int]  # the log entry in which it ends, and its first event's number; sorts in the log's order
    before: MariadbState  # the GTIDs just before it
    starts_alter: bool  # it is the first half of a two-phase ALTER


def find_replay_start(
    restore: Restore, gtids: ExecutedSet, name: str, skipped: Collection[str] = (), at: FilePosition | None = None
) -> ReplayStart:
    """Return the start for a copy with `gtids`, which messages call `name`. `at` is its position, if it has one that
    is known to be in this history, in the same range as the target. Raises OperationError and StoreError.
    """
    if beyond := compare(gtids, restore.state).errant():
        raise _refusal(f"{name} has {beyond}, which the source did not have at the target", "Use an older backup")
    if at is not None:
        return ReplayStart(gtids, _file_at(restore, at, name), at)
    if restore.state.metadata.may_lack_anonymous(gtids):
        raise _refusal(
            f"the source wrote transactions without GTIDs before the target, and nothing tells which of them {name} "
            "has",
            Message("Restore into an empty server, from a backup that ", suggest("backup create"), " took"),
        )
    with restore.open_reader() as reader:
        try:
            if isinstance(gtids, GtidSet):
                return _mysql_start(restore, reader, gtids, name, skipped)
            return _mariadb_start(restore, reader, gtids, name)
        except (MySQLError, RetryLaterError) as error:
            # The log lacks binlogs that the copy needs, or an object cannot be fetched from the archive.
            raise _no_binlogs(restore, name, gtids, error) from error


def check_binlogs(restore: Restore, start: ReplayStart, name: str, tick: Callable[[], None]) -> None:
    """Raise OperationError unless the start of each binlog file of a replay is readable. Raises StoreError."""
    if not restore.list_files(start.file.id, tick):
        raise _no_binlogs(restore, name, start.at or start.position)


def _no_binlogs(
    restore: Restore, name: str, position: ExecutedSet | FilePosition, error: Exception | None = None
) -> OperationError:
    """Return the refusal of a copy that the binlogs do not reach. Raise `error` if the store itself has failed."""
    cold = restore.cold
    if isinstance(error, RetryLaterError):
        if not is_unreadable(error):
            raise error
        # One object is missing, corrupt or cold. That is the obstacle, whatever keeps older binlogs from being served.
        cold = error.__cause__ if isinstance(error.__cause__, ColdObjectError) else None
    if cold is not None:
        return NoBinlogsError(f"{name} needs older binlogs", position, cause=cold, advice="Or use a newer backup")
    # The copy goes by binlog position. That may be outside the log on either side, so a newer backup may not help.
    if isinstance(position, FilePosition):
        has = f"is at {position}"
        other = "another"
    else:
        has = f"has {str(position) or 'no GTIDs'}"
        other = "a newer"
    return NoBinlogsError(
        f"{name} {has}, and the archive has no unbroken binlogs from there to the target",
        position,
        advice=Message(f"Use {other} backup: ", suggest("archive verify"), " lists what can be restored"),
    )


def has_gtid(gtids: ExecutedSet, gtid: str) -> bool:
    """Return whether `gtids` include one GTID, which is given as text. Raises BinlogError if that is malformed."""
    _, is_included_in = parse_single_gtid(gtids.flavor, gtid)
    return is_included_in(gtids)


def has_passed(restore: Restore, position: ExecutedSet, gtid: str) -> bool:
    """Return whether a server at `position` has executed a transaction of the restore's log."""
    if isinstance(position, GtidSet):
        return has_gtid(position, gtid)
    wanted = MariadbGtid.parse(gtid)
    newest = position.newest(wanted.domain)
    # The server has nothing of that domain, or one server has written both GTIDs, so that their numbers ascend.
    if newest is None or newest.server == wanted.server:
        return position.has(wanted)
    # MariaDB's sequence numbers need not ascend from one server to the next, so only the log tells their order.
    found = locate(restore, gtid)
    # A transaction that is not found precedes the served log. Otherwise the server has passed it if its own last GTID
    # comes no earlier.
    return found is None or not found.before.has(newest)


def replayed_events(restore: Restore, start: ReplayStart, tick: Callable[[], None]) -> Iterator[bytes]:
    """Return the events of a replay, in chunks, perhaps with some that `replays` rules out. Raises StoreError."""
    with restore.open_reader() as reader:
        if start.at is not None:
            index, offset = reader.locate(start.file.id, start.at.offset)
        else:
            # The file may be large, and the copy may have most of it. So find the first entry that the copy lacks.
            # There is none if the copy lacks nothing, or lacks something from the log's beginning on.
            first = reader.first_entry_where(partial(_is_past, start.position))
            if first is None and restore.state.executed and not _is_past(start.position, restore.state.executed):
                # The copy has all of the log already.
                return iter(())
            index = start.file.start_index
            offset = 0
            if first is not None and first > index:
                # A transaction that spans several entries begins at `open_index`.
                index = reader.state_after(first - 1).open_index or first
    return restore.events_from(index, tick, offset)


def _is_past(position: ExecutedSet, executed: ExecutedSet) -> bool:
    """Return whether the log, where it has `executed`, has a transaction that a server at `position` lacks."""
    if isinstance(position, GtidSet):
        return not position.covers(executed)
    state = MariadbState.expect(executed)
    for domain, last in state.position().items():
        own = position.newest(domain)
        if own is None or (state.has(own) and own != last):  # the log has gone on after the server's last GTID
            return True
    return False


def replays(restore: Restore, start: ReplayStart, skipped: Collection[str]) -> Callable[[str], bool]:
    """Return a function that tells whether a transaction is applied. Give it the GTIDs of `replayed_events`, in order,
    and '' for a transaction without one.
    """
    begun: set[int] = set()  # MariaDB's domains, in each of which all later transactions are replayed too

    def is_applied(gtid: str) -> bool:
        if not gtid:  # a replay by GTID starts after all that have none
            return start.is_by_position
        if gtid in skipped:
            return False
        if isinstance(start.position, GtidSet):
            return not has_gtid(start.position, gtid)
        domain = MariadbGtid.parse(gtid).domain
        if domain not in begun and not has_passed(restore, start.position, gtid):
            begun.add(domain)
        return domain in begun

    return is_applied


def locate(restore: Restore, gtid: str) -> LocatedTransaction | None:
    """Find a MariaDB transaction. Raises StoreError.

    Return None if the served log lacks it: it is older or newer than the log, or its sequence number was never used.
    """
    wanted = MariadbGtid.parse(gtid)
    with restore.open_reader() as reader:
        index = reader.first_entry_where(lambda executed: MariadbState.expect(executed).has(wanted))
        if index is None:
            return None
        earlier = reader.state_after(index - 1)
        # If the transaction spans several entries, its GTID event is in the first of them, `open_index`.
        entry = reader.entry(earlier.open_index or index)
        state = MariadbState.expect(earlier.executed)
    assert entry is not None
    events = Events.gather(entry.payload, entry.packets)
    for row in np.flatnonzero(events.type == EventType.MARIADB_GTID).tolist():
        event = bytes(event_of(memoryview(entry.payload), int(entry.packets[int(events.packet[row])])))
        found = MariadbGtidEvent.parse(event, has_valid_crc(event))
        if found.gtid == wanted:
            return LocatedTransaction((index, row), state, found.starts_alter)
        state.update(*found.gtid)
    return None


def _file_at(restore: Restore, at: FilePosition, name: str) -> FileInfo:
    """Return the binlog file that has a position, or refuse the copy if the served log lacks that position."""
    with restore.open_reader() as reader:
        try:
            file = reader.file_by_name(at.file)
        except RetryLaterError as error:
            raise _no_binlogs(restore, name, at, error) from error
    if file is None or at.offset > file.end_pos:
        raise _no_binlogs(restore, name, at)
    return file


def _mysql_start(
    restore: Restore, reader: LogReader, gtids: GtidSet, name: str, skipped: Collection[str]
) -> ReplayStart:
    """Return the start for a MySQL copy. Raises MySQLError if it needs binlogs that the log does not have."""
    abandoned = GtidSet.parse(restore.state.metadata.settings.accept_missing) - gtids - GtidSet.parse(",".join(skipped))
    if abandoned:
        # The log has these transactions, but the source that was switched to never had them.
        raise _refusal(
            f"a forced source switch gave up {abandoned}, which {name} lacks and which could overwrite newer rows",
            "Leave them out with --skip-gtid, or stop before the switch",
        )
    check_discarded(reader, gtids)
    return ReplayStart(gtids, find_start(reader, gtids))


def _mariadb_start(restore: Restore, reader: LogReader, gtids: MariadbState, name: str) -> ReplayStart:
    """Return the start for a MariaDB copy. Raises MySQLError if it needs binlogs that the log does not have.

    MariaDB replays each domain that a position lacks from its beginning, so the position must name all that the copy
    has rows of.
    """
    own = gtids.position()  # the copy's last GTID of each domain
    _add_deleted_domains(restore, own, name)
    # A source that was loaded from a dump has the rows of older domains, but lists a domain only once it writes to it.
    for domain, at_first_use in restore.domain_starts(besides=own):
        if _is_beyond(own, at_first_use):
            raise _refusal(
                f"the position of {name} lacks the older domain {domain}, whose rows would be applied twice",
                "Add its last GTID to the server's gtid_slave_pos",
            )
    _refuse_before_forced_switch(restore, own, name)
    position = Position(own)
    assume_forgotten_domains(reader, position)
    return ReplayStart(MariadbState(position.gtids.values()), start_file(reader, position))


def _add_deleted_domains(restore: Restore, own: dict[int, MariadbGtid], name: str) -> None:
    """Add to a copy's position, `own`, each domain that the source had deleted before the copy was taken.

    A position lacks a deleted domain both before the domain's first use and after its deletion. Only the other domains
    tell which it is, so the copy is refused if it has just the GTIDs that they had at the deletion.
    """
    lacks_domain = MariadbState.expect(restore.state.executed).position().keys() - own.keys()
    if not lacks_domain:
        return
    deleted = list(restore.deleted_domains())
    deleted_ids = {last.domain for last, _ in deleted}
    for last, at_deletion in deleted:
        if last.domain in own:
            continue
        if _is_beyond(own, at_deletion):
            own[last.domain] = last
            continue
        others = [gtid for gtid in at_deletion.position().values() if gtid.domain not in deleted_ids]
        if all(own.get(gtid.domain) == gtid for gtid in others):
            raise _refusal(
                f"cannot tell whether {name} has the transactions of the deleted domain {last.domain}",
                f"Use another backup, or if it has them, add {last} to the server's gtid_slave_pos",
            )


def _refuse_before_forced_switch(restore: Restore, own: dict[int, MariadbGtid], name: str) -> None:
    """Refuse a copy at the position `own` if its replay would apply transactions that a forced switch gave up."""
    for switch in restore.state.metadata.settings.forced:
        given_up, at_switch = map(MariadbState.parse, switch)
        for domain, last in given_up.position().items():
            if own.get(domain) == last:  # it has them all
                continue
            # A copy from after the switch has a GTID in this domain that the log did not have at the switch.
            if domain not in own or at_switch.has(own[domain]):
                raise _refusal(
                    f"a forced source switch gave up the GTIDs up to {last}, which could overwrite newer rows, and "
                    f"{name} is from before it",
                    "Use a newer backup, or stop before the switch",
                )


def _is_beyond(own: dict[int, MariadbGtid], state: MariadbState) -> bool:
    """Return whether a copy's position has a GTID that the log did not have at `state`."""
    return not state.covers(MariadbState(own.values()))


def _refusal(summary: str, advice: Text) -> OperationError:
    return OperationError(summary, Reason.POSITION, advice=advice)
