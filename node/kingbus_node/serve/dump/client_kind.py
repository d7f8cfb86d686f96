"""Recognizes the clients that a change of source affects in different ways.

No single stream suits all of them there. For example, a replica needs a ROTATE where a file has a gap, while a program
that copies files takes the same event for the start of a file. Decision 0055 has the facts about each client.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.wire.commands import DumpRequest

# A client that registers without naming its library may be a server behind a proxy.
_SERVER_LIBRARIES: Final = ("libmysql", "libmariadb", "")


class ClientKind(Enum):
    """The kind of program that has requested a dump."""

    REPLICA = auto()
    """A database server or Kingbus itself. It counts the bytes that it receives, and may compare files' headers."""
    MYSQLBINLOG = auto()
    """mysqlbinlog or mariadb-binlog. It counts bytes too, and ignores the position in a ROTATE."""
    PYTHON_MYSQL_REPLICATION = auto()
    """The Python library, which forgets table ids only at a ROTATE that has a timestamp."""
    ZONGJI = auto()
    """ZongJi or its fork. It forgets table ids only with its connection."""
    CANAL_SEARCH = auto()
    """Alibaba canal while it looks for its start position. It delivers no rows from such a dump."""
    OTHER = auto()


def client_kind(info: ConnectionInfo, request: DumpRequest) -> ClientKind:
    """Recognize a client by its connection attributes or, if it sends none, by the form of its request."""
    if info.program_name == "kingbus":
        return ClientKind.REPLICA
    if info.program_name == "mysqlbinlog":
        return ClientKind.MYSQLBINLOG
    if info.registration is not None and info.client_name in _SERVER_LIBRARIES:
        return ClientKind.REPLICA
    # Both of the following tools set MariaDB's variable on MySQL too, and canal sets MySQL's @slave_uuid as well.
    sets_capability = info.int_variable("mariadb_slave_capability") is not None
    if info.client_name == "pymysql" and sets_capability:
        return ClientKind.PYTHON_MYSQL_REPLICATION
    if not info.client_name and sets_capability and info.replica_uuid:
        return ClientKind.CANAL_SEARCH
    if not info.client_name and request.file_ends_with_nul:
        return ClientKind.ZONGJI
    if info.client_name == "Node-MySQL-2":  # the driver of @vlasky/zongji
        return ClientKind.ZONGJI
    return ClientKind.OTHER
