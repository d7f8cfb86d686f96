"""Copies a server's errant transactions from its binlog, through the replication protocol, and saves them to a file.

The GTIDs at the start of each binlog file tell which files to read. After a crash, the transactions are at the end of
a large file. The cluster keeps the source's positions, so it knows where the last transaction before them is.
"""

import contextlib
import hashlib
import re
import tempfile
from collections.abc import Generator, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Final

import numpy as np

from kingbus_node.binlog.constants import BINLOG_MAGIC, FIRST_POSITION, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.executed import ExecutedSet, executed_set, parse_single_gtid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import (
    CONTINUATION,
    OFFSET_MASK,
    PACKET_HEADER,
    Events,
    Offsets,
    join_ranges,
    packet_lengths,
)
from kingbus_node.binlog.transactions import Boundaries, TransactionTracker
from kingbus_node.dbserver.client.connection import QUERY_TIMEOUT
from kingbus_node.dbserver.client.short_dump import short_dump
from kingbus_node.dbserver.comparison.rewinding import Locate, LogHistory, is_same
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import DumpError, QueryError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_heads
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.rewind.transactions import read_transactions
from kingbus_node.store.durable import fsync_directory
from kingbus_node.util.files import whole_file

_CHUNK: Final = 1 << 20
_OFFSET_LIMIT: Final = 1 << 32  # a request for a binlog has four bytes for its offset


@dataclass(frozen=True, slots=True)
class Errant:
    """The errant transactions that a server's binlog has. `problem` is why they cannot be undone, whatever they are."""

    spool: IO[bytes]  # their events, as in a binlog file after its magic number
    transactions: list[Transaction]
    problem: CannotUndoError | None
    are_last: bool  # no other transaction follows one of them that changed data

    def save(self, directory: Path, server: object) -> Path:
        """Write a private binlog file, and return its path. Raises OSError.

        The name has a digest of the contents, so a later run that finds something else replaces nothing.
        """
        digest = hashlib.sha256()
        for chunk in _chunks(self.spool):
            digest.update(chunk)
        name = re.sub(r"[^\w.]+", "-", f"errant-{server}-{digest.hexdigest()[:12]}.binlog", flags=re.ASCII)
        with whole_file(directory / name) as file:
            file.write(BINLOG_MAGIC)
            file.writelines(_chunks(self.spool))
        fsync_directory(directory)
        return (directory / name).absolute()


@contextlib.contextmanager
def read_errant(session: DbaSession, status: PolledServer, log: LogHistory, locate: Locate) -> Iterator[Errant]:
    """Yield the errant transactions of the server that `status` describes. Raises ServerError and OSError."""
    with tempfile.TemporaryFile() as spool:
        reader = _Reader(session, status, log, spool)
        problem = None
        try:
            reader.read(locate)
        except CannotUndoError as error:
            # A rewind refuses with this problem, but a rebuild still saves the transactions that were copied.
            problem = error
        try:
            transactions = read_transactions(_chunks(spool))
        except BinlogError as error:  # a copied event is damaged
            transactions = []
            problem = _unreadable(session, error)
        are_last = not any(transaction.may_change_data for transaction in transactions[: reader.followed])
        yield Errant(spool, transactions, problem, are_last)


def _chunks(spool: IO[bytes]) -> Iterator[bytes]:
    spool.seek(0)
    return iter(partial(spool.read, _CHUNK), b"")


def _unreadable(session: DbaSession, error: Exception) -> CannotUndoError:
    return CannotUndoError(f"the binlog of {session.address} cannot be read: {error}", Obstacle.NOT_IN_BINLOG)


@dataclass(frozen=True, slots=True)
class _File:
    """One of the server's binlog files."""

    name: str
    size: int
    before: ExecutedSet  # the server's GTIDs at its start
    after: ExecutedSet  # and at its end


@dataclass(frozen=True, slots=True)
class _Block:
    """Whole events of one binlog file, valid until the next block."""

    buffer: memoryview
    packets: Offsets
    events: Events

    def join(self, first: int, last: int) -> bytes:
        """Return the events `first` to `last` without the framing of their packets."""
        # A large event spans several packets, so it ends where the next event begins, or else with the block.
        end = int(self.events.packet[last + 1]) if last + 1 < len(self.events) else len(self.packets)
        packets = self.packets[int(self.events.packet[first]) : end]
        payloads = (packets & np.uint32(OFFSET_MASK)).astype(np.int64) + PACKET_HEADER
        has_status = packets < CONTINUATION  # only an event's first packet begins with a status byte
        return join_ranges(self.buffer, payloads + has_status, payloads + packet_lengths(self.buffer, packets))


class _Reader:
    """Writes the whole errant transactions to `spool`, each file's after its FORMAT_DESCRIPTION."""

    def __init__(self, session: DbaSession, status: PolledServer, log: LogHistory, spool: IO[bytes]) -> None:
        self._session = session
        self._status = status
        self._log = log
        self._spool = spool
        self._wanted = log.errant(status.gtids.executed)
        self._found = executed_set(session.dialect.flavor)
        self._whole = 0  # the length of the spool without an open transaction
        self._copied = 0  # transactions
        self.followed = 0  # how many of those, from the first, precede a transaction that was not copied
        self._last: ExecutedSet | None = None  # the GTID of the last whole transaction in the current file

    def read(self, locate: Locate) -> None:
        """Copy the errant transactions. If some cannot be read, copy as many as can, and raise CannotUndoError."""
        try:
            files = self._files()
            if not self._read_from_hint(files, locate):
                self._read_files(files, FIRST_POSITION)
        except (BinlogError, DumpError, QueryError) as error:
            raise _unreadable(self._session, error) from error
        # Errant GTIDs before the oldest file belong to transactions that are in no file.
        if not self._has_all() or self._log.errant(files[0].before):
            raise CannotUndoError(
                f"the binlog of {self._session.address} lacks some of its errant transactions: they were purged, or "
                "never logged",
                Obstacle.NOT_IN_BINLOG,
            )

    @property
    def _is_followed(self) -> bool:
        """Whether a transaction that is not errant has been seen after all those that were copied so far."""
        return 0 < self._copied == self.followed

    def _is_wanted(self, gtid: ExecutedSet) -> bool:
        """Return whether a transaction is errant. A replica goes on applying others, which `log` may not have yet."""
        return bool(self._log.errant(gtid)) and self._status.gtids.executed.covers(gtid)

    def _has_all(self) -> bool:
        """Return whether every errant transaction has been copied."""
        return is_same(self._log.errant(self._found), self._wanted)

    def _files(self) -> list[_File]:
        """Return the binlog files from the one in which the errant transactions begin."""
        files: list[_File] = []
        after = self._status.gtids.executed
        for head in read_binlog_heads(self._session):  # newest first
            files.insert(0, _File(head.name, head.size, head.before, after))
            if not self._log.errant(head.before):  # no earlier file has an errant transaction
                break
            after = head.before
        return files

    def _read_from_hint(self, files: list[_File], locate: Locate) -> bool:
        """Try the shortcut of reading from the server's last own transaction that the cluster has, at the offset that
        the cluster knows for it. Return whether that found all errant transactions.
        """
        gtid = self._log.last_own(self._status.gtids, self._status.identity)
        # The cluster has none of the server's own transactions, or errant ones could precede the last of them.
        if not gtid:
            return False
        _, is_in = parse_single_gtid(self._session.dialect.flavor, gtid)
        first = files[0]
        if is_in(first.before) or not is_in(first.after):  # it is in another file
            return False
        found = locate(gtid)
        if found is None:  # the cluster cannot tell where it has that transaction
            return False
        _, offset = found
        # The offset saves nothing, or cannot be one of this file, or cannot be requested.
        if not FIRST_POSITION < offset < min(first.size, _OFFSET_LIMIT):
            return False
        # The offset is wrong for this file if the cluster got that transaction from another server.
        with contextlib.suppress(BinlogError, DumpError):
            self._read_files(files, offset, gtid)
            if self._has_all():
                return True
        # Forget what was copied, so that the caller can start again at the beginning of the file.
        self._found = executed_set(self._session.dialect.flavor)
        self._whole = 0
        self._copied = 0
        self.followed = 0
        self._drop_open_transaction()
        return False

    def _read_files(self, files: list[_File], position: int, expected: str = "") -> None:
        """Read `files`, the first from `position`. If that is a hint, `expected` is the GTID that must be there."""
        for file in files:
            # A file without errant transactions is read only to learn whether another transaction follows them.
            if not self._is_followed or not is_same(self._log.errant(file.after), self._log.errant(file.before)):
                try:
                    self._read_file(file, position, expected)
                except DumpError:
                    # The server has ended the dump with an error. That is harmless only at the torn end of an older
                    # file.
                    if file is files[-1] or not self._has_reached_end(file):
                        raise
                finally:
                    self._drop_open_transaction()
            position = FIRST_POSITION
            expected = ""

    def _has_reached_end(self, file: _File) -> bool:
        """Return whether all that follows in a file is the torn tail that MariaDB leaves after a crash."""
        if self._session.dialect.truncates_crashed_binlog:  # MySQL's crash recovery removes such a tail
            return False
        if self._last is None:  # no whole transaction was read, so the file must have none
            return is_same(file.after, file.before)
        # The last whole transaction that was read must be the file's newest in its replication domain.
        after = MariadbState.expect(file.after)
        return all(
            other.sequence <= last.sequence
            for last in MariadbState.expect(self._last)
            for other in after
            if other.domain == last.domain
        )

    def _drop_open_transaction(self) -> None:
        """Cut the spool back to the end of its last whole transaction."""
        self._spool.truncate(self._whole)
        self._spool.seek(self._whole)

    def _read_file(self, file: _File, position: int, expected: str) -> None:
        """Copy a file's errant transactions from `position` on. Raises BinlogError unless `expected` begins there."""
        tracker = TransactionTracker(self._session.dialect.flavor)
        is_errant = False
        done = position
        self._last = None
        with closing(self._blocks(file.name, position)) as blocks:
            for block in blocks:
                bounds = tracker.feed(block.buffer, block.events)
                # A file's first block begins with the event that tells how to decode the others.
                if block.events.type[0] == EventType.FORMAT_DESCRIPTION:
                    self._spool.write(block.join(0, 0))
                # After a jump to a hinted offset, check the GTID of the first transaction that begins there.
                if expected and len(bounds.groups):
                    row = int(bounds.groups.index[0])
                    if gtid_text(block.join(row, row), bool(bounds.checksummed[row])) != expected:
                        raise BinlogError(f"expected {expected} at {position}")
                    expected = ""
                is_errant = self._copy(block, bounds, is_errant=is_errant)
                if self._is_followed and self._has_all():  # nothing later in the binlog can change the result
                    return
                done += int(block.events.size.sum())
                if file.size - position > _CHUNK:  # a short read needs no progress report
                    self._session.observer.progress(f"Read {file.name}", min(done, file.size), file.size)

    def _copy(self, block: _Block, bounds: Boundaries, *, is_errant: bool) -> bool:
        """Copy a block's errant transactions.

        A transaction can span blocks. `is_errant` says whether the one that began before this block is errant, and the
        result says the same of the one that goes on after it.
        """
        count = len(bounds)  # the transactions that end in this block; none in the middle of a large one
        if count:
            self._last = self._gtids(bounds, count - 1)
        # This is a shortcut for a block without any errant transaction.
        if not self._log.errant(bounds.groups.gtids()):
            if count:  # a transaction that is not errant follows all that were copied so far
                self.followed = self._copied
            return False
        for number, (start, end) in enumerate(zip(bounds.starts.tolist(), bounds.ends.tolist(), strict=True)):
            if self._is_wanted(self._gtids(bounds, number)):
                self._spool.write(block.join(max(start, 0), end))
                self._found.apply_delta(bounds.delta(number, number + 1))
                self._whole = self._spool.tell()
                self._copied += 1
            else:
                self.followed = self._copied
        if bounds.open_start is None:  # the block ends between two transactions
            return False
        # The open transaction has begun in this block. For an earlier one, the index is -1.
        if bounds.open_start >= 0:
            is_errant = self._is_wanted(bounds.groups.take(np.array([len(bounds.groups) - 1])).gtids())
        if is_errant:
            self._spool.write(block.join(max(bounds.open_start, 0), len(block.events) - 1))
        return is_errant

    def _gtids(self, bounds: Boundaries, number: int) -> ExecutedSet:
        """Return the GTID of the transaction with this number in a block, as a set."""
        gtids = executed_set(self._session.dialect.flavor)
        gtids.apply_delta(bounds.delta(number, number + 1))
        return gtids

    def _blocks(self, name: str, position: int) -> Generator[_Block]:
        """Yield the events of one file: its FORMAT_DESCRIPTION, and then those from `position`."""
        session = self._session
        has_begun = False
        connection = session.login.connect(session.address)
        with short_dump(connection, FilePosition(name, position), timeout=QUERY_TIMEOUT, tick=session.tick) as dump:
            for buffer, packets in dump.blocks():
                events = Events.gather(buffer, packets)
                # The server announces each file with a ROTATE: this one at the start of the first block, and later the
                # next. The events between those two are this file's, and a block may have none of them.
                rotates = events.packet[events.type == EventType.ROTATE].tolist()
                first = 0 if has_begun else rotates.pop(0) + 1
                own = packets[first : rotates[0] if rotates else None]
                has_begun = True
                if len(own):
                    yield _Block(buffer, own, Events.gather(buffer, own))
                if rotates:  # the next file begins here
                    return
