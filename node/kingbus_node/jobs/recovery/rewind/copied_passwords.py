"""Gives a server that was rebuilt from an older backup the passwords that the nodes use now.

The binlog has the changes since the backup, but the leader must log in to make the server replicate.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from kingbus_node.dbserver.dba.credentials import allowing_hashes, copy_passwords
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.credentials import read_credentials
from kingbus_node.util.addresses import Address


def adopt_source_passwords(session: DbaSession, login: Login, source: Address, users: Iterable[str]) -> None:
    """Copy the hashes of the users' accounts from the source, where they differ. The session must skip the binlog."""
    try:
        with contextlib.closing(login.connect(source)) as connection:
            wanted = [account for user in users for account in read_credentials(connection, user)]
        outdated = [
            account
            for account in wanted
            for own in read_credentials(session, account.user)
            if own.host == account.host and own.methods != account.methods and own.plugins == account.plugins
        ]
        if outdated:
            names = " and ".join(dict.fromkeys(account.user for account in outdated))
            session.observer.step(f"Copy the source's present password of {names} to {session.address}")
            statements = [statement for account in outdated for statement in copy_passwords(session, account)]
            run_while_read_only(session, *allowing_hashes(session.variables(), statements))
    except ServerError as error:  # most copies have the right passwords
        session.observer.note(
            f"Warning: the nodes' passwords on {session.address} may be out of date ({error}). If the leader cannot "
            "log in there, run this again with --user and --password-file."
        )
