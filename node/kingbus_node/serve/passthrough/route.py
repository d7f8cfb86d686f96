"""Where pass-through sessions connect, as the core process derives it from the cluster metadata."""

import contextlib
from dataclasses import dataclass

from kingbus_node.config.loader import ConfigError
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.errors import Refused
from kingbus_node.source import settings
from kingbus_node.store.metadata import Metadata


class UnavailableError(Exception):
    """A session cannot have a connection to the source. The text is the reason, for the client."""


class UnusableAccountError(UnavailableError):
    """The source is there, but the user's ``query_as`` cannot be used. Waiting does not help."""


@dataclass(frozen=True, slots=True)
class Route:
    """Which server pass-through sessions connect to, and how. It holds the paths of secret files, but no secrets."""

    settings: SourceSettings  # the source's endpoints, and how to verify the server
    identity: str  # the `ServerIdentity.key` of the server whose binlog the cluster reads
    since_file: int  # the id of the log's first file from it; a switch changes this, even one to the same server
    reserved_users: tuple[str, ...]  # Kingbus's own accounts at the source

    @property
    def destination(self) -> object:
        """The server and the history that it continues. When this value changes, sessions must leave it."""
        return self.identity, self.since_file, self.settings.endpoints


def current_route(config: Config, metadata: Metadata, *, writable: bool) -> Route:
    """Return the route to the source, or raise `UnavailableError`. `writable` is False if failover has fenced it."""
    if not writable and config.source.failover.mode != "off" and not settings.is_standby(config, metadata):
        raise UnavailableError("the source is fenced, and no other server has been promoted yet")
    if not metadata.source.identity:
        raise UnavailableError("the cluster has not reached its source yet")
    try:
        effective = settings.effective_settings(config, metadata)
    except ConfigError as exc:
        raise UnavailableError(str(exc)) from exc
    return Route(effective, metadata.source.key, metadata.source.since_file, reserved_users(effective))


def reserved_users(source: SourceSettings) -> tuple[str, ...]:
    """Return the names of the replication account and the failover admin account."""
    names = []
    for file in (source.user_file, source.failover.admin_user_file):
        with contextlib.suppress(Refused):  # the status reports an unreadable file
            names.append(read_user(source.model_copy(update={"user_file": file})))
    return tuple(names)


def reserved_user_message(user: str) -> str:
    """Return the error message for a ``query_as`` that names one of the `reserved_users`."""
    return f"query_as names {user!r}, which is Kingbus's own account at the source; create a separate one"
