"""Splits a dump of Kingbus, mysqldump or mariadb-dump into pieces which, joined, are the dump again.

Rows are nearly all of a dump, and are not parsed: these tools escape each line feed in a value, so an INSERT ends at
the first line that ends in a semicolon. Other statements are read as the server's client reads them.

Reading the rows with the tokenizer of `util.sql_syntax` would take over 100 times as long.
"""

import re
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

MAX_ROWS: Final = 2 << 20
"""The bytes of an INSERT that is sure to be one piece. The tools write 1 MiB, unless a single row is longer."""
_MAX_STATEMENT: Final = 16 << 20
_HEAD: Final = 4096  # bytes that say what a statement is


class PieceKind(Enum):
    COMMENT = auto()
    SETTING = auto()  # changes only the session: SET, BEGIN, COMMIT, UNLOCK TABLES
    USE = auto()
    DATABASE = auto()  # creates, alters or drops one
    DROP_TABLE = auto()
    CREATE_TABLE = auto()  # or a sequence
    LOCK = auto()  # LOCK TABLES, DISABLE KEYS or ENABLE KEYS
    ROWS = auto()  # a whole INSERT that has all of its values
    OTHER_ROWS = auto()  # must run in order, in the dump's own session: a part of a long statement, a long value
    UPKEEP = auto()  # ANALYZE TABLE, or sets a sequence
    PROGRAM = auto()  # from one DELIMITER to the next
    DELIMITER = auto()  # around pieces that need another
    OTHER = auto()
    UNREAD = auto()  # this and all further pieces are cut anywhere, because the dump is not understood from here on


class DumpPiece(NamedTuple):
    kind: PieceKind
    text: bytes
    database: str = ""  # the one that it names, or else the current one
    table: str = ""


NAME: Final = rb'(?:`(?:[^`]|``)+`|"(?:[^"]|"")+"|[\w$\x80-\xff]+)'
CODE_COMMENT: Final = rb"(?:/\*M?!\d+ )?"
"""The start of a comment that the server executes."""

_COMMENTS: Final = re.compile(rb"(?:[ \t\r]*\n|(?:--|#)[^\n]*\n){1,100}|/\*(?!M?!).*?\*/|/\*M?!999999\\-[^\n]*\n", re.S)
INSERT: Final = re.compile(
    rb"(?:(?P<plain>INSERT)|INSERT +IGNORE|REPLACE) +INTO (?P<table>%b) (?:\((?P<columns>%b(?:, ?%b)*)?\) )?VALUES"
    % (NAME, NAME, NAME)
)
_LONG_VALUE: Final = re.compile(rb"SET (?:@piece\d+ = |sql_mode = IF\(@@max_allowed_packet )")  # see `sql_dump.rows`
_DELIMITER: Final = re.compile(rb"DELIMITER (\S+)\n")
_DELIMITER_END: Final = b"DELIMITER ;\n"
_FLOATS_START: Final = b"DELIMITER ;;\nBEGIN;\nUPDATE "
"""Some backups correct the FLOAT values that their dump tool has rounded, in transactions of one table each."""
_FLOATS: Final = re.compile(rb"BEGIN;\nUPDATE (%b)\.(%b) SET .*?;\nCOMMIT;;\n" % (NAME, NAME), re.S)
_BY_KINGBUS: Final = re.compile(rb"-- \w+ dump by Kingbus\n")
_NOT_CODE: Final = rb"`[^`]*`|/\*(?!M?!).*?\*/|(?:--(?=\s)|#)[^\n]*\n"
_OUTSIDE: Final = rb"(?P<end>;[ \t\r]*\n)|(?P<unread>[;'\"`\\]|/\*(?!M?!))"
_TOKEN: Final = re.compile(
    rb"""'[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"|%b|%b""" % (_NOT_CODE, _OUTSIDE), re.S
)
_TOKEN_WITHOUT_ESCAPES: Final = re.compile(rb"""'[^']*'|"[^"]*"|%b|%b""" % (_NOT_CODE, _OUTSIDE), re.S)
_FORMS: Final = tuple(
    (kind, re.compile(CODE_COMMENT + form.replace(b"<name>", b"(?P<name>%b)" % NAME), re.S))
    for kind, form in (
        (PieceKind.SETTING, rb"SET (?!PASSWORD|DEFAULT|ROLE|STATEMENT)(?!.*(?i:GLOBAL|PERSIST))"),
        (PieceKind.SETTING, rb"(?i:BEGIN|COMMIT|UNLOCK TABLES|SET autocommit=\d);"),
        (PieceKind.USE, rb"USE <name>;"),
        (
            PieceKind.DATABASE,
            rb"(?:CREATE|ALTER|DROP) DATABASE (?:/\*!\d+ IF NOT EXISTS\*/ |IF (?:NOT )?EXISTS )?<name>",
        ),
        (PieceKind.DROP_TABLE, rb"DROP (?:TABLE|SEQUENCE) IF EXISTS <name>;"),
        (PieceKind.CREATE_TABLE, rb"(?<! )CREATE (?:TABLE (?:IF NOT EXISTS )?(?=%b \(\n)|SEQUENCE )<name>" % NAME),
        (PieceKind.LOCK, rb"LOCK TABLES <name> WRITE;"),
        (PieceKind.LOCK, rb"ALTER TABLE <name> (?:DIS|EN)ABLE KEYS(?: \*/)?;"),
        (PieceKind.UPKEEP, rb"(?:ANALYZE TABLE |(?:SELECT|DO) SETVAL\()<name>[ ,;]"),
    )
)


def read_pieces(chunks: Iterable[bytes]) -> Iterator[DumpPiece]:
    """Split a dump, in bounded memory. Raises what `chunks` raises."""
    return _PieceReader(chunks).pieces()


def unquote(name: bytes) -> str:
    """Return the text of a `NAME`. Surrogate escapes stand for bytes that are not UTF-8."""
    if (mark := name[:1]) in b'`"':
        name = name[1:-1].replace(mark * 2, mark)
    return name.decode(errors="surrogateescape")


class _PieceReader:
    """Cuts pieces off the front of a buffer, `_data` from the offset `_at` on, and refills that from the chunks.

    The methods that return a piece return None if the buffer does not hold all of it yet.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._data = b""
        self._at = 0
        self._database = ""  # of the last USE
        self._table = ""  # the last one that a statement has named
        self._is_by_kingbus = False
        self._is_in_floats = False  # among the statements that correct FLOAT values
        self._has_long_values = False  # the next INSERT takes values from user variables

    def pieces(self) -> Iterator[DumpPiece]:
        while len(self._data) < _HEAD and self._read_more():
            pass
        self._is_by_kingbus = _BY_KINGBUS.match(self._data) is not None
        while self._at < len(self._data) or self._read_more():
            rows = INSERT.match(self._data, self._at) or _LONG_VALUE.match(self._data, self._at)
            piece = self._read_rows(rows) if rows else self._read_other()
            if piece:
                yield piece
            # The rows are longer than a piece may be. Any other incomplete statement needs more of the dump.
            elif rows and self._left() > MAX_ROWS and not self._has_carriage_returns():
                yield from self._long_rows()
            elif self._left() > _MAX_STATEMENT or not self._read_more():
                yield DumpPiece(PieceKind.UNREAD, self._data[self._at :])
                yield from (DumpPiece(PieceKind.UNREAD, chunk) for chunk in self._chunks)
                return

    def _left(self) -> int:
        return len(self._data) - self._at

    def _read_more(self) -> bool:
        """Append the next chunk to the buffer. Return False at the dump's end."""
        if chunk := next(filter(None, self._chunks), b""):
            self._data = self._data[self._at :] + chunk
            self._at = 0
        return bool(chunk)

    def _take(self, kind: PieceKind, end: int, table: str = "", database: str = "") -> DumpPiece:
        """Cut off the buffer's front up to the offset `end`, and return it as a piece."""
        text = self._data[self._at : end]
        self._at = end
        return DumpPiece(kind, text, database or self._database, table)

    def _has_carriage_returns(self) -> bool:
        """Return whether the buffer's first line ends as on Windows."""
        end = self._data.find(b"\n", self._at)
        return end > 0 and self._data[end - 1 : end] == b"\r"

    def _find_line_end(self, limit: int) -> int:
        """Return the offset after the next line that ends in a semicolon, or 0."""
        end = self._data.find(b"\n", self._at, limit)  # many times faster than a search for two bytes
        if end >= 0:
            end = self._data.find(b";\n", max(self._at, end - 1), limit)
        return 0 if end < 0 else end + 2

    def _read_rows(self, start: re.Match[bytes]) -> DumpPiece | None:
        """Read an INSERT, or a SET with a part of a long value. `start` has matched its first words."""
        if start.re is _LONG_VALUE:
            self._has_long_values = True
        else:
            self._table = unquote(start["table"])
        end = self._find_line_end(self._at + MAX_ROWS)
        # With Windows line endings, the search for a line that ends in a semicolon would miss the end.
        if not end or self._has_carriage_returns():
            return None
        if start.re is _LONG_VALUE:
            # Kingbus builds a long value in user variables, and sets them to NULL after the INSERT that uses them.
            self._has_long_values = not self._data.endswith(b" = NULL;\n", self._at, end)
            return self._take(PieceKind.OTHER_ROWS, end, self._table)
        # In a file that was edited, the line may end within a value. Then no further INSERT follows it.
        if not self._data.startswith(start[0], end) and _count_quotes(self._data[start.end() : end]) % 2:
            return self._read_statement()
        is_plain = start["plain"] and not self._has_long_values
        return self._take(PieceKind.ROWS if is_plain else PieceKind.OTHER_ROWS, end, self._table)

    def _long_rows(self) -> Iterator[DumpPiece]:
        """Yield an INSERT that is too long for one piece, in parts as they arrive."""
        while not (end := self._find_line_end(len(self._data))):
            yield self._take(PieceKind.OTHER_ROWS, len(self._data) - 1, self._table)  # the last may be the semicolon
            if not self._read_more():
                return
        yield self._take(PieceKind.OTHER_ROWS, end, self._table)

    def _read_other(self) -> DumpPiece | None:
        data = self._data
        at = self._at
        if self._is_in_floats:
            return self._read_floats()
        if comments := _COMMENTS.match(data, at):
            return self._take(PieceKind.COMMENT, comments.end())
        if data[at : at + len(b"DELIMITER")].upper() != b"DELIMITER":
            return self._read_statement()
        # The line is incomplete so far, or is not spelt as the dump tools do.
        if (start := _DELIMITER.match(data, at)) is None:
            return None
        if data.startswith(_FLOATS_START, at):
            self._is_in_floats = True
            return self._take(PieceKind.DELIMITER, start.end())
        return self._read_program(start)

    def _read_floats(self) -> DumpPiece | None:
        """Read one table's transaction of FLOAT corrections, or the DELIMITER line that ends them all."""
        if self._data.startswith(_DELIMITER_END, self._at):
            self._is_in_floats = False
            return self._take(PieceKind.DELIMITER, self._at + len(_DELIMITER_END))
        found = _FLOATS.match(self._data, self._at)
        return found and self._take(PieceKind.OTHER_ROWS, found.end(), unquote(found[2]), unquote(found[1]))

    def _read_program(self, start: re.Match[bytes]) -> DumpPiece | None:
        """Read from the DELIMITER line that `start` has matched to the one that ends it."""
        ending = b"%b\n%b" % (start[1], _DELIMITER_END)
        end = self._at
        while (end := self._data.find(ending, end + 1)) >= 0:
            # Kingbus chooses a delimiter that the statement lacks. The other tools' may stand in a string.
            if self._is_by_kingbus or _is_outside_quotes(self._data[start.end() : end] + b"\n"):
                return self._take(PieceKind.PROGRAM, end + len(ending))
        return None

    def _read_statement(self) -> DumpPiece | None:
        """Read any other statement up to its semicolon, and tell its kind by the first of `_FORMS` that it matches."""
        last = next((token for token in _TOKEN.finditer(self._data, self._at) if token.lastgroup), None)
        # The buffer ends within the statement, a quote or a comment, or the statement does not end its line.
        if last is None or last.lastgroup != "end":
            return None
        head = self._data[self._at : min(last.end(), self._at + _HEAD)]
        for kind, form in _FORMS:
            if found := form.match(head):
                name = unquote(found["name"]) if found.lastgroup else ""
                if kind is PieceKind.DATABASE:
                    return self._take(kind, last.end(), database=name)
                if kind is PieceKind.USE:
                    self._database = name
                    return self._take(kind, last.end())
                self._table = name or self._table
                return self._take(kind, last.end(), name)
        return self._take(PieceKind.OTHER, last.end())


def _count_quotes(values: bytes) -> int:
    """Count the single quotes that no backslash escapes."""
    if b"\\" not in values:
        return values.count(b"'")
    values = values.replace(b"\\\\", b"")
    return values.count(b"'") - values.count(b"\\'")


def _is_outside_quotes(code: bytes) -> bool:
    """Return whether a program's text closes its quotes and comments, with or without NO_BACKSLASH_ESCAPES."""
    return any(
        all(token["unread"] in (None, b";", b"\\") for token in pattern.finditer(code))
        for pattern in (_TOKEN, _TOKEN_WITHOUT_ESCAPES)
    )
