"""Runs a dump's pieces in the server's own client program, and goes on after an object that the server refuses.

1. A piece is sent only when the one before it has ended, so nothing runs after an error that must stop the load.
2. A refused definition is recorded, and left out; a table gets a stand-in for its rows. A refused INSERT is taken
   apart, and so each one is a transaction.
3. Any other error stops the load: one that is about the server, and one in a setting, in a database, in a system table,
   or in a part of the dump that is not understood.
"""

import contextlib
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from pymysql.constants import ER

from kingbus_node.binlog.statement_kind import read_kind
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.object_errors import is_about_object
from kingbus_node.jobs.copies.loading import preconditions
from kingbus_node.jobs.copies.loading.client import ARGUMENTS, ClientError, ClientProcess
from kingbus_node.jobs.copies.loading.connections import RunStatement
from kingbus_node.jobs.copies.loading.pieces import DumpPiece, PieceKind
from kingbus_node.jobs.copies.loading.refusals import Refusals
from kingbus_node.jobs.copies.loading.refused_rows import TableRows
from kingbus_node.util.sql_syntax import ANSI_QUOTES

_ROWS: Final = (PieceKind.ROWS, PieceKind.OTHER_ROWS)
_OF_A_TABLE: Final = (*_ROWS, PieceKind.LOCK, PieceKind.UPKEEP)
_INSERTS: Final = (b"INSERT", b"REPLACE")
_KEPT_BYTES: Final = 16 << 20  # of an INSERT. The dump tools write a longer one only for a single row
_NAMED_IN_DATABASE: Final = ("TABLE", "SEQUENCE", "VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "PACKAGE", "EVENT")


@contextlib.contextmanager
def running_client(
    session: DbaSession, program: ClientProgram, tick: Callable[[], None], refusals: Refusals
) -> Iterator[LoadingClient]:
    """Start the client on the session's server, and kill it at the end. It calls `tick` often while it waits."""
    with (
        tempfile.TemporaryFile() as errors,
        session.login.start(
            program, session.address, ARGUMENTS, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors
        ) as process,
    ):
        try:
            failure = f"{program.path} could not load the dump into {session.address}"
            client = ClientProcess(process, errors, failure, tick)
            yield LoadingClient(client, refusals, session)
        finally:
            process.kill()


class LoadingClient:
    """The session in which a dump runs. Methods raise OperationError."""

    def __init__(self, process: ClientProcess, refusals: Refusals, session: DbaSession) -> None:
        self._process = process
        self._refusals = refusals
        self._announces_roles = preconditions.can_announce_roles(session)
        self._may_grant = session.grants.may_grant
        self._table: TableRows | None = None  # the last one that the dump has defined
        self._stored = 0  # the rows that this session has put into it
        self._missing: set[tuple[str, str]] = set()
        self._roles: set[bytes] = set()
        self._insert = bytearray()  # the start of the rows that were sent, and are not committed yet

    def run(self, piece: DumpPiece) -> None:
        """Run the dump's next piece."""
        process = self._process
        kind = piece.kind
        try:
            # The server has refused this table's definition, and it has no stand-in.
            if kind in _OF_A_TABLE and (piece.database, piece.table) in self._missing:
                self.skip_lines(piece.text.count(b"\n"))
            elif kind in _ROWS:
                self._run_rows(piece)
            elif kind in (PieceKind.COMMENT, PieceKind.DELIMITER, PieceKind.UNREAD):
                # These are not awaited: they run nothing, or if UNREAD, may end in the middle of a statement.
                process.send(piece.text)
                process.check()
                if kind is PieceKind.DELIMITER:
                    process.delimiter = piece.text.split()[1]
            else:
                self._run_statements(piece)
        except QueryError as error:
            # A statement of Kingbus's own has failed, or an INSERT has had an error that is not about its rows.
            raise process.failure_at(ClientError(process.line, error)) from None

    def skip_lines(self, count: int) -> None:
        """Allow for lines of the dump that are not sent, so that errors name the right one."""
        self._process.skip_lines(count)

    def inserter(self, piece: DumpPiece) -> Callable[[RunStatement], None]:
        """Return the work by which another connection inserts rows into the InnoDB table that was defined last."""
        assert self._table is not None
        # The rows of a table that the server has refused, and that has no stand-in, are left out.
        return (lambda _: None) if self._table.name in self._missing else partial(self._table.insert, piece.text)

    def commit_and_select(self, expressions: Sequence[str]) -> list[str]:
        """Commit, and return the values of some expressions."""
        values = self._process.ask(expressions, [b"COMMIT"])
        self._process.check()
        return values

    def finish(self) -> None:
        """Wait until the client has run all that was sent, and has ended."""
        self._process.finish()

    def _run_rows(self, piece: DumpPiece) -> None:
        """Send an INSERT, or a part of a long one. At its end, commit it, or if it is refused, try its rows singly."""
        process = self._process
        table = self._table
        process.send(piece.text)
        if len(self._insert) < _KEPT_BYTES:
            self._insert += piece.text
        if not piece.text.endswith(b";\n"):
            return
        sql, self._insert = self._insert, bytearray()
        self._commit_rows()
        if errors := process.take_errors():
            found = errors[0]
            # Rows are tried singly only for an INSERT into the table that was defined last, and never for a system
            # table.
            if table is None or table.name != (piece.database, piece.table) or not sql.startswith(_INSERTS):
                raise process.failure_at(found)
            table.recover(bytes(sql), found.error, self._execute, partial(self._count_kept, table))

    def _commit_rows(self, own: bytes = b"") -> None:
        """Send `own`, which is SQL with its delimiter. Then commit, and count the rows of the last statement."""
        (count,) = self._process.ask(["@kingbus_rows"], [b"SET @kingbus_rows = ROW_COUNT()", b"COMMIT"], own)
        self._stored += max(0, int(count))

    def _count_kept(self, table: TableRows) -> int:
        """Return how many rows a failed INSERT has left in the table. Only an engine without transactions keeps any."""
        if table.definition.engine == "innodb":
            return 0
        history = " FOR SYSTEM_TIME ALL" if table.definition.is_versioned else ""
        (count,) = self._process.ask([f"(SELECT COUNT(*) FROM {quote_name(table.name[1])}{history})"])
        before = self._stored
        self._stored = int(count)
        return max(0, self._stored - before)

    def _execute(self, sql: bytes) -> None:
        """Run a statement that is not the dump's. Raises QueryError."""
        self._commit_rows(b"%b%b\n" % (sql, self._process.delimiter))
        if errors := self._process.take_errors():
            raise errors[0].error

    def _run_statements(self, piece: DumpPiece) -> None:
        """Run a piece that has no rows, such as a definition, and deal with each of its errors."""
        process = self._process
        first_line = self._process.line
        if piece.kind is PieceKind.CREATE_TABLE:
            self._table = None if piece.database in SYSTEM_SCHEMAS else TableRows(piece, self._refusals)
            self._stored = 0
        # Only on MariaDB can a role be the definer of a view or a stored program.
        if self._announces_roles:
            for role in preconditions.defining_roles(piece.text) - self._roles:
                preconditions.announce_role(self._execute, role, may_grant=self._may_grant)
                self._roles.add(role)
        with preconditions.before_events_expire(self._execute, piece.text):
            process.send(piece.text)
            process.ask()
            errors = process.take_errors()
        for found in errors:
            self._handle_error(piece, _statement_at(piece, found.line - first_line), found)

    def _handle_error(self, piece: DumpPiece, sql: bytes, found: ClientError) -> None:
        """Record that the server has refused the statement `sql`, or raise OperationError if the load cannot go on."""
        subject = _find_subject(sql, piece.database)
        if subject is None or not is_about_object(found.error.code):
            raise self._process.failure_at(found)
        kind, name = subject
        names_dropped_column = kind == "TRIGGER" and found.error.code == ER.BAD_FIELD_ERROR
        if names_dropped_column and self._retry_trigger(sql, _delimiter(piece)):
            return
        remark = ""
        # A refused table gets a plainer one for its rows. If that fails too, or for a sequence, they are skipped.
        if piece.kind is PieceKind.CREATE_TABLE and self._table is not None:
            if kind == "TABLE" and self._table.create_stand_in(self._execute):
                remark = ", so a table with only its columns has its rows"
            else:
                self._missing.add(self._table.name)
        label = f"{kind.lower()} {name or f'at line {found.line}'}"
        self._refusals.add_object(label, sql, found.error, remark)

    def _retry_trigger(self, sql: bytes, delimiter: bytes) -> bool:
        """Create a trigger while its table briefly has the dropped columns that it names. Return whether that works."""
        with preconditions.with_dropped_columns(self._execute, sql):
            self._process.ask(own=b"DELIMITER %b\n%b%b\nDELIMITER ;\n" % (delimiter, sql, delimiter))
            errors = self._process.take_errors()
        return not errors


def _delimiter(piece: DumpPiece) -> bytes:
    return piece.text.split(maxsplit=2)[1] if piece.kind is PieceKind.PROGRAM else b";"


def _statement_at(piece: DumpPiece, line: int) -> bytes:
    """Return the statement that begins after so many lines. The dump tools put all events into one piece."""
    if piece.kind is not PieceKind.PROGRAM:
        return piece.text.rstrip().removesuffix(b";")
    return piece.text.split(b"\n", max(1, line))[-1].partition(_delimiter(piece) + b"\n")[0]


class _Subject(NamedTuple):
    """The object that a statement defines."""

    kind: str
    name: str = ""  # within a database


def _find_subject(sql: bytes, database: str) -> _Subject | None:
    """Return the object that a statement defines, if the rest of the dump can do without it."""
    try:
        tokens = Tokens(sql.decode(errors="replace"), database, ANSI_QUOTES, truncated=False)
        verb, kind, *_ = read_kind(tokens)
        if verb == "GRANT":
            return _Subject(verb)
        if verb not in ("CREATE", "ALTER") or not kind or kind in ("DATABASE", "SCHEMA"):
            return None
        if kind == "TABLE" and database in SYSTEM_SCHEMAS:
            return None
        if kind not in _NAMED_IN_DATABASE:  # such as an account
            return _Subject(kind)
        if kind == "PACKAGE" and tokens.skip("BODY"):
            kind = "PACKAGE BODY"
        tokens.skip("IF", "NOT", "EXISTS")
        return _Subject(kind, str(tokens.name()))
    except NotUnderstoodError:
        return None
