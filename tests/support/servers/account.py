"""The nodes' account on the source, as the data of a Kubernetes Secret."""

from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server


def credentials(
    source: Server, username: str = REPLICATION_USER, password: str = REPLICATION_PASSWORD
) -> dict[str, str]:
    """Return the data of the Secret that `credentialsSecretRef` names."""
    key = source.public_key
    known = {} if key is None else {"publicKey": key.read_text().rstrip("\0")}
    return {"username": username, "password": password, **known}
