"""Checks that a new connection has reached the expected server: an address may lead to several."""

from __future__ import annotations

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.identity import read_identity


def check_identity(connection: ServerConnection, identity: str) -> None:
    """Raise Refused unless `connection` leads to the server with this `ServerIdentity.key`."""
    found = read_identity(connection).key
    if identity != found:
        raise Refused(f"{connection.endpoint} leads to several servers: expected {identity}, found {found}")
