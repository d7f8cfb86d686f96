"""Limits on everything whose size a client controls. Sizes are in bytes unless noted.

The number beside a limit is the error that exceeding it causes, as on a real server. Some limits do not exist there
(a `SELECT` of 70,000 columns works, as does a row of 90 MB), but a node has less memory. Per-connection limits are
above what any known client needs. The limit for a whole serve process (`serve.memory`) affects only large consumers.

Sizes that the protocol itself bounds, such as the strings of COM_REGISTER_SLAVE, are not listed.
"""

from typing import Final

# -- packet sizes; error 1153, and the connection is closed

LOGIN_PACKET: Final = 64 << 10  # before login, and COM_CHANGE_USER; connection attributes may total 64 KiB
COMMAND: Final = 64 << 10  # for commands that have no limit of their own below
STATEMENT: Final = 1 << 20  # large enough for the GTID sets of thousands of servers
PASS_THROUGH_COMMAND: Final = 0xFFFFFE  # a statement or its parameters for the source: one packet
PASS_THROUGH_FRAME: Final = 0xFFFFFF  # for a compressed frame of such a command: the most that a frame can hold
DUMP_COMMAND: Final = 4 << 20  # for users who may read binlogs; enough for a GTID set with 250,000 gaps
DUMP_INPUT: Final = 64 << 10  # for a compressed frame during a dump, when a replica sends only acknowledgements

# -- packet contents; unless noted, error 1835, and the connection is closed

CONNECT_ATTRIBUTES: Final = 128  # further attributes are dropped
QUERY_ATTRIBUTES: Final = 256
FILE_NAME: Final = 512  # of a binlog (FN_REFLEN); COM_BINLOG_DUMP reports a longer name as unknown: error 1236
CLIENT_TEXT: Final = 255  # characters kept of each text that a client reports about itself
ERROR_TEXT: Final = 512  # error messages may quote client input, so they are truncated, as on the servers

# -- statements

TOKENS: Final = 20_000  # more than any supported statement needs (a dump's GTID set is one token); error 1064
DEPTH: Final = 32  # nesting of expressions and conditions; error 1064, as in MariaDB
COLUMNS: Final = 4096  # of a SELECT, the same as MySQL's limit for a table; error 1117
COLUMN_NAME: Final = 255  # characters; longer names are truncated
DATABASE_NAME: Final = 64  # characters; error 1102, or for MySQL 1059 in a statement or at login
STATEMENT_READ: Final = 16 << 20
"""The total size of the variables and constants that a statement reads, counting every reference. Error 1153."""
EDITED_RESULT: Final = 4 << 20
"""The largest result from the source that the node edits, such as SHOW VARIABLES: error 1053, and the connection is
closed. Also limits the node's own values that are substituted into a statement for the source: error 1041.
"""
WILDCARD_STEPS: Final = 2_000_000
"""Character comparisons for all LIKEs in a statement: about half a second. Error 3024, or 1969 for MariaDB."""

# -- session state

USER_VARIABLES: Final = 256  # error 1041
USER_VARIABLE_BYTES: Final = 4 << 20  # the total for a session, including names; error 1041
USER_VARIABLE_NAME: Final = 64  # characters; error 3061, for MySQL only
SYSTEM_VARIABLE: Final = 4096  # characters, more than any valid value on a server; error 1231

# -- memory of a serve process

UNLOCKED_PARSE: Final = 4 << 10
"""SQL texts longer than this are parsed by one thread at a time: parsing briefly needs up to 50 times their size."""

CONNECTION_ALLOWANCE: Final = 64 << 10
"""Memory that each connection may use outside `PROCESS_MEMORY`, so that a small one is never rejected due to others."""
PROCESS_MEMORY: Final = 128 << 20
"""Memory for all connections of a process. One that would exceed it is closed with error 1040; replicas then retry."""
