"""The record of what decides a server's answers, apart from its rows. `dbserver.behaviour` reads and compares it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum


class Kind(StrEnum):
    """The kinds of things in which two servers can differ. The values are stored, and shown to users."""

    SETTING = "setting"
    PLUGIN = "plugin"
    COMPONENT = "component"
    FUNCTION = "loadable function"
    REFERENCE_SYSTEM = "spatial reference system"
    SERVER = "server"  # from CREATE SERVER
    AUTHENTICATION = "authentication plugin"

    def key(self, name: str) -> str:
        """Return the key of an object of this kind in `Behaviour.objects`."""
        return f"{self}:{name}"


@dataclass(frozen=True, slots=True)
class Behaviour:
    """A server's settings and objects that affect applications. It does not depend on the server's role.

    The Raft log and backups store it, so it is small, and has no secret.
    """

    version: str
    """As SELECT VERSION() prints it."""
    settings: Mapping[str, str] = field(default_factory=dict)
    """The global variables that must match, each under one name, with values as SHOW VARIABLES prints them."""
    objects: Mapping[str, str] = field(default_factory=dict)
    """The objects that belong to no database, by `Kind.key`, with their libraries or digests of their definitions."""
    unread: Sequence[str] = ()
    """The system tables that the account may not read."""
    logins: Mapping[str, str] = field(default_factory=dict)
    """For each authentication plugin that a server may lack, a phrase that names the unlocked accounts that use it."""
    named_hosts: str = ""
    """A phrase that names the unlocked accounts that can only log in where the server resolves host names."""
    offsets: Mapping[str, str] = field(default_factory=dict)
    """For time_zone and system_time_zone, the offset from UTC, or the offsets in the course of a year."""

    def of_kind(self, kind: Kind) -> dict[str, str]:
        """Return the objects of one kind by name."""
        prefix = kind.key("")
        return {key.removeprefix(prefix): value for key, value in self.objects.items() if key.startswith(prefix)}


@dataclass(frozen=True, slots=True)
class ServerSetup:
    """A server's settings, and its objects outside the databases. A backup stores them, without any password."""

    behaviour: Behaviour
    definitions: Mapping[str, str] = field(default_factory=dict)
    """The statements that create the objects of which `Behaviour.objects` has only a digest, by the same keys."""
    runs_events: bool = False
    """Whether its event scheduler was on."""
    outdated: Mapping[str, str] = field(default_factory=dict)
    """The values that the log still had for settings which this server, the source, had changed since."""
