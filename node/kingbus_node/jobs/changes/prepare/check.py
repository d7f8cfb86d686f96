"""The nodes' own checks of a server, run from the command line with the nodes' accounts."""

import contextlib
import itertools
import uuid
from collections.abc import Collection, Iterator
from typing import Final

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_status import check_may_list_binlogs
from kingbus_node.dbserver.facts.identity import STRIDE, ServerIdentity, read_identity
from kingbus_node.dbserver.facts.sessions import read_registered_replicas
from kingbus_node.dbserver.facts.variables import read_status
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.dbserver.queries import Queries
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text
from kingbus_node.util.wakeup import Wakeup

_FIRST_CLUSTER_ID: Final = 100
_PUBLIC_KEY: Final = "caching_sha2_password_rsa_public_key"
_HEARTBEAT: Final = 30.0  # required by `check_and_register`, though no dump is started


@contextlib.contextmanager
def log_in(address: Address, settings: SourceSettings) -> Iterator[ServerConnection]:
    """Yield a connection with the account in `settings`. Raises ServerError."""
    with (
        contextlib.closing(Wakeup()) as wakeup,
        contextlib.closing(ServerConnection.open(address, settings, wakeup)) as connection,
    ):
        yield connection


def registered_replicas(server: Queries) -> tuple[ServerIdentity, ...]:
    """Return a server's replicas; none if the account may not list them."""
    with contextlib.suppress(QueryError, Refused):
        return read_registered_replicas(server)
    return ()


def used_server_ids(server: Queries) -> set[int]:
    """Return the ids of a server and its `registered_replicas`. A cluster that reads from MariaDB adds a multiple of
    `STRIDE` to its own.
    """
    ids = {identity.server_id for identity in (read_identity(server), *registered_replicas(server))}
    return ids | {number % STRIDE for number in ids}


def public_key(server: Queries) -> str:
    """Return the key with which the nodes authenticate a server, as PEM; '' for MariaDB and MySQL 5.7."""
    return read_status(server, [_PUBLIC_KEY]).get(_PUBLIC_KEY, "")


def key_text(key: RSAPublicKey) -> str:
    return key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()


def ids_of_cluster(serving_id: int) -> set[int]:
    """Return the ids that another cluster may use. It tells only the higher one of its `cluster_server_ids`."""
    return {serving_id, *range(max(_FIRST_CLUSTER_ID, serving_id - _FIRST_CLUSTER_ID), serving_id)}


def cluster_server_ids(taken: Collection[int]) -> tuple[int, int]:
    """Return a new cluster's ``source.server_id`` and ``serve.server_id``."""
    first, second = itertools.islice(
        (number for number in itertools.count(_FIRST_CLUSTER_ID) if number not in taken), 2
    )
    return first, second


def check_source(connection: ServerConnection, settings: SourceSettings, *, register: bool = True) -> SourceInfo:
    """Do what a node does before it reads the binlog. For `register`, see `check_and_register`. Raises ServerError."""
    replica = ReplicaIdentity(settings.server_id, str(uuid.uuid4()))
    info = check_and_register(connection, settings, replica, _HEARTBEAT, None, register=register)
    check_may_list_binlogs(connection)
    return info


def failover_blockers(address: Address, settings: SourceSettings) -> list[Text]:
    """Return why a cluster could not make this server its source. Raises ServerError."""
    with contextlib.closing(Wakeup()) as wakeup, connect_admin(address, settings, "", wakeup) as server:
        status = server.poll()
        # On MariaDB, the query for the filters hangs while commits wait for a semi-sync acknowledgement.
        filters = () if status.commits_waiting else server.binlog_filters()
        blockers: list[Text] = [*status.blockers, *filters]
        if problem := server.check_replication_user(address, settings):
            blockers.append(problem)
        return blockers
