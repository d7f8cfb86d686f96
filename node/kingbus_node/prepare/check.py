"""The nodes' own checks of a server, run from the command line with the nodes' accounts."""

from __future__ import annotations

import contextlib
import itertools
import uuid
from collections.abc import Collection, Iterator
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.identity import STRIDE
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

_FIRST_CLUSTER_ID: Final = 100
_HEARTBEAT: Final = 30.0  # required by `check_and_register`, though no dump is started


@contextlib.contextmanager
def log_in(address: Address, settings: SourceSettings) -> Iterator[ServerConnection]:
    """Yield a connection with the account in `settings`. Raises ServerError."""
    with (
        contextlib.closing(Wakeup()) as wakeup,
        contextlib.closing(ServerConnection.open(address, settings, wakeup)) as connection,
    ):
        yield connection


def used_server_ids(connection: ServerConnection) -> set[int]:
    """Return the ids of a server and, if the account may list them, of its replicas. A cluster that reads from MariaDB
    adds a multiple of `STRIDE` to its own.
    """
    ids = {int(connection.query("SELECT @@GLOBAL.server_id")[0][0] or 0)}
    for statement in ("SHOW REPLICAS", "SHOW SLAVE HOSTS"):
        with contextlib.suppress(QueryError, Refused):
            ids |= {int(row[0] or 0) for row in connection.query(statement)}
            break
    return ids | {number % STRIDE for number in ids}


def public_key(connection: ServerConnection) -> str:
    """Return the key with which the nodes authenticate a server, as PEM; '' for MariaDB and MySQL 5.7."""
    rows = connection.query("SHOW STATUS LIKE 'Caching_sha2_password_rsa_public_key'")
    return (rows[0][1] or "") if rows else ""


def cluster_server_ids(taken: Collection[int]) -> tuple[int, int]:
    """Return a new cluster's ``source.server_id`` and ``serve.server_id``."""
    first, second = itertools.islice(
        (number for number in itertools.count(_FIRST_CLUSTER_ID) if number not in taken), 2
    )
    return first, second


def check_source(connection: ServerConnection, settings: SourceSettings) -> SourceInfo:
    """Do what a node does before it reads the binlog. Raises ServerError."""
    info = check_and_register(
        connection, settings, ReplicaIdentity(settings.server_id, str(uuid.uuid4())), _HEARTBEAT, None
    )
    # These need REPLICATION CLIENT, which MariaDB calls BINLOG MONITOR.
    if info.flavor is Flavor.MYSQL:
        connection.query("SHOW BINARY LOGS")
    else:  # MariaDB blocks statements about existing binlogs while its commits wait for a semi-sync replica
        with contextlib.suppress(QueryError):
            connection.query("SHOW BINLOG EVENTS IN 'no such file'")
    return info


def failover_blockers(address: Address, settings: SourceSettings) -> list[str]:
    """Return why a cluster could not make this server its source. Raises ServerError."""
    with contextlib.closing(Wakeup()) as wakeup, connect_admin(address, settings, "", wakeup) as server:
        status = server.poll()
        filters = () if status.commits_waiting else server.binlog_filters()
        return list(filter(None, (*status.blockers, *filters, server.check_replication_user(address, settings))))
