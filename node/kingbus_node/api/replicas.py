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
    server_id: int
    uuid: str | None
    host: str
    user: str
    version: str | None
    file: str | None
    position: int | None
    gtid_sent: str | None
    lag_bytes: int | None
    lag_seconds: float | None
    node: str
    sent_bytes: int = 0
    connection: int = 0
    semi_sync: bool = False
    acks: int = 0
    acked_file: str | None = None
    acked_position: int | None = None
    connected: bool = True
    last_seen: int | None = None
    error: Text | None = None
    by_gtid: bool = True
    only_there: str | None = None
    needs_purged: bool = False
    tables: str | None = None
    saved_bytes: int = 0
    report_port: int | None = None
    old_password: bool = False
    stale_login: str | None = None


@dataclass(frozen=True, slots=True)
class UserFilter:
    """The patterns of a user's table filter."""

    user: str
    include: Sequence[str]
    exclude: Sequence[str]


@dataclass(frozen=True, slots=True)
class Serving:
    """What a server needs to know in order to become a replica of the cluster."""

    nodes: Sequence[str]
    server_id: int
    source_server_id: int
    log: str
    filtered_users: Sequence[str] = ()
    filters: Sequence[UserFilter] = ()
    knows_rejoin: bool = True


@dataclass(frozen=True, slots=True)
class ReaderAtRisk:
    """A disconnected reader whose binlogs will be purged in about ``seconds`` seconds."""

    id: str
    user: str
    seconds: float
