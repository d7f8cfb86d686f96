"""Gives a copy of the source the accounts with which the nodes log in now.

With failover, these accounts are changed outside the binlog. So a backup can lack them, or have other passwords.
"""

from collections.abc import Iterator
from pathlib import Path

from kingbus_node.config.loader import configured_source
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import read_password, read_user
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.jobs.changes.prepare.accounts import plan_accounts
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files.files import NodeAccount
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.logins import node_account_host
from kingbus_node.util.problems import Message


def set_up_node_accounts(session: DbaSession, settings: SourceSettings, host: str) -> None:
    """Create the accounts of the nodes' `settings` with the host part `host`, or set their passwords.

    Raises OperationError and ServerError.
    """
    _set_up(session, settings, [*_node_accounts(settings)], host)


def set_up_restored_source(context: JobContext, session: DbaSession) -> None:
    """Set up the nodes' accounts on a server that was restored for a cluster that waits for it."""
    # Without a configuration that says how the nodes log in, their accounts are not known.
    if (settings := context.cluster.source_settings()) is not None:
        _set_up_if_readable(context, session, settings)


def set_up_listed_replica(context: JobContext, node_file: Path | None, session: DbaSession) -> None:
    """Set up the nodes' accounts on a new replica that the nodes log in to. Any other keeps those of its copy.

    The settings are those of the `node_file`, if it names a source, or else those of the cluster's directory.
    """
    settings = (node_file and configured_source(node_file)) or context.cluster.source_settings()
    if settings is not None and settings.failover.mode != "off" and session.address in settings.servers:
        _set_up_if_readable(context, session, settings)


def _set_up_if_readable(context: JobContext, session: DbaSession, settings: SourceSettings) -> None:
    """The copy is valid also without the nodes' passwords, so if they cannot be read, that is only noted."""
    try:
        accounts = [*_node_accounts(settings)]
    except Refused as error:  # this machine cannot read a file with the name or the password of an account
        session.observer.note(
            Message(
                f"The nodes' accounts on {session.address} keep their passwords from the backup, because the current "
                "ones cannot be read here: ",
                error,
                ".",
            )
        )
        return
    _set_up(session, settings, accounts, node_account_host(context.client, settings))


def _set_up(session: DbaSession, settings: SourceSettings, accounts: list[NodeAccount], host: str) -> None:
    has_failover = settings.failover.mode != "off"
    planned = plan_accounts(ServerPlan(session), accounts, failover=has_failover, resets_passwords=True, host=host)
    for user, statements in planned.items():
        session.observer.step(f"Set up the account {user} on {session.address}")
        run_while_read_only(session, *statements)


def _node_accounts(settings: SourceSettings) -> Iterator[NodeAccount]:
    """Yield the account that reads the binlog, and with failover the one that manages servers, if that is another."""
    reader = read_user(settings)
    files = {reader: settings.password_file}
    admin = None
    if settings.failover.mode != "off":
        managing = admin_settings(settings)
        admin = read_user(managing)
        # Without `admin_user_file`, this is the reader again, and that one account both reads and manages.
        files[admin] = managing.password_file
    for user, file in files.items():
        yield NodeAccount(
            user,
            read_password(file),
            file or Path(),  # settings without a password file mean an empty password
            is_new=False,
            reads=user == reader,
            manages=user == admin,
            rewinds=user == admin and settings.failover.rejoin == "rewind",
            purges=user == admin and settings.failover.purge_binlogs is not None,
        )
