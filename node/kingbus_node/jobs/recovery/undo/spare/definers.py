"""Stand in for the accounts under which triggers run. A restore of some tables brings no accounts."""

import secrets
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.filtering.references import tokens_of
from kingbus_node.binlog.filtering.withheld import Account, read_account
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import QueryError, Refused, ServerError

_MARK: Final = 1_802_071_655  # a limit that has no effect, and by which a stand-in is known
_OPTIONS: Final = f"WITH MAX_CONNECTIONS_PER_HOUR {_MARK} ACCOUNT LOCK"


def trigger_definer(statement: Statement) -> Account | None:
    """Return the definer in a CREATE TRIGGER that a server has written; None for any other statement."""
    if b"DEFINER=" not in statement.data:  # the server always writes it this way, so most statements need no parsing
        return None
    with suppress(NotUnderstoodError):
        tokens = tokens_of(statement.text, statement)
        if tokens.skip("CREATE") and tokens.find("DEFINER") and tokens.skip("="):
            account = read_account(tokens)
            # Views, routines and events have definers too.
            return account if tokens.token == "TRIGGER" else None
    return None


@contextmanager
def standing_in(spare: DbaSession, definers: Collection[Account], databases: Collection[str]) -> Iterator[None]:
    """Create the accounts of `definers` that the server lacks, and drop them after the block.

    They are locked, and have rights only to the rows of `databases`. If one cannot be created and its trigger does run,
    the replay stops and names it.
    """
    _drop_stand_ins(spare)  # of a run that was killed
    try:
        for user, host in sorted(definers):
            # The server might match this command's next login to an anonymous stand-in, or to one with the same user
            # name. That login would fail, because stand-ins are locked.
            if user in ("", spare.login.user):
                continue
            account = f"{quote(user)}@{quote(host)}"
            password = quote(f"{secrets.token_hex(14)}-Aa1")  # the suffix satisfies a password policy
            rights = "SELECT, INSERT, UPDATE, DELETE, TRIGGER"
            # The server may have the account already, or this login may not create it.
            with suppress(QueryError, Refused):
                run_while_read_only(spare, f"CREATE USER {account} IDENTIFIED BY {password} {_OPTIONS}")
                run_while_read_only(
                    spare, *(f"GRANT {rights} ON {quote_name(one)}.* TO {account}" for one in databases)
                )
        yield
    finally:
        _drop_stand_ins(spare)


def _drop_stand_ins(spare: DbaSession) -> None:
    """Drop the accounts that `standing_in` has created, in this run or in an earlier one."""
    with suppress(ServerError):  # the next run will do it
        for user, host in spare.query(f"SELECT User, Host FROM mysql.user WHERE max_connections = {_MARK}"):
            run_while_read_only(spare, f"DROP USER {quote(str(user))}@{quote(str(host))}")
