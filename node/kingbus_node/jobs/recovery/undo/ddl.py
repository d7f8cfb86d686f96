"""Run the DDL of an undo on the source. It uses the undo's session, so that no statement outlasts the undo's lock."""

from contextlib import suppress
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.jobs.recovery.undo.source import check_writable
from kingbus_node.jobs.recovery.undo.sql import SQL_SESSION

MARK: Final = "/* kingbus_undo */"
"""In a statement, it keeps an undo by search from taking that for a mistake."""

_LOCK_WAIT: Final = 2  # seconds, for which applications queue behind a statement that waits for its table
_ATTEMPTS: Final = 10
_TIMEOUT: Final = 3600.0  # seconds
_AS_WRITTEN: Final = (
    "explicit_defaults_for_timestamp = 1", "innodb_strict_mode = 0", "sql_require_primary_key = 0",
    "sql_generate_invisible_primary_key = 0", "restrict_fk_on_non_standard_key = 0",
)  # fmt: skip


def accept_definitions(session: DbaSession) -> None:
    """Let the session create a table as it was, with those settings that the server and the account allow."""
    for setting in _AS_WRITTEN:
        # A server rejects a variable that its release lacks, or that the account may not set.
        with suppress(QueryError, Refused):
            session.query(f"SET SESSION {setting}")


def run_ddl(session: DbaSession, purpose: str, statement: str, *settings: str) -> None:
    """Run a statement after its `settings`, and try again while a transaction holds its table's metadata lock.

    `purpose` follows "cannot" in an error. A dry run only shows the statements. Raises OperationError and ServerError.
    """
    if session.observer.dry_run:
        # A definition can have bytes that are not UTF-8. They are replaced, so that the statement can be printed.
        session.run(SQL_SESSION, *settings, statement.encode(errors="surrogateescape").decode(errors="replace"))
        return
    collation, wait = session.query("SELECT @@collation_connection, @@lock_wait_timeout")[0]
    for _ in range(_ATTEMPTS):
        check_writable(session)
        try:
            session.run(SQL_SESSION, f"SET SESSION lock_wait_timeout = {_LOCK_WAIT}", *settings)
            session.run_locked(statement, _TIMEOUT)
            return
        except (QueryError, Refused) as error:
            if error.code not in (ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK):
                advice = "Remove the cause, and run the command again"
                raise OperationError(f"cannot {purpose}", Reason.STATEMENT, cause=error, advice=advice) from error
        finally:
            # A trigger's settings may have changed the character set, so put the session back as it was.
            session.run(
                f"SET NAMES utf8mb4, collation_connection = {collation}, lock_wait_timeout = {wait}", SQL_SESSION
            )
        session.tick(_LOCK_WAIT)
    raise OperationError(
        f"cannot {purpose}: a transaction on {session.address} keeps a table open",
        Reason.BUSY,
        advice="Run the command again when it has ended",
    )
