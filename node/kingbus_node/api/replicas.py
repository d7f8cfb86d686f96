"""The responses about the cluster's replicas."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from kingbus_node.util.problems import Text


class StaleLogin(StrEnum):
    """The reason why a connected client could not log in and replicate again. Later releases may add others."""

    PASSWORD = "password"
    AUTH_STRING = "auth_string"  # likewise, but the nodes have only a hash of the current password
    PRIVILEGE = "privilege"
    TLS = "tls"


@dataclass(frozen=True, slots=True)
class Replica:
    """A connection that receives binlogs, or the last known state of a disconnected replica.

    Positions and lag refer to what was sent. Only the replica knows how much of that it has applied.
    """

    id: str
    """Identifies the replica here, in metrics and for `DELETE`: its server_uuid, else `server-<id>`, else
    `connection-<number>@<node>`. The first two forms survive a reconnect to any node. It reveals no address or user.
    """
    server_id: int
    """The replica's server ID."""
    uuid: str | None
    """The replica's server_uuid; null if it sent none."""
    host: str
    """The client's address and port."""
    user: str
    """The account that the replica logged in with."""
    version: str | None
    """The version that the client reported; null if it sent none."""
    file: str | None
    """The binlog file of the last event sent; null if nothing was sent."""
    position: int | None
    """The position in `file` after the last event sent."""
    gtid_sent: str | None
    """The GTIDs that the replica had or has been sent."""
    lag_bytes: int | None
    """Committed bytes not sent yet; null if nothing was sent, or if `file` has been purged."""
    lag_seconds: float | None
    """The age of the next event to send; 0 if everything was sent, null if unknown."""
    node: str
    """The node that the replica is or was connected to."""
    sent_bytes: int = 0
    """Bytes that this node has sent to the replica, over all its connections."""
    connection: int = 0
    """The connection ID on that node, as for SQL's KILL."""
    semi_sync: bool = False
    """The replica sends semi-sync acknowledgements."""
    acks: int = 0
    """The number of acknowledgements on this connection."""
    acked_file: str | None = None
    """The binlog file of the last acknowledgement."""
    acked_position: int | None = None
    """The position of the last acknowledgement."""
    connected: bool = True
    """The replica is connected now."""
    last_seen: int | None = None
    """The Unix time at which the replica disconnected; null while it is connected."""
    error: Text | None = None
    """The error with which the replica was refused; null if it was not."""
    by_gtid: bool = True
    """The replica requests binlogs by GTID, not by file and position."""
    only_there: str | None = None
    """Errant transactions: GTIDs of a current or former source that the replica has and the cluster does not. MySQL
    only.
    """
    needs_purged: bool = False
    """The `error` is that the replica needs binlogs that have been purged."""
    tables: str | None = None
    """The user's table filter, such as `shop.* except shop.card_*`, cut to 1000 characters; null without one."""
    saved_bytes: int = 0
    """Bytes that the table filter kept this node from sending to the replica, over all its connections."""
    report_port: int | None = None
    """The port on which the replica says that it listens; null if it has not registered one."""
    old_password: bool = False
    """The client has logged in with a password that is no longer its user's current one."""
    stale_login: str | None = None
    """Why the client would be refused if it reconnected: its user has another `password` or `auth_string`, has lost the
    `privilege` to replicate, or now needs `tls`. Null if no reason is known.
    """


@dataclass(frozen=True, slots=True)
class UserFilter:
    """The patterns of a user's table filter."""

    user: str
    """The user's name."""
    include: Sequence[str]
    """The patterns of the tables that the user gets."""
    exclude: Sequence[str]
    """The patterns of the tables that it does not get, even if they are included."""


@dataclass(frozen=True, slots=True)
class Serving:
    """What a server needs to know in order to become a replica of the cluster."""

    nodes: Sequence[str]
    """The HOST:PORT at which replicas reach each node, where it is known. Nodes that are up come first."""
    server_id: int
    """The `server_id` that replicas see."""
    source_server_id: int
    """The `server_id` with which the cluster reads from its source."""
    log: str
    """The state of the log, for `kingbus replicas add`. Its format is internal."""
    filtered_users: Sequence[str] = ()
    """The users that have a table filter on this node."""
    filters: Sequence[UserFilter] = ()
    """The patterns of each of those users, for `kingbus replicas verify`."""
    knows_rejoin: bool = True
    """Always true. The commands of 0.6.0 read it."""


@dataclass(frozen=True, slots=True)
class ReaderAtRisk:
    """A disconnected reader that needs binlogs which will be purged within a day."""

    id: str
    """The reader's ID, as in the list of replicas."""
    user: str
    """The account that the reader used."""
    seconds: float
    """The estimated time until the binlogs that it needs are purged."""
