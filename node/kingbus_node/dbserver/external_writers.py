"""Finds the ways in which a standby's source can still get commits although it is read-only.

Functions raise ServerError.
"""

import contextlib
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.fence_privileges import read_privileged_writers
from kingbus_node.dbserver.facts.group import read_group
from kingbus_node.dbserver.managed.cluster_sessions import read_connections
from kingbus_node.dbserver.provider_objects import is_provider_account
from kingbus_node.dbserver.queries import Queries

_OPEN_WRITES: Final = "SELECT COUNT(*) FROM information_schema.INNODB_TRX WHERE trx_rows_modified > 0"


class Replication(Enum):
    """How a server gets the commits of other servers."""

    NONE = auto()
    CURRENT = auto()  # it has applied all that it has received, or is a member of a group
    BEHIND = auto()
    STOPPED = auto()  # a channel does not run, so nothing tells how much its source has committed since
    UNKNOWN = auto()  # the account may not see the channels

    @property
    def is_running(self) -> bool:
        return self in (Replication.CURRENT, Replication.BEHIND)


@dataclass(frozen=True, slots=True)
class Writers:
    """The clients that ``read_only`` does not stop."""

    open_transactions: int = 0  # with changed rows. Not even super_read_only stops the commit of an XA transaction
    administrators: tuple[str, ...] = ()  # the connected ones, as user@host


def read_replication(server: Queries) -> Replication:
    if (group := read_group(server)) is not None and group.is_online:
        return Replication.CURRENT
    try:
        channels = read_channels(server)
    except QueryError, Refused:
        return Replication.UNKNOWN
    if not channels:
        return Replication.NONE
    if not all(channel.connected and channel.applying for channel in channels):
        return Replication.STOPPED
    return Replication.CURRENT if all(one.applied == one.received for one in channels) else Replication.BEHIND


def read_writers(server: Queries, *, refuses_administrators: bool) -> Writers | None:
    """Return None if the account lacks PROCESS, and so sees no other session."""
    try:
        open_transactions = int(server.required_value(_OPEN_WRITES))
    except QueryError, Refused:
        return None
    return Writers(open_transactions, () if refuses_administrators else _read_administrators(server))


def _read_administrators(server: Queries) -> tuple[str, ...]:
    """Return the other clients whose privileges pass ``read_only``. All may, if the grants cannot be read."""
    clients = {
        session.client: session.user
        for session in read_connections(server)
        if not (session.reads_binlog or is_provider_account(session.user))
    }
    clients.pop(server.required_value("SELECT USER()"), None)
    if clients:
        with contextlib.suppress(QueryError, Refused):
            privileged = read_privileged_writers(server)
            clients = {client: user for client, user in clients.items() if user in privileged}
    return tuple(sorted(clients))
