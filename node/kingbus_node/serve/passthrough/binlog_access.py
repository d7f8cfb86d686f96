"""Checks that a filtered user's account on the source cannot read the binlog there, which has all tables.

A statement can reach the source in too many forms to recognize them all, so only the source's grants can prevent it.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from kingbus_node.dbserver.dialect import Dialect, quote_name
from kingbus_node.dbserver.facts.grants import GLOBAL, Grants, read_grants
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.problems import ProblemError

_NO_LIMIT: Final = 2**64 - 1  # DEFAULT would be the global sql_select_limit, which could hide a role


class ReadsBinlogError(ProblemError):
    """The account has, or may have, a privilege that reads the binlog. The text says what to do, for the client.

    `remedy` is the part of that advice which corrects the account, or '' if none is known.
    """

    def __init__(self, summary: str, *, remedy: str = "") -> None:
        super().__init__(summary, advice=f"{remedy}, and reconnect" if remedy else "")
        self.remedy = remedy


def check_account(source: Queries) -> None:
    """Raise `ReadsBinlogError` unless the session's account is harmless, whichever of its roles it activates.

    It changes the session's role and settings. Raises `ServerError` if the grants cannot be read.
    """
    source.query(f"SET SESSION sql_mode = '', sql_select_limit = {_NO_LIMIT}, sql_quote_show_create = 1")
    check_grants(list(grants_with_each_role(source)), source.dialect)


def check_grants(readings: Sequence[Grants], dialect: Dialect) -> None:
    """Raise `ReadsBinlogError` if any of the readings has a privilege that reads the binlog, or was not understood."""
    # Every account has a row with global privileges, if only with USAGE.
    if not readings or not all(grants.global_privileges for grants in readings):
        raise ReadsBinlogError("SHOW GRANTS does not show whether its account on the source can read the binlog")
    unsafe: dict[str, set[str]] = {}  # by grantee
    for grants in readings:
        for grant in grants.on(GLOBAL):
            if names := grant.privileges & dialect.binlog_reading_privileges:
                unsafe.setdefault(grant.grantee, set()).update(names)
    if unsafe:
        lists = "; ".join(f"{', '.join(sorted(names))} ON *.* from {grantee}" for grantee, names in unsafe.items())
        roles = "" if dialect.has_one_active_role else " or from its roles"
        raise ReadsBinlogError(
            "its account on the source can read all tables in the binlog", remedy=f"Revoke {lists}{roles}"
        )


def grants_with_each_role(source: Queries) -> Iterator[Grants]:
    """Yield the account's grants. Each reading includes PUBLIC, the active roles, and the roles granted to those."""
    yield read_grants(source)
    for roles in _role_choices(source):
        source.query(f"SET ROLE {roles}")
        yield read_grants(source)


def _role_choices(source: Queries) -> list[str]:
    """Return the arguments of SET ROLE that together activate every role."""
    if not source.dialect.has_roles:
        return []
    if not source.dialect.has_one_active_role:
        return ["ALL"]
    own = "SELECT role_name FROM information_schema.applicable_roles WHERE is_default IS NOT NULL"  # not a role's roles
    return [quote_name(row[0] or "") for row in source.query(own)]
