"""Finds the start of a MariaDB dump from @slave_connect_state, the last executed GTID of each domain.

Rules 1 to 4 follow MariaDB 10.11.19 (sql/sql_repl.cc):

1. In each domain, the log must have the replica's GTID or a higher one from the same server. Otherwise the replica is
   ahead or has diverged. A domain that the log does not know may belong to another server: it is accepted, and checked
   when an event arrives in it. With gtid_ignore_duplicates, a replica may be ahead.
2. The dump starts at the newest file before which the replica lacks nothing: its position must include, and be at or
   past, every domain seen before that file. If there is no such file, the required files were purged.
3. Nothing is skipped in a domain whose position is exactly the last GTID before that file.
4. With START SLAVE UNTIL (@slave_until_gtid), a domain is finished if its end lies before that file, or lies in the log
   while the replica's own position does not.
5. MariaDB applies rules 1 and 2 to the GTID_LISTs of its own files. So it ignores a domain that was deleted from its
   state or has been idle since before its first binlog. The log remembers such domains. A replica that omits one, and
   is past the point where it ended (metadata key ``untold``), is assumed to have all of it. Otherwise the replica would
   get the old transactions again, or be refused because files that it does not need were purged.
6. Transactions that a new source had already purged when the cluster switched to it are in no file. A replica that is
   not past them gets the error for purged files.
"""

from collections.abc import Collection, Iterable

from kingbus_node.binlog.constants import FIRST_POSITION, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.artificial import ArtificialEvents
from kingbus_node.serve.dump.mariadb_filter import MariadbFilter, Position, missing_gtid_error
from kingbus_node.serve.dump.refusals import duplicate_domain, malformed_gtid_position, state_not_found
from kingbus_node.serve.dump.start import MaybeLateError, Start
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import PurgedError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import accepted_purged


def start_by_gtid_position(
    reader: LogReader, info: ConnectionInfo, artificial: ArtificialEvents, connect_state: str, *, annotate: bool
) -> Start:
    """Return where a MariaDB GTID dump starts, and its filter. Raises `MySQLError` or `MaybeLateError`."""
    start = parse_position(connect_state)
    until_text = info.text_variable("slave_until_gtid")
    until = None if until_text is None else parse_position(until_text)
    forgotten = assume_forgotten_domains(reader, start)
    check_start(
        start,
        until,
        MariadbState.expect(reader.state().executed),
        forgotten,
        ignore_duplicates=bool(info.int_variable("slave_gtid_ignore_duplicates")),
    )
    file = start_file(reader, start)
    drop_reached_domains(start, until, MariadbState.expect(reader.executed_at_file_start(file.id)))
    filter_ = MariadbFilter(
        artificial,
        annotate=annotate,
        start=start,
        until=until,
        stop_before=bool(info.int_variable("slave_gtid_until_before_gtids")),
        strict=bool(info.int_variable("slave_gtid_strict_mode")),
        capability=info.int_variable("mariadb_slave_capability") or 0,
        executed=lambda: MariadbState.expect(reader.state().executed),
    )
    return Start(file, FIRST_POSITION, filter_)


def start_file(reader: LogReader, start: Position) -> FileInfo:
    """Return the file in which a dump from `start` begins (rules 2 and 6). Raises `MySQLError`."""
    file = reader.newest_file_where(lambda before: has_all_before(start, MariadbState.expect(before)))
    gaps = accepted_purged(Flavor.MARIADB, reader.metadata()).values()
    if file is None or not all(_is_past(start, MariadbState.expect(gap).position().values()) for gap in gaps):  # rule 6
        raise state_not_found()
    return file


def parse_position(text: str) -> Position:
    """Parse a GTID position: comma-separated GTIDs, one per domain."""
    position = Position()
    for item in text.split(",") if text.strip() else ():
        try:
            gtid = MariadbGtid.parse(item)
        except BinlogError:
            raise malformed_gtid_position() from None
        other = position.gtids.setdefault(gtid.domain, gtid)
        if other is not gtid:
            raise duplicate_domain(gtid, other)
    return position


def assume_forgotten_domains(reader: LogReader, start: Position) -> set[MariadbGtid]:
    """Add to `start` the domains that the source has forgotten and the replica must already have (rule 5).

    Return the last GTID of every forgotten domain.
    """
    known = reader.metadata().forgotten_domains.items()
    forgotten = {int(domain): (MariadbGtid.parse(last), position, file) for domain, (last, position, file, _) in known}
    for domain, (gtid, position, file) in forgotten.items():
        if domain not in start.gtids:
            point = MariadbState.parse(position) if position else MariadbState.expect(_executed_before(reader, file))
            passed = [g for g in point.position().values() if g.domain not in forgotten]
            # A replica exactly at that point may have missed the domain's last transaction: resend, do not skip.
            if _is_past(start, passed) and any(start.gtids.get(g.domain) != g for g in passed):
                start.gtids[domain] = gtid
    return {gtid for gtid, _, _ in forgotten.values()}


def _executed_before(reader: LogReader, file_id: int) -> ExecutedSet | None:
    try:
        return reader.executed_at_file_start(file_id)
    except PurgedError:
        return reader.purged()


def _is_past(start: Position, point: Iterable[MariadbGtid]) -> bool:
    """Return whether `start` has reached all of `point`. Sequence numbers rise per domain, across servers."""
    ends = ((start.gtids.get(last.domain), last) for last in point)
    return all(replica is not None and replica.sequence >= last.sequence for replica, last in ends)


def check_start(
    start: Position,
    until: Position | None,
    executed: MariadbState,
    forgotten: Collection[MariadbGtid] = (),
    *,
    ignore_duplicates: bool,
) -> None:
    """Raise `MaybeLateError` if the log lacks a GTID of `start` (rules 1 and 4). Mark unknown domains in `start`.

    `forgotten` is the result of `assume_forgotten_domains`.
    """
    for gtid in list(start.gtids.values()):
        error = missing_gtid_error(gtid, executed)
        if error is None:
            continue
        newest = executed.newest(gtid.domain)
        if newest is None or newest in forgotten:
            start.unknown_domains.add(gtid.domain)
        elif newest.sequence < gtid.sequence and ignore_duplicates:
            continue
        elif not _ends_before(gtid, until, executed):
            raise MaybeLateError(error)  # even past that sequence number: another server may have written since


def _ends_before(gtid: MariadbGtid, until: Position | None, executed: MariadbState) -> bool:
    """Return whether the log has all that `until` needs in `gtid`'s domain. If so, remove the domain from `until`."""
    if until is None:
        return False
    end = until.gtids.get(gtid.domain)
    if end is not None and not executed.has(end):
        return False
    until.gtids.pop(gtid.domain, None)
    return True


def has_all_before(start: Position, before: MariadbState) -> bool:
    """Return whether a replica at `start` has everything that was executed `before` a file (rule 2)."""
    for gtid in before:
        replica = start.gtids.get(gtid.domain)
        if replica is None:
            return False
        if replica.server == gtid.server and (
            replica.sequence < gtid.sequence
            or (replica.sequence == gtid.sequence and gtid != before.newest(gtid.domain))
        ):
            return False
    return True


def drop_reached_domains(start: Position, until: Position | None, before: MariadbState) -> None:
    """Remove from `start` and `until` the domains whose position lies before the dump's first file (rules 3 and 4)."""
    for gtid in before:
        if start.gtids.get(gtid.domain) == gtid:
            del start.gtids[gtid.domain]
        end = None if until is None else until.gtids.get(gtid.domain)
        if until is not None and end is not None and end.server == gtid.server and end.sequence <= gtid.sequence:
            del until.gtids[gtid.domain]
