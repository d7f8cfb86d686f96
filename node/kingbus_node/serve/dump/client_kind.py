"""Recognizes the few clients that need something other than the default.

A client that is not recognized gets what a real replica would give it. Servers and mysqlbinlog get the source's own
bytes instead. Decision 0055 has the facts about each client.
"""

from enum import Enum, auto
from typing import Final

from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.sql.logview import CLUSTERS

_SERVER_LIBRARY: Final = "libmysql"  # of both flavours
_SERVER_PROGRAMS: Final = ("mysqld", "")  # only MySQL 8 names itself
_PROXY_LIBRARIES: Final = (_SERVER_LIBRARY, "libmariadb", "")


class ClientKind(Enum):
    """The kind of program that has requested a dump."""

    REPLICA = auto()
    """A database server or Kingbus itself. It counts the bytes that it receives, and may compare files' headers."""
    POSSIBLE_REPLICA = auto()
    """A client that registers as a replica: a tool, or a server behind a proxy. It gets what is safe for both."""
    MYSQLBINLOG = auto()
    """mysqlbinlog or mariadb-binlog. It counts bytes too, and ignores the position in a ROTATE."""
    PYTHON_MYSQL_REPLICATION = auto()
    """The Python library, which keeps its table ids from one connection to the next."""
    CANAL_SEARCH = auto()
    """Alibaba canal while it looks for its start position. It delivers no rows from such a dump."""
    OTHER = auto()

    @property
    def may_be_server(self) -> bool:
        return self in (ClientKind.REPLICA, ClientKind.POSSIBLE_REPLICA)

    @property
    def gets_source_bytes(self) -> bool:
        """Whether the client gets the source's table ids and GTID sets, even after a change of source."""
        return self in (ClientKind.REPLICA, ClientKind.MYSQLBINLOG)


def unpacks_for(info: ConnectionInfo, *, by_gtid: bool) -> bool:
    """Return whether a client gets compressed events as ordinary ones. Several libraries skip them without an error.

    A server behind a proxy reads both kinds, but by position it counts bytes.
    """
    kind = client_kind(info)
    needs_own_bytes = kind.gets_source_bytes or info.keep_table_ids or (kind.may_be_server and not by_gtid)
    return info.uncompress_events or not needs_own_bytes


def client_kind(info: ConnectionInfo) -> ClientKind:
    """Recognize a client by its connection attributes, and by what it has done before its dump."""
    if info.program_name == "kingbus" or info.text_variable(CLUSTERS) is not None:  # a proxy passes only the variable
        return ClientKind.REPLICA
    if info.program_name == "mysqlbinlog":
        return ClientKind.MYSQLBINLOG
    if info.registration is not None and info.client_name in _PROXY_LIBRARIES:
        is_server = info.client_name == _SERVER_LIBRARY and info.program_name in _SERVER_PROGRAMS
        return ClientKind.REPLICA if is_server else ClientKind.POSSIBLE_REPLICA
    # Both of the following tools set MariaDB's variable on MySQL too, and canal sets MySQL's @slave_uuid as well.
    sets_capability = info.int_variable("mariadb_slave_capability") is not None
    if info.client_name == "pymysql" and sets_capability:
        return ClientKind.PYTHON_MYSQL_REPLICATION
    if not info.client_name and sets_capability and info.replica_uuid:
        return ClientKind.CANAL_SEARCH
    return ClientKind.OTHER
