"""Logs in to the nodes as a user's client will, and through them to the source."""

import contextlib
from collections.abc import Iterable
from typing import Final

from kingbus_node.config.schema import SourceTls
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text

_AT_SOURCE: Final = "SELECT CURRENT_USER() FROM information_schema.SCHEMATA LIMIT 1"
"""A query with a table, which a node cannot answer itself."""


def check_logins(nodes: Iterable[Address], user: str, password: bytes, account: str | None, observer: Observer) -> None:
    """Raise OperationError unless each node admits the user, and runs its queries under `account`, if it has one."""
    login = Login(user, password, SourceTls(mode="required"))
    problems: list[Text] = []
    for node in nodes:
        observer.step(f"Log in to {node} as {user}" + (", and query the source" if account else ""))
        try:
            with contextlib.closing(login.connect(node)) as connection:
                if account and (found := connection.value(_AT_SOURCE)).rpartition("@")[0] != account:
                    problems.append(f"{node}: its queries run as {found}, not as {account}")
        except ServerError as error:
            problems.append(Message(f"{node}: ", error))
    if problems:
        raise OperationError(
            Message(
                f"the nodes have the user {user}, but a login from this machine failed (",
                Message.join("; ", problems),
                ")",
            ),
            Reason.LOGIN,
            advice="Correct that, and run the same command again",
        )
