"""The Secrets and the BinlogCluster that say the same as a cluster's files."""

from __future__ import annotations

import base64
import copy
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import yaml

from kingbus_node.config.loader import ConfigError, read_document
from kingbus_node.prepare.accounts import NodeAccount
from kingbus_node.prepare.files import MANIFESTS, REPLICAS_PASSWORD, REPLICAS_USER, ClusterFiles, Document, to_yaml
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.text_files import decode_password

_CLUSTER: Final = "binlogcluster.yaml"
_SECRETS: Final = "secrets.yaml"
_TLS_MODES: Final = {"verify-ca": "VerifyCA", "verify-identity": "VerifyIdentity"}


def has_manifests(directory: Path) -> bool:
    return (directory / MANIFESTS / _CLUSTER).exists()


def add_manifests(files: ClusterFiles, name: str | None, reader: NodeAccount, admin: NodeAccount | None) -> None:
    """Add the manifests to the changes of `files`. An existing BinlogCluster keeps its other fields, and gives the
    name. Raises ConfigError and OSError.
    """
    path, config = files.directory / MANIFESTS / _CLUSTER, files.config
    old = read_document(path) if path.exists() else None
    try:
        cluster = copy.deepcopy(old) if path.exists() else _new_cluster(str(name), files)
        if not isinstance(cluster, dict) or name not in (None, cluster["metadata"]["name"]):
            raise TypeError
        spec = cluster["spec"]
        keys = config.source.public_key_file and files.read(config.source.public_key_file)
        secrets = [
            _secret(spec["source"]["credentialsSecretRef"], _login(reader) | ({"publicKey": keys} if keys else {}))
        ]
        ca = config.source.tls.ca and files.read(config.source.tls.ca)
        reference = _ca_reference(cluster["metadata"]["name"])
        if ca and spec["source"].get("tls", {}).get("secretRef") == reference:  # any other Secret is the user's
            secrets.append(_secret(reference, {"ca.crt": ca}))
        if admin is not None:
            _add_failover(cluster, config.source.failover.mode, config.source.servers)
            secrets.append(_secret(spec["source"]["failover"]["adminSecretRef"], _login(admin)))
        access, password = spec.get("access", {}), files.read(Path(REPLICAS_PASSWORD))
        if password is not None and any(user["name"] == REPLICAS_USER for user in access.get("users", ())):
            secrets.append(_secret(access["usersSecretRef"], {REPLICAS_USER: decode_password(password)}))
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        wanted = f"the BinlogCluster {name}" if name else "a BinlogCluster"
        raise ConfigError(
            str(path), [f"expected {wanted}. Correct the file, or choose another directory with --to"]
        ) from error
    if cluster != old:
        files.changes[path] = to_yaml(cluster)
    path, text = path.with_name(_SECRETS), yaml.safe_dump_all(secrets, sort_keys=False, width=1000).encode()
    if not path.exists() or path.read_bytes() != text:
        files.changes[path] = text


def _new_cluster(name: str, files: ClusterFiles) -> Document:
    """Return a BinlogCluster without server ids, because the operator derives unique ones."""
    settings = files.config.source
    source: Document = {"endpoints": _endpoints(settings.endpoints), "credentialsSecretRef": {"name": f"{name}-source"}}
    if settings.start == "current":
        source["start"] = {"from": "Current"}
    if not settings.semi_sync:
        source["semiSync"] = False
    if settings.tls.mode != "preferred":
        source["tls"] = {"mode": _TLS_MODES.get(settings.tls.mode, settings.tls.mode.capitalize())}
        if settings.tls.ca is not None:
            source["tls"]["secretRef"] = _ca_reference(name)
    return {
        "apiVersion": "kingbus.io/v1alpha1",
        "kind": "BinlogCluster",
        "metadata": {"name": name},
        "spec": {
            "source": source,
            "access": {"usersSecretRef": {"name": f"{name}-replicas"}, "users": [{"name": REPLICAS_USER}]},
            "storage": {"size": "50Gi"},
        },
    }


def _ca_reference(name: str) -> Document:
    return {"name": f"{name}-source-ca"}


def _add_failover(cluster: Document, mode: str, servers: Iterable[Address]) -> None:
    source = cluster["spec"]["source"]
    if source.get("semiSync") is False:
        del source["semiSync"]
    failover = source.setdefault("failover", {})
    failover["mode"] = mode.capitalize()
    candidates = failover.setdefault("candidates", [])
    listed = {Address(one["host"], int(one.get("port", MYSQL_PORT))) for one in (*source["endpoints"], *candidates)}
    candidates += _endpoints(server for server in servers if server not in listed)
    failover.setdefault("adminSecretRef", {"name": f"{cluster['metadata']['name']}-source-admin"})


def _endpoints(addresses: Iterable[Address]) -> list[Document]:
    return [{"host": address.host, "port": address.port} for address in addresses]


def _login(account: NodeAccount) -> dict[str, bytes]:
    return {"username": account.user.encode(), "password": account.password}


def _secret(reference: Document, data: Mapping[str, bytes]) -> Document:
    encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": reference["name"]}, "data": encoded}
