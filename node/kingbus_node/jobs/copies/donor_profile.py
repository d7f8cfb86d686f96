"""The facts about a donor that decide whether a recipient can restart on its clone."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.events import LAST_RUN
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.password_hashes import StoredPassword
from kingbus_node.jobs.copies.own_extensions import Extensions, read_extensions

_SAME: Final = (
    *("version_compile_os", "version_compile_machine", "innodb_page_size", "innodb_data_file_path"),
    *("lower_case_table_names", "character_set_server", "collation_server", "character_set_filesystem"),
)
_ADMINISTRATORS: Final = (
    "SELECT User, IF(User_attributes->'$.additional_password' IS NULL, plugin, ''), HEX(authentication_string) "
    "FROM mysql.user WHERE account_locked = 'N' AND (Reload_priv = 'Y' OR @@mandatory_roles <> '' "
    "OR (User, Host) IN (SELECT TO_USER, TO_HOST FROM mysql.role_edges))"
)


class Administrator(NamedTuple):
    """An account that may have the privileges to finish the work on a clone."""

    user: str
    plugin: str  # '' if it has two passwords
    password_hash: str  # in hex

    def may_accept(self, login: Login) -> bool:
        """Return False if the login is certain to fail. Only a server can check some kinds of password."""
        # `is_password` is False for a plugin whose hashes Kingbus cannot check, and for an account with two passwords.
        password = StoredPassword(self.plugin, bytes.fromhex(self.password_hash))
        is_remote = self.user == login.user and self.plugin not in ("auth_socket", "mysql_no_login")
        return is_remote and (not password.is_password or password.matches(login.password))


@dataclass(frozen=True, slots=True)
class DonorProfile:
    """The facts about a donor that the clone protocol does not send. The field names are stored."""

    settings: Mapping[str, str]  # those that a recipient must share
    variables: Sequence[str]  # the names of all
    extensions: Extensions
    has_events: bool  # that are enabled
    has_channels: bool
    administrators: Sequence[Administrator] = field(repr=False)
    event_ends: float | None = None  # the earliest Unix time at which an enabled event runs for the last time

    def covers(self, later: DonorProfile) -> bool:
        """Return whether a recipient that was checked against this profile can also restart on the `later` state. A
        channel that has gone, as after a promotion, only makes those checks stricter than they need to be.
        """
        has_channels = self.has_channels or later.has_channels
        return replace(later, administrators=self.administrators, has_channels=has_channels) == self


def read_profile(donor: DbaSession) -> DonorProfile:
    """Read the profile of a server that can clone. Needs SELECT, EVENT and REPLICATION CLIENT. Raises ServerError."""
    variables = donor.variables()
    ((events, ends),) = donor.query(
        f"SELECT COUNT(*), MIN({LAST_RUN}) FROM information_schema.EVENTS WHERE STATUS = 'ENABLED'"
    )
    return DonorProfile(
        settings={name: variables[name] for name in _SAME},
        variables=list(variables),
        extensions=read_extensions(donor),
        has_events=events != "0",
        event_ends=None if ends is None else float(ends),
        has_channels=bool(read_channels(donor)),
        administrators=[Administrator(*(value or "" for value in row)) for row in donor.query(_ADMINISTRATORS)],
    )
