"""Read what an ALTER TABLE does to the columns of a table whose rows it keeps. No I/O."""

import re
from dataclasses import dataclass, field, replace
from decimal import Decimal
from enum import Enum, auto
from typing import Final, NamedTuple

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.collations import BINARY, codec_of
from kingbus_node.binlog.table_map import ColumnType
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens
from kingbus_node.jobs.recovery.undo.migrations.types import DataType, charset_of, read_type
from kingbus_node.util.sql_syntax import ANSI_QUOTES, NO_BACKSLASH_ESCAPES, unquote

_KEYS: Final = ("INDEX", "KEY", "UNIQUE", "FULLTEXT", "SPATIAL", "CONSTRAINT", "FOREIGN", "CHECK")
_OPTIONS: Final = (
    "ALGORITHM", "LOCK", "AUTO_INCREMENT", "COMMENT", "ROW_FORMAT", "KEY_BLOCK_SIZE", "STATS_AUTO_RECALC",
    "STATS_PERSISTENT", "STATS_SAMPLE_PAGES", "ENGINE", "COMPRESSION", "ENCRYPTION", "ENCRYPTED", "PAGE_COMPRESSED",
    "PAGE_COMPRESSION_LEVEL", "TABLESPACE", "AVG_ROW_LENGTH", "MAX_ROWS", "MIN_ROWS", "PACK_KEYS", "CHECKSUM",
)  # fmt: skip
_CHARSET: Final = ("CHARACTER", "CHARSET", "COLLATE")
_ENDS: Final = ("", ";", ",", ")")
_WITHOUT_EFFECT: Final = (
    "UNIQUE", "VISIBLE", "INVISIBLE", "GENERATED", "ALWAYS", "VIRTUAL", "STORED", "PERSISTENT", "BINARY",
)  # fmt: skip
# ORACLE, MAXDB, PAD_CHAR_TO_FULL_LENGTH and EMPTY_STRING_IS_NULL give types or values another meaning.
_ODD_MODES: Final = 1 << 9 | 1 << 12 | 1 << 31 | 1 << 32
_NUMBER: Final = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d{1,3})?(?!\w)", re.IGNORECASE | re.ASCII)
_EMPTY_DOCUMENTS: Final = {"JSON_ARRAY": "[]", "JSON_OBJECT": "{}"}


class NoLiteral(Enum):
    """The defaults of a column that are not a constant in its definition."""

    IMPLICIT = auto()  # there is no DEFAULT clause
    COMPUTED = auto()  # an expression, or a constant that cannot be read with certainty


type Default = Decimal | str | bytes | NoLiteral | None


@dataclass(slots=True)
class Declaration:
    """A column's definition in a statement."""

    type: DataType
    default: Default = NoLiteral.IMPLICIT
    is_generated: bool = False
    is_counter: bool = False  # AUTO_INCREMENT
    is_placed: bool = False  # by FIRST or AFTER


class Clause(NamedTuple):
    """A change of one column. Names are in lower case, and all clauses of a statement act at once."""

    old: str  # '' if it is added
    new: str  # '' if it is dropped
    declaration: Declaration | None = None
    is_conditional: bool = False  # by IF EXISTS or IF NOT EXISTS, which MariaDB logs even if they skip the clause

    @property
    def adds(self) -> bool:
        return not self.old

    @property
    def drops(self) -> bool:
        return not self.new


@dataclass(slots=True)
class Alter:
    """The effect of one ALTER TABLE on the columns of its table."""

    clauses: list[Clause] = field(default_factory=list)
    sets_charset: bool = False  # the table's default
    converts_to: str = ""  # the character set that all text columns get
    adds_primary_key: bool = False  # whose columns become NOT NULL

    @property
    def changes_columns(self) -> bool:
        return bool(self.clauses or self.converts_to)


class AlterParser(Tokens):
    """Reads one ALTER TABLE. Its methods raise NotUnderstoodError for anything that they do not know to be safe.

    `token` is the current token: a word in upper case, or '' at the end. `skip` moves past any of the given tokens, in
    any order, and returns whether there was one. `find` moves to the first of them outside parentheses.
    """

    def __init__(self, statement: Statement) -> None:
        super().__init__(statement.text, statement.database, statement.sql_mode, truncated=statement.truncated)
        self._statement = statement
        self._alter = Alter()
        self._escapes = not statement.sql_mode & NO_BACKSLASH_ESCAPES
        self._new_defaults: set[str] = set()

    def read(self) -> Alter:
        """Raises NotUnderstoodError unless the statement is known to keep the table and all its rows."""
        _expect(self.find("IGNORE", "TABLE") == "TABLE")  # IGNORE deletes rows that violate a new key
        self.skip("IF", "EXISTS")
        self.name()
        # MariaDB's WAIT is followed by a number of seconds.
        if self.skip("WAIT"):
            self.advance()
        while self.token not in ("", ";"):
            if not self._read_option():  # options need no commas between them
                self._read_clause()
                _expect(self.token in _ENDS)
            self.skip(",")
        if self._alter.changes_columns:  # a statement that was logged with an error may not have had its whole effect
            _expect(not self._statement.error and not self._statement.sql_mode & _ODD_MODES)
            # If ALTER COLUMN names a column that this statement adds, its declaration may not have its default.
            _expect(self._new_defaults.isdisjoint(clause.new for clause in self._alter.clauses if clause.adds))
        return self._alter

    def _read_option(self) -> bool:
        """Read a table option or a change of the character set. Return False if something else is next."""
        if self.token in _OPTIONS:
            option = self.advance()
            self.skip("=")
            value = unquote(self.advance())
            _expect(option != "ENGINE" or value.upper() == "INNODB")
        elif self.token in (*_CHARSET, "CONVERT"):
            converts = self.skip("CONVERT", "TO")
            charset = self._read_charset()
            self._alter.sets_charset = True
            # That character set turns text columns into binary ones.
            _expect(charset != "binary")
            if converts:
                # The statement does not say what the database's default was.
                _expect(charset != "default")
                self._alter.converts_to = charset
        else:
            # These words change no column. After DEFAULT, the next call reads the character set.
            return self.skip("DEFAULT", "FORCE", "NOWAIT")
        return True

    def _read_charset(self) -> str:
        """Read CHARACTER SET or COLLATE with its name, and return the character set."""
        _expect(self.skip(*_CHARSET))
        self.skip("SET", "=")
        return charset_of(self.identifier_or_string())

    def _read_clause(self) -> None:
        """Read one change up to its comma. Changes of defaults, keys and partitions leave the columns as they are."""
        verb = self.advance()
        if verb == "ALTER":  # a default or a visibility
            self.skip("COLUMN", "IF", "EXISTS")
            self._new_defaults.add(self.identifier().lower())
        elif verb in ("ADD", "DROP", "RENAME") and self.token in _KEYS:
            # ADD CONSTRAINT may introduce a PRIMARY KEY.
            self._alter.adds_primary_key |= self.find(",", "PRIMARY", consume=False) == "PRIMARY"
        elif (verb, self.token) not in (("ADD", "PARTITION"), ("ENABLE", "KEYS"), ("DISABLE", "KEYS")):
            self._read_columns(verb)
            return
        self.find(",", consume=False)

    def _read_columns(self, verb: str) -> None:
        """Read the rest of a clause that adds, drops, modifies, changes or renames columns, after its `verb`."""
        # The word COLUMN is optional after these verbs. Without it, RENAME would rename the table.
        _expect(self.skip("COLUMN") or verb in ("ADD", "DROP", "MODIFY", "CHANGE"))
        clauses = self._alter.clauses
        is_conditional = self.skip("IF", "NOT", "EXISTS")
        is_list = self.skip("(")  # as in ADD (a INT, b INT)
        name = self.identifier().lower()
        if verb == "ADD":
            clauses.append(Clause("", name, self._read_declaration(), is_conditional))
            while is_list and self.advance() == ",":
                clauses.append(Clause("", self.identifier().lower(), self._read_declaration(), is_conditional))
        elif verb == "DROP":
            self.skip("RESTRICT", "CASCADE")
            clauses.append(Clause(name, "", None, is_conditional))
        else:
            # The verb is MODIFY, which keeps the name, or CHANGE or RENAME. Only RENAME has no definition.
            self.skip("TO")
            new = name if verb == "MODIFY" else self.identifier().lower()
            clauses.append(Clause(name, new, None if verb == "RENAME" else self._read_declaration()))

    def _read_declaration(self) -> Declaration:
        """Read a column's definition after its name: its type and its attributes."""
        found = Declaration(read_type(self, escapes=self._escapes))
        # A column allows NULL by default. Whether a TIMESTAMP does depends on explicit_defaults_for_timestamp, so that
        # is not assumed.
        is_nullable = found.type.kind is not ColumnType.TIMESTAMP2
        charset = found.type.charset
        while self.token not in _ENDS:
            if self.token in _CHARSET:
                named = self._read_charset()
                # A type such as NVARCHAR or BLOB implies its character set, and a COLLATE only repeats it.
                charset = charset or named
            elif self.skip("NOT", "PRIMARY", "KEY"):
                self.skip("NULL")
                is_nullable = False
            elif self.skip("NULL"):
                is_nullable = True
            else:
                self._read_attribute(found)
        found.type = replace(found.type, is_nullable=is_nullable, charset=charset)
        return found

    def _read_attribute(self, found: Declaration) -> None:
        """Read one attribute of a column, other than its character set or NULL, and enter it in `found`."""
        match word := self.advance():
            case "DEFAULT":
                found.default = self._read_default()
            case "AUTO_INCREMENT":
                found.is_counter = True
            case "FIRST":
                found.is_placed = True
            case "AS" | "AFTER" | "COMMENT" | "CHECK":
                # Each of these is followed by one token or by parentheses, whose content does not matter.
                found.is_generated |= word == "AS"
                found.is_placed |= word == "AFTER"
                self.skip_one()
            case "ON":
                # ON UPDATE CURRENT_TIMESTAMP has no effect on the existing rows, so its value is only passed over.
                _expect(self.skip("UPDATE"))
                self._read_default()
            case "REFERENCES":
                self.find(*_ENDS, "FIRST", "AFTER", consume=False)
            case _:
                _expect(word in _WITHOUT_EFFECT)
                if word == "UNIQUE":
                    self.skip("KEY")

    def _read_default(self) -> Default:
        """Read the value after DEFAULT. Return a number, a text, bytes, None for NULL, or else `NoLiteral.COMPUTED`."""
        if self.token == "(":
            self.advance()
            inner = self._read_default()
            # Anything more inside the parentheses makes it an expression.
            is_alone = self._text.startswith(")", self.span[0])
            self.find(")")
            return inner if is_alone else NoLiteral.COMPUTED
        if number := _NUMBER.match(self._text, self.span[0]):
            while self.span[0] < number.end():
                self.advance()
            # An exponent makes it a double, which need not have all the digits.
            return Decimal(repr(float(number[0])) if number[2] else number[0])
        is_introduced = self.skip("_UTF8MB4", "_UTF8MB3", "_UTF8", "_BINARY", "N")
        if self.token.startswith("'" if self._statement.sql_mode & ANSI_QUOTES else ("'", '"')):
            return self._read_text()
        # Do not consume the end of the clause, which the caller needs.
        value = NoLiteral.COMPUTED if self.token in _ENDS else self._read_word()
        # After an introducer such as _utf8mb4, only quoted text is understood.
        return NoLiteral.COMPUTED if is_introduced else value

    def _read_text(self) -> Default:
        """Read a quoted default. It counts as computed if the session's character set may have changed it."""
        text = unquote(self.advance(), escapes=self._escapes)
        collation = self._statement.collation
        is_unicode = codec_of(collation) == "utf_8" and collation != BINARY
        # U+FFFD stands for bytes that could not be decoded, and a session in utf8mb3 garbles characters beyond U+FFFF.
        return text if text.isascii() or (is_unicode and max(text) < "\ufffd") else NoLiteral.COMPUTED

    def _read_word(self) -> Default:
        """Read a default that begins with a word: a bit or hex literal, a function call, NULL, TRUE or FALSE."""
        word = self.advance()
        if word in ("B", "X") and self.token.startswith("'"):
            word = f"0{word}{unquote(self.advance()).upper()}"
        if re.fullmatch("0B[01]+|0X[0-9A-F]+", word):
            bits = len(word[2:]) * (1 if word[1] == "B" else 4)
            return int(word, 0).to_bytes((bits + 7) // 8, "big")
        if self.token == "(":
            is_empty = self._text.startswith("()", self.span[0])
            self.skip_one()
            # Of the function calls, only JSON_ARRAY() and JSON_OBJECT() without arguments count as constants.
            return _EMPTY_DOCUMENTS.get(word, NoLiteral.COMPUTED) if is_empty else NoLiteral.COMPUTED
        return {"NULL": None, "TRUE": Decimal(1), "FALSE": Decimal(0)}.get(word, NoLiteral.COMPUTED)


def _expect(condition: bool) -> None:
    if not condition:
        raise NotUnderstoodError
