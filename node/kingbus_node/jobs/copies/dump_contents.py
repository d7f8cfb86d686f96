"""The definitions in a dump, and the dump of only some of its tables."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.fingerprints.model import Kind, ObjectName, Scope
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.copies.loading.outline import SESSION, DumpOutline, OutlineEntry


class DumpContents:
    """The objects of a dump outside the system databases."""

    def __init__(self, dump: SqlDump, tick: Callable[[], None]) -> None:
        """Read the dump's stored outline, or else the whole dump, calling `tick` often. Raises OperationError, and what
        the dump's functions raise.
        """
        stored = DumpOutline.decode(dump.outline())
        self._dump, self._outline = dump, stored or DumpOutline()
        if stored is None:
            for _ in self._outline.collect(dump.chunks()):
                tick()
        if (offset := self._outline.unread_at) is not None:
            raise OperationError(
                f"cannot take single tables from {dump.name}, because its statement at byte {offset} is not as the "
                "dump tools write them with --all-databases. Restore all of it, or use another backup",
                Reason.BACKUP,
            )

    def definitions(self) -> Iterator[Statement]:
        """Yield the statements that create tables, sequences, views and stored programs, in the dump's order."""
        return filter(None, (entry.definition for entry in self._outline.entries()))

    def only(self, scope: Scope) -> SqlDump:
        """Return the dump of the databases, tables and triggers in `scope`. It has no other object, and no GTIDs."""
        ranges, size = [], 0
        for entry in self._entries(scope):
            size += len(entry.sql) + entry.end - entry.start
            if entry.end:
                ranges.append(range(entry.start, entry.end))
        return replace(self._dump, size=size, chunks=lambda: self._chunks(scope, ranges))

    def _entries(self, scope: Scope) -> Iterator[OutlineEntry]:
        for entry in self._outline.entries():
            if entry.kind == SESSION or ((name := _object_of(entry)) is not None and scope(name)):
                yield entry

    def _chunks(self, scope: Scope, ranges: Sequence[range]) -> Iterator[bytes]:
        dump = self._dump
        parts = _with_offsets(dump.chunks()) if dump.parts is None else dump.parts(ranges)
        offset, data = 0, b""
        for entry in self._entries(scope):
            if entry.sql:
                yield entry.sql.encode("latin-1")
            at = entry.start
            while at < entry.end:
                if at >= offset + len(data):
                    offset, data = next(parts, (-1, b""))
                    if offset < 0:
                        raise OperationError(f"{dump.name} ends too early. Run the command again", Reason.BACKUP)
                rows = data[at - offset : entry.end - offset]
                at += len(rows)
                yield rows  # even if empty: the load keeps its connections alive between chunks
        for _ in parts:  # a file is checked only at its end
            yield b""


def _object_of(entry: OutlineEntry) -> ObjectName | None:
    if entry.kind == Kind.DATABASE:
        return ObjectName(Kind.DATABASE, entry.database)
    if entry.kind == Kind.TRIGGER:
        return ObjectName(Kind.TRIGGER, entry.database, entry.name, entry.table)
    return ObjectName.of_table(entry.database, entry.table) if entry.kind == Kind.TABLE else None


def _with_offsets(chunks: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    offset = 0
    for chunk in chunks:
        yield offset, chunk
        offset += len(chunk)
