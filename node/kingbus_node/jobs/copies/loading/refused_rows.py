"""Stores what can be stored of a table whose INSERT or definition the server has refused."""

import contextlib
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from itertools import pairwise
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.create_table import WITHOUT_OWN_ROWS, CreateTable
from kingbus_node.dbserver.dba.sql_dump.session import to_bytes
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.fingerprints.model import ObjectName
from kingbus_node.dbserver.object_errors import is_about_object
from kingbus_node.dbserver.sql_words import group_end, split_list
from kingbus_node.jobs.copies.loading.connections import RunStatement
from kingbus_node.jobs.copies.loading.pieces import NAME, DumpPiece
from kingbus_node.jobs.copies.loading.refusals import Refusals
from kingbus_node.util.sql_syntax import STRING

_HEAD: Final = re.compile(rb"[A-Z ]+? INTO %b (?P<columns>\((?:%b|[, ])*+\) )?VALUES" % (NAME, NAME))
_TOKEN: Final = re.compile(rb"%b|([()])" % STRING.encode(), re.DOTALL)
_HIDDEN_COLUMN: Final = frozenset({("(", "("), (",", "("), ("using", "hash")})
"""The words of an index that is built on a further virtual column."""
_IN_PLACE: Final = b", ALGORITHM = INPLACE"
_OF_EVERY_ROW: Final = (ER.NO_SUCH_TABLE, ER.BAD_FIELD_ERROR, ER.TABLEACCESS_DENIED_ERROR)


def attempt(run: RunStatement, sql: bytes) -> QueryError | None:
    """Run a statement, and return its error if that concerns only its object. Raises any other."""
    try:
        run(sql)
    except QueryError as error:
        if not is_about_object(error.code):
            raise
        return error
    return None


class TableRows:
    """Inserts into one table, from any thread. Each statement must be a transaction. Methods raise ServerError."""

    def __init__(self, created: DumpPiece, refusals: Refusals) -> None:
        self.name = created.database, created.table
        self._text = created.text
        self._refusals = refusals
        self._altering = threading.Lock()

    @cached_property
    def definition(self) -> CreateTable:
        return CreateTable(self._text.decode(errors="surrogateescape"), {})

    def create_stand_in(self, run: RunStatement) -> bool:
        """Create a plain table in place of one whose definition was refused, and return whether that was possible."""
        create = f"CREATE TABLE {quote_name(self.name[1])} "
        return any(attempt(run, to_bytes(create + text)) is None for text in _plain_definitions(self.definition))

    def insert(self, sql: bytes, run: RunStatement) -> None:
        """Insert rows into an InnoDB table."""
        try:
            run(sql)
        except QueryError as error:
            self.recover(sql, error, run, lambda: 0)

    def recover(self, sql: bytes, error: QueryError, run: RunStatement, count_kept: Callable[[], int]) -> None:
        """Halve a refused INSERT until the rows at fault are found, and record those. `count_kept` returns how many
        rows the statement that has just failed has left in a table without transactions.
        """
        # MariaDB fills an empty table in bulk, and then has only that error for a duplicate.
        if not is_about_object(error.code) and error.code != ER.ERROR_DURING_COMMIT:
            raise error
        head = _HEAD.match(sql)
        rows = _split_rows(sql, head.end()) if head else []
        # The INSERT cannot be taken apart, or each of its rows would fail alike, as in a missing table.
        if head is None or not rows or error.code in _OF_EVERY_ROW:
            self._refusals.add_rows(self.name, sql, error, len(rows) or 1)
            return

        def store(some: Sequence[bytes]) -> None:
            statement = b"%b %b" % (head[0], b",".join(some))
            if not some or (failure := attempt(run, statement)) is None:
                return
            # A table without transactions has kept the rows before the one at fault.
            rest = some[count_kept() :]
            if len(some) == 1:
                self._refusals.add_rows(self.name, statement, failure)
            else:
                store(rest[: len(rest) // 2])
                store(rest[len(rest) // 2 :])

        rows = rows[count_kept() :]
        run(b"SET @kingbus_checks = @@unique_checks, unique_checks = 1")  # not in bulk
        # Without a list of columns, the values go by their places, so no column can be dropped.
        with self._without_virtual_columns(run) if head["columns"] else contextlib.nullcontext():
            store(rows)
        run(b"SET unique_checks = @kingbus_checks")

    @contextlib.contextmanager
    def _without_virtual_columns(self, run: RunStatement) -> Iterator[None]:
        """Drop the table's virtual columns for the duration of the block, as far as that is possible.

        MySQL computes a virtual column at each INSERT, but not when the column is added. So a table can have older
        rows for which it fails. Dropping and adding it in place touches no row.
        """
        alter = f"ALTER TABLE {quote_name(self.name[1])}"
        dropped = []
        with self._altering:
            for name, clause in _detachable_columns(self.definition):
                # `attempt` returns the error: the server cannot drop this column in place, so the rest stay too.
                if attempt(run, to_bytes(f"{alter} DROP {name}") + _IN_PLACE):
                    break
                dropped.append((name, to_bytes(f"{alter} ADD {clause}")))
            yield
            for name, adding in reversed(dropped):
                if attempt(run, adding + _IN_PLACE) is None:
                    continue
                if error := attempt(run, adding):  # once more, with whichever algorithm the server chooses
                    self._refusals.add_object(f"column {name} of {ObjectName.of_table(*self.name)}", adding, error)


def _plain_definitions(table: CreateTable) -> Iterator[str]:
    """Yield a table's columns with its engine, collations and primary key, and then without. A generated column becomes
    an ordinary one, because row events go by the places of the columns.
    """
    # Such a table has no rows that a stand-in could keep.
    if table.engine in WITHOUT_OWN_ROWS or table.is_sequence:
        return
    bare = []
    collated = []
    for column in table.columns:
        # A column's `collation` may be empty, only a character set, or a collation such as utf8mb4_bin.
        charset, is_collated, _ = column.collation.partition("_")
        definition = f"{column.quoted_name} {column.declaration}"
        if charset:
            definition += f" CHARACTER SET {charset}"
        bare.append(definition)
        if is_collated:
            definition += f" COLLATE {column.collation}"
        collated.append(definition)
    generated = {column.quoted_name for column in table.columns if column.formula}
    keys = (key for key in table.constraints if key[0] == "primary" and generated.isdisjoint(key))
    yield f"({', '.join([*collated, *map(' '.join, keys)])}) ENGINE = {table.engine}"
    yield f"({', '.join(bare)}) ENGINE = InnoDB"


def _detachable_columns(table: CreateTable) -> Iterator[tuple[str, str]]:
    """Yield the virtual columns that nothing stored depends on, last first: the quoted name, and the clause for ADD."""
    pairs = {pair for item in table.constraints if "key" in item for pair in pairwise(item)}
    if table.engine != "innodb" or pairs & _HIDDEN_COLUMN:
        return
    start = table.words.index("(")
    items = split_list(table.words[start + 1 : group_end(table.words, start) - 1])
    needed = {word.lower() for item in (*table.constraints, table.partitioning) for word in item}
    for place, column in reversed(list(enumerate(table.columns))):
        words = items[place]
        # A stored column may be generated from an earlier virtual one, which must then stay.
        if not column.is_virtual:
            needed.update(word.lower() for word in words)
        elif column.quoted_name.lower() in needed:
            break  # InnoDB adds a virtual column in place only after the others
        else:
            # Its line may end with that of an executable comment, which is no word.
            end = words[-1].end + (len(" */") if table.text.startswith(" */", words[-1].end) else 0)
            position = f"AFTER {table.columns[place - 1].quoted_name}" if place else "FIRST"
            yield column.quoted_name, f"{table.text[words[0].start : end]} {position}"


def _split_rows(sql: bytes, start: int) -> list[bytes]:
    """Return the rows of an INSERT, each in its parentheses; none if anything else follows `start`."""
    rows = []
    depth = 0
    for token in _TOKEN.finditer(sql, start):
        if not depth:
            if sql[start : token.end()].lstrip(b", \n") != b"(":
                return []
            start = token.start()
        depth += {b"(": 1, b")": -1}.get(token[1], 0)
        if not depth:
            rows.append(sql[start : token.end()])
            start = token.end()
    return [] if sql[start:].strip(b"; \n") else rows
