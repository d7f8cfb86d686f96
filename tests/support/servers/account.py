"""The account that nodes read with, as a Secret holds it."""

from __future__ import annotations

from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server


def credentials(
    source: Server, username: str = REPLICATION_USER, password: str = REPLICATION_PASSWORD
) -> dict[str, str]:
    """What `credentialsSecretRef` is to lead to."""
    key = source.public_key
    known = {} if key is None else {"publicKey": key.read_text().rstrip("\0")}
    return {"username": username, "password": password, **known}
