"""Capability flags ("Capabilities Flags" in the protocol documentation).

Always test `client & offered`, never the client's flags alone. MySQL 9.7's library sets QUERY_ATTRIBUTES and
DEPRECATE_EOF even if the server did not offer them, and then does not use them (captured).
"""

from collections.abc import Collection
from enum import IntFlag
from typing import Final


class Capability(IntFlag):
    """Flags of the greeting and the handshake response. LONG_PASSWORD is clear in a MariaDB server's greeting."""

    LONG_PASSWORD = 1 << 0
    FOUND_ROWS = 1 << 1
    LONG_FLAG = 1 << 2
    CONNECT_WITH_DB = 1 << 3
    NO_SCHEMA = 1 << 4
    COMPRESS = 1 << 5
    ODBC = 1 << 6
    LOCAL_FILES = 1 << 7
    IGNORE_SPACE = 1 << 8
    PROTOCOL_41 = 1 << 9
    INTERACTIVE = 1 << 10
    SSL = 1 << 11
    IGNORE_SIGPIPE = 1 << 12
    TRANSACTIONS = 1 << 13
    RESERVED = 1 << 14
    SECURE_CONNECTION = 1 << 15
    MULTI_STATEMENTS = 1 << 16
    MULTI_RESULTS = 1 << 17
    PS_MULTI_RESULTS = 1 << 18
    PLUGIN_AUTH = 1 << 19
    CONNECT_ATTRS = 1 << 20
    PLUGIN_AUTH_LENENC_CLIENT_DATA = 1 << 21
    CAN_HANDLE_EXPIRED_PASSWORDS = 1 << 22
    SESSION_TRACK = 1 << 23
    DEPRECATE_EOF = 1 << 24
    ZSTD_COMPRESSION = 1 << 26
    QUERY_ATTRIBUTES = 1 << 27


OFFERED: Final = (
    Capability.LONG_PASSWORD
    | Capability.FOUND_ROWS
    | Capability.LONG_FLAG
    | Capability.CONNECT_WITH_DB
    | Capability.NO_SCHEMA
    | Capability.ODBC
    | Capability.IGNORE_SPACE
    | Capability.PROTOCOL_41
    | Capability.INTERACTIVE
    | Capability.IGNORE_SIGPIPE
    | Capability.TRANSACTIONS
    | Capability.RESERVED
    | Capability.SECURE_CONNECTION
    | Capability.MULTI_STATEMENTS
    | Capability.MULTI_RESULTS
    | Capability.PS_MULTI_RESULTS
    | Capability.PLUGIN_AUTH
    | Capability.CONNECT_ATTRS
    | Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA
    | Capability.CAN_HANDLE_EXPIRED_PASSWORDS
    | Capability.DEPRECATE_EOF
)
"""The flags that a node always offers. Multi-statement commands work only with query pass-through, but the user is not
known yet at the greeting. Not supported: local files, session tracking, multi-factor login.
"""


def offered(
    *, mariadb: bool, tls: bool, compression: Collection[str] = (), query_attributes: bool = True
) -> Capability:
    """Return the flags for the greeting of a server of this flavour.

    compression: the names of the allowed algorithms; MariaDB does not support zstd.
    query_attributes: the server version supports them (MySQL 8.0.23 and later).
    """
    flags = OFFERED
    if tls:
        flags |= Capability.SSL
    if "zlib" in compression:
        flags |= Capability.COMPRESS
    if "zstd" in compression and not mariadb:
        flags |= Capability.ZSTD_COMPRESSION
    if mariadb:
        flags &= ~Capability.LONG_PASSWORD  # marks a MariaDB server: the reserved bytes hold extended capabilities
    elif query_attributes:
        flags |= Capability.QUERY_ATTRIBUTES
    return flags


class ServerStatus(IntFlag):
    """Status flags of greeting, OK and EOF packets."""

    IN_TRANSACTION = 0x0001
    AUTOCOMMIT = 0x0002
    MORE_RESULTS = 0x0008
    CURSOR_EXISTS = 0x0040
    NO_BACKSLASH_ESCAPES = 0x0200
    OUT_PARAMETERS = 0x1000
    IN_READ_ONLY_TRANSACTION = 0x2000
    ANSI_QUOTES = 0x8000  # MariaDB only
