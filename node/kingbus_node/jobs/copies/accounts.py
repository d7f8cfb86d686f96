"""Checks whether a server can use the accounts and system tables that a whole dump brings."""

from collections.abc import Iterator

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.grant_tables import accounts_by_plugin
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.plugins import loaded_plugins


def check_series(session: DbaSession, name: str, version: tuple[int, ...], reason: Reason) -> None:
    """Raise OperationError unless the server can load a whole dump, `name`, that is from a server of `version`."""
    series = ".".join(map(str, version[:2]))
    if session.dialect.series < version[:2]:
        raise OperationError(
            f"{name} is from version {series}, and cannot be loaded into an older version",
            reason,
            advice="use a server that is not older",
        )
    if not session.dialect.can_use_system_tables(version):
        raise OperationError(
            f"{name} is from MySQL {series}, whose system tables would break the accounts of {session.address}",
            reason,
            advice="Use a MySQL 5.7 server, and upgrade it afterwards",
        )


def account_warnings(session: DbaSession, version: tuple[int, ...]) -> Iterator[str]:
    """Yield what a server still needs after it has loaded the system tables of `version`. Raises ServerError."""
    # The version is empty for a dump file that lacks the system tables, or does not name its server's version.
    if version and version[:2] < session.dialect.series:
        yield (
            f"{session.address} gets the system tables of version {version[0]}.{version[1]}, with which statements "
            f"such as GRANT may fail, in replication too. After this command, {session.dialect.how_to_upgrade}. "
            "If the command has failed, run it again after that."
        )
    loaded = loaded_plugins(session)
    # A dry run has loaded no accounts, and gets None.
    accounts = session.after_changes(lambda: accounts_by_plugin(session)) or {}
    for plugin, (first, count) in accounts.items():
        if plugin not in loaded:
            others = f" and {count - 1} more" if count > 1 else ""
            yield (
                f"{first}{others} cannot log in to {session.address}, because it has not loaded {plugin}. Restart it "
                "with that plugin, or give those accounts another one on the source and copy the data again."
            )
