"""Checks that a new connection has reached the expected server: an address may lead to several."""

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.metadata import without_member


def read_key_like(server: Queries, expected: str) -> str:
    """Return the server's `ServerIdentity.key` in the form of `expected`: earlier releases store no member."""
    return read_identity(server, as_member=expected != without_member(expected)).key


def check_identity(connection: ServerConnection, identity: str) -> None:
    """Raise Refused unless `connection` leads to the server with this `ServerIdentity.key`."""
    found = read_key_like(connection, identity)
    if identity != found:
        raise Refused(f"{connection.endpoint} leads to several servers: expected {identity}, found {found}")
