"""Finds the nodes' accounts that a server has lost from its grant tables. Its next restart would lock the nodes out."""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import partial
from typing import Final, Self

from pymysql.constants import ER

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import ER_VIEW_INVALID, QueryError
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.dbserver.facts.stored_accounts import is_own_account_stored, is_stored
from kingbus_node.dbserver.prefetch import prefetch
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

GRANT_TABLES: Final = "mysql.*"
RESTORE_ACCOUNTS: Final = suggest("source restore-accounts")
IF_ACCOUNTS_ARE_LOST: Final = Message(
    "If it has lost Kingbus's accounts, as by loading a dump of all databases, run ", RESTORE_ACCOUNTS
)


class VisibleAccounts(Enum):
    """The part of the grant tables that the admin account can see. Earlier releases granted it no SELECT on them."""

    NONE = auto()
    OWN = auto()  # only whether it is there itself
    ALL = auto()

    @classmethod
    def of(cls, dialect: Dialect, admin: Grants) -> Self:
        if admin.has("SELECT", GRANT_TABLES):
            return cls(cls.ALL)
        return cls(cls.NONE if dialect.is_mariadb else cls.OWN)


def read_lost_accounts(server: Queries, passwords: Mapping[str, bytes]) -> list[str]:
    """Return those of the users whom the grant tables lack, or have with another password or fewer privileges.

    Raises ServerError, also while the tables are locked.
    """
    readers = {user: partial(is_stored, user=user, password=password) for user, password in passwords.items()}
    server = prefetch(server, *readers.values())
    try:
        return [user for user, read in readers.items() if not read(server)]
    except QueryError as error:
        if error.code not in (ER.NO_SUCH_TABLE, ER_VIEW_INVALID):
            raise
        return list(passwords)


def read_lost_admin(server: Queries, admin: str) -> list[str]:
    """Return the admin account if the grant tables lack it. This works with `VisibleAccounts.OWN`."""
    return [] if is_own_account_stored(server) else [admin]


def describe_lost_accounts(users: Sequence[str]) -> Message:
    """Return the phrase that follows the server's address in status."""
    return Message(f"has lost Kingbus's accounts ({', '.join(users)}) from its grant tables: run ", RESTORE_ACCOUNTS)
