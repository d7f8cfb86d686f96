"""Converts between a cluster's files, and the BinlogCluster and Secrets that say the same."""

from __future__ import annotations

import base64
import copy
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

import yaml

from kingbus_node.config.loader import ConfigError, read_document
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.auth_plugins import parse_keys
from kingbus_node.jobs.cluster_files.files import (
    CONFIGURATION,
    MANIFESTS,
    PUBLIC_KEYS,
    REPLICAS_PASSWORD,
    REPLICAS_USER,
    SOURCE_CA,
    SOURCE_PASSWORD,
    ClusterFiles,
    Document,
    NodeAccount,
)
from kingbus_node.jobs.cluster_files.yaml_edit import to_yaml
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.text_files import decode_password

_CLUSTER: Final = "binlogcluster.yaml"
_SECRETS: Final = "secrets.yaml"
_TLS_MODES: Final = {"verify-ca": "VerifyCA", "verify-identity": "VerifyIdentity"}
_PEM_KEY: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----.*?-----END PUBLIC KEY-----", re.DOTALL)

ReadSecret = Callable[[str], Mapping[str, bytes]]
"""Returns the values of the Secret of this name."""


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
        if listed := spec["source"].get("publicKeys"):  # they replace the Secret's
            listed += _new_keys(keys or b"", "\n".join(listed).encode())
        ca = config.source.tls.ca and files.read(config.source.tls.ca)
        reference = _ca_reference(cluster["metadata"]["name"])
        if ca and spec["source"].get("tls", {}).get("secretRef") == reference:  # any other Secret is the user's
            secrets.append(_secret(reference, {"ca.crt": ca}))
        if admin is not None:
            _add_failover(cluster, config.source)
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


def _add_failover(cluster: Document, settings: SourceSettings) -> None:
    source = cluster["spec"]["source"]
    if source.get("semiSync") is False:
        del source["semiSync"]
    failover = source.setdefault("failover", {})
    _set_modes(failover, settings)
    candidates = failover.setdefault("candidates", [])
    listed = _addresses((*source["endpoints"], *candidates))
    if added := _endpoints(server for server in settings.servers if server not in listed):
        candidates += added
        if "revision" in failover:
            failover["revision"] += 1
    failover.setdefault("adminSecretRef", {"name": f"{cluster['metadata']['name']}-source-admin"})


def _set_modes(failover: Document, settings: SourceSettings) -> None:
    failover["mode"] = settings.failover.mode.capitalize()
    if settings.failover.rejoin != "manual" or "rejoin" in failover:  # the CRD of an earlier release lacks it
        failover["rejoin"] = settings.failover.rejoin.capitalize()


def files_of(spec: Document, read_secret: ReadSecret, server_ids: tuple[object, object]) -> dict[str, bytes]:
    """Return the files that preparing a server needs, by name, for the spec of a running cluster with failover.

    `server_ids`: those that the source and the replicas see. Raises ConfigError if a Secret lacks a key.
    """
    source, files = spec["source"], dict[str, bytes]()

    def file(name: str, reference: Document, key: str) -> str:
        if not (value := read_secret(reference["name"]).get(key)):
            raise ConfigError(f"Secret {reference['name']}", [f"expected the key {key}. Add it"])
        files[name] = value
        return name

    def account(reference: Document, user: str, password: str) -> tuple[str, str]:
        if "username" in reference:
            files[user] = reference["username"].encode()
        else:
            file(user, reference, reference.get("usernameKey", "username"))
        return user, file(password, reference, reference.get("passwordKey", "password"))

    user, password = account(source["credentialsSecretRef"], "source.user", SOURCE_PASSWORD)
    settings: Document = {"user_file": user, "password_file": password, "server_id": server_ids[0]}
    settings |= {"get_public_key": source.get("getPublicKey", False), "failover": {}}
    _set_servers(settings, source)
    if reference := source["failover"].get("adminSecretRef"):
        user, password = account(reference, "admin.user", "admin.password")
        settings["failover"] |= {"admin_user_file": user, "admin_password_file": password}
    if keys := _trusted_keys(source, read_secret):
        files[PUBLIC_KEYS], settings["public_key_file"] = keys, PUBLIC_KEYS
    mode, reference = source.get("tls", {}).get("mode", "Preferred"), source.get("tls", {}).get("secretRef")
    tls = settings["tls"] = {"mode": {name: key for key, name in _TLS_MODES.items()}.get(mode, mode.lower())}
    if mode in _TLS_MODES.values():
        tls["ca"] = file(SOURCE_CA, reference, reference.get("caKey", "ca.crt"))
    if reference and "caKey" not in reference and read_secret(reference["name"]).keys() >= {"tls.crt", "tls.key"}:
        tls |= {"cert": file("tls.crt", reference, "tls.crt"), "key": file("tls.key", reference, "tls.key")}
    reference = spec.get("access", {}).get("usersSecretRef")
    files |= {f"users/{key}": value for key, value in (read_secret(reference["name"]) if reference else {}).items()}
    serve = {"server_id": server_ids[1], "users_file": "users"}
    return files | {CONFIGURATION: to_yaml({"serve": serve, "source": settings})}


def changed_source(source: Document, files: ClusterFiles, read_secret: ReadSecret) -> Document:
    """Return ``spec.source`` with the servers, modes and public keys that `files_of` has after a command."""
    settings, changed = files.config.source, copy.deepcopy(source)
    failover = changed["failover"]
    _set_modes(failover, settings)
    endpoints, candidates = _endpoints(settings.endpoints), _endpoints(settings.failover.candidates)
    if (endpoints, candidates) != (source["endpoints"], failover.get("candidates", [])):
        changed["endpoints"] = endpoints
        failover |= {"candidates": candidates, "revision": failover.get("revision", 0) + 1}
    keys = (settings.public_key_file and files.read(settings.public_key_file)) or b""
    if _new_keys(keys, _trusted_keys(source, read_secret)):
        changed["publicKeys"] = _new_keys(keys, b"")
    return changed


def copy_source(source: Document, name: str, running: ClusterFiles, local: ClusterFiles) -> bool:
    """Change a directory to agree with `changed_source`, if it has this cluster's manifests. Return whether it has.

    Another namespace may have a cluster of the same name, but hardly with the same password.
    """
    if not local.exists or not has_manifests(local.directory):
        return False
    manifest, files = read_document(local.directory / MANIFESTS / _CLUSTER), (running, local)
    passwords = {decode_password(one.read(one.config.source.password_file or Path()) or b"") for one in files}
    if len(passwords) > 1 or not _is_named(manifest, name) or local.config.source.failover.mode == "off":
        return False

    def edit(cluster: Document) -> None:
        own = cluster["spec"]["source"]
        own |= {key: source[key] for key in ("endpoints", "publicKeys") if source.get(key)}
        failover = own["failover"]
        failover |= {key: value for key, value in source["failover"].items() if key in ("candidates", "revision")}
        _set_modes(failover, running.config.source)

    local.change_yaml(Path(MANIFESTS, _CLUSTER), edit)
    local.change_source(lambda settings: _set_servers(settings, source))  # `prepare` would add a retired server again
    if (path := local.config.source.public_key_file) is not None:
        local.add_keys(path, source.get("publicKeys", ()))
    return True


def _is_named(manifest: object, name: str) -> bool:
    match manifest:
        case {"metadata": {"name": found}, "spec": {"source": {"failover": {}}}}:
            return bool(found == name)
    return False


def _set_servers(settings: Document, source: Document) -> None:
    """Give the section ``source`` of a configuration the servers and modes of ``spec.source``."""
    failover = source["failover"]
    settings["endpoints"] = [*map(str, _addresses(source["endpoints"]))]
    settings["failover"] |= {
        "mode": failover["mode"].lower(),
        "rejoin": failover.get("rejoin", "Manual").lower(),
        "candidates": [*map(str, _addresses(failover.get("candidates", ())))],
    }


def _trusted_keys(source: Document, read_secret: ReadSecret) -> bytes:
    listed = "\n".join(source.get("publicKeys", ())).encode()
    return listed or read_secret(source["credentialsSecretRef"]["name"]).get("publicKey", b"")


def _new_keys(keys: bytes, known: bytes) -> list[str]:
    old = parse_keys(known)
    return [pem.decode() for pem in _PEM_KEY.findall(keys) if any(key not in old for key in parse_keys(pem))]


def _addresses(endpoints: Iterable[Document]) -> list[Address]:
    return [Address(one["host"], int(one.get("port", MYSQL_PORT))) for one in endpoints]


def _endpoints(addresses: Iterable[Address]) -> list[Document]:
    return [{"host": address.host, "port": address.port} for address in addresses]


def _login(account: NodeAccount) -> dict[str, bytes]:
    return {"username": account.user.encode(), "password": account.password}


def _secret(reference: Document, data: Mapping[str, bytes]) -> Document:
    encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": reference["name"]}, "data": encoded}
