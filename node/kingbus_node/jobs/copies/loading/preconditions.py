"""Recreates for a moment what was true when an object was created, where a server would otherwise refuse, drop or
change it. This is done by the load and not by the dump, so that it holds for the dumps of every tool and release.
"""

import contextlib
import re
from collections.abc import Iterator
from typing import Final

from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.loading.connections import RunStatement
from kingbus_node.jobs.copies.loading.pieces import NAME, unquote
from kingbus_node.jobs.copies.loading.refused_rows import attempt

_LAST_RUN: Final = re.compile(rb" ON SCHEDULE (?:AT|EVERY [^\n]*? ENDS) ('[\d :-]{19}') ON COMPLETION ")
_ROLE: Final = re.compile(
    rb"^(?:/\*!\d+ |CREATE(?:\*/)? |OR REPLACE |ALGORITHM=\w+ )+DEFINER=(?=[`\"])((?>%b))[ *]" % NAME, re.MULTILINE
)
_GRANT_TABLES: Final = b"global_priv db tables_priv columns_priv procs_priv proxies_priv roles_mapping".split()
_TRIGGER_TABLE: Final = re.compile(rb"\b(?:INSERT|UPDATE|DELETE)\s+ON\s*(?:%b\.)?(%b)" % (NAME, NAME), re.IGNORECASE)
_ROW_COLUMN: Final = re.compile(rb"""\b(?:OLD|NEW)[`"]?\s*\.\s*(%b)""" % NAME, re.IGNORECASE)
_FOR_ALTER: Final = (
    b"SET @kingbus_mode = @@sql_mode, sql_mode = 'ALLOW_INVALID_DATES,ANSI_QUOTES' "
    b"/*M!100304 , system_versioning_alter_history = KEEP */"
)


@contextlib.contextmanager
def before_events_expire(run: RunStatement, sql: bytes) -> Iterator[None]:
    """Set the session's clock back for the events that `sql` creates. A server silently drops one that has expired."""
    if not (times := _LAST_RUN.findall(sql)):
        yield
        return
    earlier = b"UNIX_TIMESTAMP(%b - INTERVAL 2 DAY)" % min(times)  # in any time zone
    is_near = b"%b < NOW() + INTERVAL 2 DAY" % min(times)
    run(b"SET @kingbus_time = @@timestamp")
    run(b"SET timestamp = IF(%b, GREATEST(IFNULL(%b, 1), 1), @kingbus_time)" % (is_near, earlier))
    yield
    run(b"SET timestamp = @kingbus_time")


def defining_roles(sql: bytes) -> set[bytes]:
    """Return the quoted names of the definers in `sql` that have no host, which on MariaDB are roles."""
    return set(_ROLE.findall(sql))


def can_announce_roles(session: DbaSession) -> bool:
    return session.dialect.is_mariadb and not session.grants.missing(("CREATE USER", "CREATE TEMPORARY TABLES"))


def announce_role(run: RunStatement, role: bytes, *, may_grant: bool) -> None:
    """Make MariaDB know a role until its next FLUSH PRIVILEGES, and leave the grant tables as they are.

    A dump's accounts take effect only after the load, and the server takes an unknown role for the user `role`@`%`.
    `may_grant` says that the load's account has GRANT OPTION.
    """
    name = b"X'%b'" % unquote(role).encode(errors="surrogateescape").hex().encode()
    rows = {table: b"FROM mysql.%b WHERE (User = %b AND Host = '')" % (table, name) for table in _GRANT_TABLES}
    rows[b"roles_mapping"] += b" OR Role = %b" % name
    for table, its_rows in rows.items():  # CREATE ROLE fails if any of these exists
        run(b"CREATE TEMPORARY TABLE mysql.kingbus_%b ENGINE = Aria SELECT * %b" % (table, its_rows))
        run(b"DELETE %b" % its_rows)
    if attempt(run, b"CREATE ROLE %b" % role) is None and may_grant:
        # A view needs these of the definers of what it uses. Only the load's own account has a role that is new.
        attempt(run, b"GRANT SELECT, EXECUTE ON *.* TO %b" % role)
    for table, its_rows in rows.items():
        run(b"DELETE %b" % its_rows)
        run(b"INSERT INTO mysql.%b SELECT * FROM mysql.kingbus_%b" % (table, table))
        run(b"DROP TEMPORARY TABLE mysql.kingbus_%b" % table)


@contextlib.contextmanager
def with_dropped_columns(run: RunStatement, trigger: bytes) -> Iterator[None]:
    """Give a trigger's table the columns that the trigger names, and that it lacks. They are virtual, so that InnoDB
    touches no row.
    """
    # The trigger's table was not recognized, so the server is going to refuse the trigger again.
    if (table := _TRIGGER_TABLE.search(trigger)) is None:
        yield
        return
    alter = b"ALTER TABLE %b " % table[1]
    names = (name if name[:1] in b'`"' else b"`%b`" % name for name in dict.fromkeys(_ROW_COLUMN.findall(trigger)))
    run(_FOR_ALTER)
    # Adding a column fails if the table has it already. `attempt` returns None on success.
    added = [name for name in names if attempt(run, alter + b"ADD %b INT AS (NULL) VIRTUAL" % name) is None]
    run(b"SET sql_mode = @kingbus_mode")
    yield
    if added:
        run(_FOR_ALTER)
        run(alter + b", ".join(b"DROP %b" % name for name in added))
        run(b"SET sql_mode = @kingbus_mode")
