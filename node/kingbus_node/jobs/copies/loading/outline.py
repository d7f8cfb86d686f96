"""The outline of a dump: its statements by the object that each belongs to, with only the byte ranges of the rows.

Stored, it is the line ``kingbus-outline 1``, and then one `OutlineEntry` on each line, as a JSON array.
"""

import json
import re
from collections import deque
from collections.abc import Iterable, Iterator
from compression import zstd
from typing import Final, NamedTuple, Self

from pymysql.charset import charset_by_name

from kingbus_node.archive.backups import PART_BYTES
from kingbus_node.binlog.changed_tables import ChangeParser, Statement
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS
from kingbus_node.dbserver.fingerprints.model import Kind
from kingbus_node.jobs.copies.loading.pieces import CODE_COMMENT, DumpPiece, PieceKind, read_pieces
from kingbus_node.util.sql_syntax import ANSI_QUOTES, NO_BACKSLASH_ESCAPES

SESSION: Final = "session"
"""The `OutlineEntry.kind` of a statement that every load needs."""
_UNSELECTABLE: Final = "other"  # a view or a routine
_VERSION: Final = b"kingbus-outline 1\n"
_HEADER: Final = 256  # bytes, within which a comment names the dump's tool. The load goes by that
_UTF8MB4: Final = 45
_SQL_MODES: Final = {b"ANSI_QUOTES": ANSI_QUOTES, b"NO_BACKSLASH_ESCAPES": NO_BACKSLASH_ESCAPES}
_SETS_MODE: Final = re.compile(rb"(?i:sql_mode) *= *(?:'([^']*)')?")
_SETS_CHARSET: Final = re.compile(rb"(?:character_set_client *=|NAMES) *'?(\w*)")
_CREATE: Final = re.compile(rb"%bCREATE\b" % CODE_COMMENT)
_PROGRAM: Final = re.compile(rb"DELIMITER (\S+)\n(.*)\1\nDELIMITER ;\n", re.DOTALL)
_CHANGES_TABLE: Final = re.compile(
    rb"\s*(?:INSERT|REPLACE|UPDATE|DELETE|LOAD|TRUNCATE|RENAME|USE|(?:CREATE|ALTER) TABLE)\b"
    rb"(?! (?:IF NOT EXISTS |INTO )?(?:`?mysql`?\.|`kingbus_stale_view`))",
    re.IGNORECASE,
)
_ROWS: Final = (PieceKind.ROWS, PieceKind.OTHER_ROWS)


class OutlineEntry(NamedTuple):
    """A statement, or some rows. The order of the fields is stored."""

    kind: str  # the `Kind` of its object, `SESSION`, or "other"
    database: str = ""
    table: str = ""
    name: str = ""  # of a trigger
    sql: str = ""  # with a character for each byte; '' for rows
    start: int = 0  # the byte range of rows in the dump
    end: int = 0
    collation: int = _UTF8MB4
    sql_mode: int = 0  # only the bits that decide how to read it

    @property
    def definition(self) -> Statement | None:
        """Its statement, if that creates an object within a database."""
        text = self.sql.encode("latin-1")
        program = _PROGRAM.fullmatch(text)  # a stored program stands between two DELIMITER lines
        text = program[2] if program else text.rstrip().removesuffix(b";")
        if self.kind == Kind.DATABASE or not _CREATE.match(text):
            return None
        return Statement(text, self.database, self.collation, self.sql_mode)


class DumpOutline:
    """An outline in memory, compressed. `unread_at`: the offset of the first statement that it lacks because that
    may belong to any table; None if it is whole.
    """

    def __init__(self) -> None:
        self.unread_at: int | None = None
        self._blocks: list[bytes] = []
        self._buffer = bytearray(_VERSION)
        self._offset = 0
        self._rows: OutlineEntry | None = None  # while further rows may extend it
        self._collation = _UTF8MB4
        self._sql_mode = 0
        self._tables: set[tuple[str, str]] = set()

    @classmethod
    def decode(cls, chunks: Iterable[bytes]) -> Self | None:
        """Take the chunks of a stored outline. Return None if there are none, or they are in a later format."""
        outline = cls()
        outline._blocks = [zstd.compress(chunk, 1) for chunk in chunks]
        outline._buffer = bytearray()
        return outline if next(outline.encode(), b"").startswith(_VERSION) else None

    def encode(self) -> Iterator[bytes]:
        """Yield the stored form, in chunks of up to `PART_BYTES`."""
        yield from map(zstd.decompress, self._blocks)
        if self._buffer:
            yield bytes(self._buffer)

    def entries(self) -> Iterator[OutlineEntry]:
        rest = b""
        for chunk in self.encode():
            *lines, rest = (rest + chunk).split(b"\n")
            # The first line has the format's version, and is no entry.
            yield from (OutlineEntry(*json.loads(line)) for line in lines if line.startswith(b"["))

    def collect(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the chunks of a dump unchanged, and build its outline."""
        passed: deque[bytes] = deque()

        def passing() -> Iterator[bytes]:
            for chunk in chunks:
                passed.append(chunk)
                yield chunk

        for piece in read_pieces(passing()):
            if self.unread_at is None:
                try:
                    self._add(piece)
                except NotUnderstoodError, RecursionError:
                    # The outline ends here, but the dump's chunks are still passed on.
                    self.unread_at = self._offset
            self._offset += len(piece.text)
            while passed:
                yield passed.popleft()
        self._end_rows()
        yield from passed

    def _add(self, piece: DumpPiece) -> None:
        """Add the dump's next piece. Raises NotUnderstoodError if it may belong to any table."""
        kind, text, database, table = piece
        # The dump could not be split from here on, or it names a table before any USE.
        if kind is PieceKind.UNREAD or (table and not database):
            raise NotUnderstoodError
        if kind is PieceKind.SETTING:
            self._note_setting(text)
        is_header = kind is PieceKind.COMMENT and self._offset < _HEADER
        if is_header or kind in (PieceKind.SETTING, PieceKind.DELIMITER):
            self._write(OutlineEntry(SESSION, sql=text.decode("latin-1")))
        elif kind is PieceKind.COMMENT or database in SYSTEM_SCHEMAS:
            return
        elif kind in _ROWS:
            self._add_rows(piece)
        elif entry := self._describe(piece):
            self._write(entry)

    def _add_rows(self, piece: DumpPiece) -> None:
        """Begin a byte range of rows, or extend the last one if these rows follow it directly in the same table."""
        start = self._offset
        rows = self._rows
        if rows and (rows.database, rows.table, rows.end) == (piece.database, piece.table, start):
            start = rows.start
        else:
            self._end_rows()
        end = self._offset + len(piece.text)
        self._rows = OutlineEntry(Kind.TABLE, piece.database, piece.table, start=start, end=end)

    def _describe(self, piece: DumpPiece) -> OutlineEntry | None:
        """Return the entry for a statement; None if no table needs it, and it defines nothing."""
        kind, text, database, table = piece
        entry = OutlineEntry(
            Kind.TABLE, database, table, sql=text.decode("latin-1"), collation=self._collation, sql_mode=self._sql_mode
        )
        if table:  # the statement drops, creates, locks or analyzes this table
            self._tables.add((database, table))
            return entry
        if kind in (PieceKind.USE, PieceKind.DATABASE):
            return entry._replace(kind=Kind.DATABASE)
        # The statement changes a table, but not in a form that the dump tools write, so that table is unknown.
        if _CHANGES_TABLE.match(text):
            raise NotUnderstoodError
        if not database or (statement := entry.definition) is None:
            return None
        # A trigger is loaded with its table. The word alone may also be in a routine, so the statement is parsed.
        if kind is PieceKind.PROGRAM and b"TRIGGER" in text.upper():
            parser = ChangeParser(statement.text, statement)
            changes = parser.changes()
            if parser.kind == "TRIGGER" and changes:
                table = changes[0].table.table or ""
                # With lower_case_table_names, the statement has the name as it was typed.
                table = table if (database, table) in self._tables else table.lower()
                return entry._replace(kind=Kind.TRIGGER, table=table, name=parser.subject.table or "")
        return entry._replace(kind=_UNSELECTABLE)

    def _note_setting(self, text: bytes) -> None:
        """Follow the changes of sql_mode and of the character set, which decide how later statements are read."""
        if modes := _SETS_MODE.findall(text):
            self._sql_mode = sum(bit for name, bit in _SQL_MODES.items() if name in modes[-1])
        if found := _SETS_CHARSET.search(text):
            self._collation = getattr(charset_by_name(found[1].decode()), "id", _UTF8MB4)  # None if it is unknown

    def _end_rows(self) -> None:
        if rows := self._rows:
            self._rows = None
            self._write(rows)

    def _write(self, entry: OutlineEntry) -> None:
        self._end_rows()
        self._buffer += b"%b\n" % json.dumps(entry).encode()
        while len(self._buffer) >= PART_BYTES:
            self._blocks.append(zstd.compress(self._buffer[:PART_BYTES], 1))
            del self._buffer[:PART_BYTES]
