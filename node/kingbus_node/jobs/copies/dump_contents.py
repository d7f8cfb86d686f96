"""The definitions in a dump, and the dump of only some of its tables."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import dropwhile
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.fingerprints.model import Kind, ObjectName, Scope
from kingbus_node.jobs.copies.loading.outline import SESSION, DumpOutline, OutlineEntry
from kingbus_node.jobs.copies.loading.pieces import PieceKind, read_pieces
from kingbus_node.jobs.copies.sql_dump import SqlDump

_CHUNK: Final = 1 << 20


class DumpContents:
    """The objects of a dump outside the system databases."""

    def __init__(self, dump: SqlDump, tick: Callable[[], None]) -> None:
        """Read the dump's stored outline, or else the whole dump, calling `tick` often. Raises OperationError, and what
        the dump's functions raise.
        """
        stored = DumpOutline.decode(dump.outline())
        self._dump = dump
        self._outline = stored or DumpOutline()
        self._can_skip = stored is not None and dump.parts is not None
        # Only a backup of Kingbus has a stored outline, and one in a later format counts as none.
        if stored is None:
            for _ in self._outline.collect(dump.chunks()):
                tick()
        # The outline ends at a statement that was not understood, and that may belong to any table.
        if (offset := self._outline.unread_at) is not None:
            raise OperationError(
                f"cannot take single tables from {dump.name}, because its statement at byte {offset} is not in the "
                "format that mysqldump and mariadb-dump write with --all-databases",
                Reason.BACKUP,
                advice="Restore all of it, or use another backup",
            )

    def definitions(self) -> Iterator[Statement]:
        """Yield the statements that create tables, sequences, views and stored programs, in the dump's order."""
        return filter(None, (entry.definition for entry in self._outline.entries()))

    def only(self, scope: Scope) -> SqlDump:
        """Return the dump of the databases, tables and triggers in `scope`. It has no other object, and no GTIDs."""
        return self._assemble(lambda: self._entries(scope))

    def without(self, tables: Collection[ObjectName], scope: Scope | None) -> SqlDump:
        """Return the dump for a server that already has the definitions and rows of some `tables`.

        The result still has their triggers and statistics. `scope` is given if this dump was made by `only`, as for a
        restore of single tables, and is None for a whole dump.
        """

        def is_skipped(entry: OutlineEntry) -> bool:
            # Only an entry for rows has a byte range. A statement's entry has its SQL instead.
            return bool(entry.end) and _object_of(entry) in tables

        def entries() -> Iterator[OutlineEntry]:
            if scope is None:
                found = self._around(skipped[0].start, skipped[-1].stop)
            else:
                found = self._entries(scope)
            return (entry for entry in found if not is_skipped(entry))

        skipped = [range(entry.start, entry.end) for entry in self._outline.entries() if is_skipped(entry)]
        # With a stored outline, only the needed parts of a backup are downloaded. Any other dump is read whole.
        if skipped and self._can_skip:
            dump = self._assemble(entries)
        else:
            dump = replace(self._dump, size=self._dump.size - sum(map(len, skipped)))
        return replace(dump, chunks=lambda: _leave_out(tables, dump.chunks()))

    def _around(self, start: int, end: int) -> Iterator[OutlineEntry]:
        """Yield the whole dump: the entries from the rows at `start` to those up to `end`, and the rest as byte ranges.
        Between its first and last table, a backup has no statement that its outline lacks.
        """
        yield OutlineEntry(SESSION, end=start)
        for entry in dropwhile(lambda entry: entry.start != start, self._outline.entries()):
            yield entry
            if entry.end == end:
                break
        yield OutlineEntry(SESSION, start=end, end=self._dump.size)

    def _assemble(self, entries: Callable[[], Iterable[OutlineEntry]]) -> SqlDump:
        """Return the dump that consists of some entries of the outline. `entries` is called again for each reading."""
        ranges = []
        size = 0
        for entry in entries():
            size += len(entry.sql) + entry.end - entry.start
            if entry.end > entry.start:
                ranges.append(range(entry.start, entry.end))
        # Without `parts`, a dump can only be read from start to end, as a file is.
        read = None if self._dump.parts is None else ranges
        return replace(self._dump, size=size, chunks=lambda: self._chunks(entries(), ranges), ranges=read)

    def _entries(self, scope: Scope) -> Iterator[OutlineEntry]:
        """Yield the entries of the objects in `scope`, and the session's settings between them."""
        for entry in self._outline.entries():
            if entry.kind == SESSION or ((name := _object_of(entry)) is not None and scope(name)):
                yield entry

    def _chunks(self, entries: Iterable[OutlineEntry], ranges: Sequence[range]) -> Iterator[bytes]:
        """Yield each entry's statement from the outline, or its rows from the dump, where they are in `ranges`."""
        dump = self._dump
        parts = _with_offsets(dump.chunks()) if dump.parts is None else dump.parts(ranges)
        offset = 0
        data = b""
        for entry in entries:
            if entry.sql:
                yield entry.sql.encode("latin-1")
            at = entry.start
            while at < entry.end:
                if at >= offset + len(data):  # the rows are in a later chunk
                    offset, data = next(parts, (-1, b""))
                    if offset < 0:
                        raise OperationError(
                            f"{dump.name} ends too early", Reason.BACKUP, advice="Run the command again"
                        )
                rows = data[at - offset : entry.end - offset]
                at += len(rows)
                yield rows  # even if empty: the load keeps its connections alive between chunks
        for _ in parts:  # a file is checked only at its end
            yield b""


def _leave_out(tables: Collection[ObjectName], chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a dump without the statements that create and fill some tables."""
    kept = list[bytes]()
    read = 0
    for kind, text, database, table in read_pieces(chunks):
        # UPKEEP is ANALYZE TABLE or the setting of a sequence, which the tables that are left out need too.
        if kind is PieceKind.UPKEEP or ObjectName.of_table(database, table) not in tables:
            kept.append(text)
        read += len(text)
        if read >= _CHUNK:
            yield b"".join(kept)
            kept = []
            read = 0
    yield b"".join(kept)


def _object_of(entry: OutlineEntry) -> ObjectName | None:
    """Return the database, trigger or table that an entry belongs to, or None for any other entry."""
    if entry.kind == Kind.DATABASE:
        return ObjectName(Kind.DATABASE, entry.database)
    if entry.kind == Kind.TRIGGER:
        return ObjectName(Kind.TRIGGER, entry.database, entry.name, entry.table)
    if entry.kind == Kind.TABLE:
        return ObjectName.of_table(entry.database, entry.table)
    return None


def _with_offsets(chunks: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    offset = 0
    for chunk in chunks:
        yield offset, chunk
        offset += len(chunk)
