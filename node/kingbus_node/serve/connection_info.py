"""The attributes of a client connection, written by the session and read by the dump."""

import re
from dataclasses import dataclass, field
from decimal import Decimal

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.serve.sql.privileges import ALL, Privileges
from kingbus_node.wire import limits
from kingbus_node.wire.auth import Account
from kingbus_node.wire.commands import Registration

_LEADING_INTEGER = re.compile(rb"\s*[+-]?\d{1,20}")

UserValue = bytes | int | Decimal | None
"""A user variable's value: a string (bytes, as sent), an integer, a decimal, or NULL."""


@dataclass(frozen=True, slots=True)
class SourceSession:
    """The session that a pass-through connection has at the source, or had before it became a dump."""

    identity: str  # the `ServerIdentity.key` of the server
    connection_id: int  # at that server
    opened: float  # by time.monotonic, which all processes of a node share


@dataclass(slots=True)
class ConnectionInfo:
    """The attributes of one connection, in the order in which they become known."""

    connection_id: int  # as in the greeting, SHOW PROCESSLIST and KILL; unique across this node's workers
    host: str = ""  # the client's address
    port: int = 0
    user: str = ""  # the account that logged in
    credential: Account | None = field(default=None, repr=False)  # the hashes of the password that it has sent
    has_old_password: bool = False  # that is no longer the user's password; a dump learns this within a second
    stale_login: str = ""  # the `StaleLogin` for which a new dump would be refused; learnt likewise
    tls: str = ""  # the protocol, such as "TLSv1.3"; '' without TLS
    tls_cipher: str = ""
    compression: str = ""  # the algorithm; '' without compression
    compression_level: int = 0
    client_name: str = ""  # of the client library, from the connection attributes; '' if not sent
    client_version: str = ""  # likewise
    program_name: str = ""  # of the program that uses the library; likewise
    privileges: Privileges = ALL  # as of the login
    require_tls: bool = False  # whether the user must use TLS, as of the login
    tables: TableFilter | None = None  # the user's filter, as of the start of the current command
    uncompress_events: bool = False  # likewise
    keep_table_ids: bool = False  # likewise
    source_session: SourceSession | None = None  # if the login has connected to the source
    user_variables: dict[str, UserValue] = field(default_factory=dict)  # by lower-case name, without the @
    registration: Registration | None = None  # from COM_REGISTER_SLAVE
    dumping: bool = False  # the connection has become a dump
    interrupted: bool = False  # KILL QUERY was issued since the statement began
    read_timeout: int | None = None  # net_read_timeout in seconds, if the session has set it
    write_timeout: int | None = None  # net_write_timeout, likewise

    def text_variable(self, *names: str) -> str | None:
        """Return the first non-NULL of the user variables `names` (new name before old) as text, or None."""
        for name in names:
            value = self.user_variables.get(name)
            if value is not None:
                return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)
        return None

    def int_variable(self, *names: str) -> int | None:
        """Return the first of the user variables `names` that is not NULL, cast to an integer as in SQL, or None."""
        for name in names:
            value = self.user_variables.get(name)
            if value is None:
                continue
            if isinstance(value, bytes):
                leading = _LEADING_INTEGER.match(value)
                return int(leading.group()) if leading else 0
            return int(value)
        return None

    @property
    def replica_uuid(self) -> str | None:
        """The server_uuid that a MySQL replica SETs before it registers: lower case, cut to `limits.CLIENT_TEXT`."""
        uuid = self.text_variable("replica_uuid", "slave_uuid")
        return uuid.lower()[: limits.CLIENT_TEXT] if uuid else None
