"""Tells the accounts that are created on each server separately from those that replication keeps equal.

The former cannot be expected to match: not every server needs them, and one password gets another hash each time.
"""

from collections.abc import Iterable
from typing import Final

from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.fingerprints.model import Difference, Kind, Part
from kingbus_node.dbserver.provider_objects import is_provider_account
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.copies.own_accounts import LOCAL_HOSTS, kept_accounts

_PROBES: Final = ("healthcheck", "healthchecker")  # of MariaDB's and MySQL's container images


class SeparateAccounts:
    """The accounts of two servers that may differ. Raises ServerError."""

    def __init__(self, sessions: Iterable[DbaSession]) -> None:
        self._names: set[tuple[str, str]] = set()
        privileged = set[tuple[str, str]]()
        ordinary = set[tuple[str, str]]()
        for session in sessions:
            self._names |= kept_accounts(session)
            # These must exist before replication starts, and `source prepare` creates its own outside the binlog.
            rows = session.query("SELECT User, Host, 'Y' IN (Repl_slave_priv, Super_priv) FROM mysql.user")
            for user, host, is_privileged in rows:
                is_needed_first = is_privileged == "1" or user == session.login.user
                if is_needed_first:
                    privileged.add((str(user), str(host)))
                else:
                    ordinary.add((str(user), str(host)))
        # An account that is privileged on only one of the servers is a real difference.
        self._names |= privileged - ordinary

    def explains(self, difference: Difference) -> bool:
        """Return whether a difference is in an account that each server gets separately, and so is no fault."""
        name = difference.name
        if name.kind is not Kind.ACCOUNT:
            return False
        if name.host in LOCAL_HOSTS and (name.name in _PROBES or difference.parts == (Part.LOGIN,)):
            return True  # packages and images give each machine its own password
        return name.host == STANDBY_HOST or (name.name, name.host) in self._names or is_provider_account(name.name)
