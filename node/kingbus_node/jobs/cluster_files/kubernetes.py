"""Converts between a cluster's files, and the BinlogCluster and Secrets that say the same."""

from __future__ import annotations

import base64
import copy
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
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
    USERS,
    ClusterFiles,
    Document,
    NodeAccount,
)
from kingbus_node.jobs.cluster_files.spec_secrets import REVISION, SecretKey, revision_of
from kingbus_node.jobs.cluster_files.spec_users import entry_of
from kingbus_node.jobs.cluster_files.yaml_edit import to_yaml
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.rotating import companions
from kingbus_node.util.text_files import decode_password

USERS_DIRECTORY: Final = "users"
TOKEN: Final = "token"
_ADMIN_FILES: Final = {"admin_user_file": "admin.user", "admin_password_file": "admin.password"}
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
    path = files.directory / MANIFESTS / _CLUSTER
    config = files.config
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
    path = path.with_name(_SECRETS)
    text = _secrets_text(_with_revised(secrets, files.directory))
    if not path.exists() or path.read_bytes() != text:
        files.changes[path] = text


def _with_revised(secrets: Iterable[Document], directory: Path) -> Iterable[Document]:
    """Keep what commands have put into a directory's Secrets, such as users. A change raises their revision."""
    try:
        revised = {name: one for name, one in _read_secrets(directory).items() if revision_of(one)}
    except ConfigError:
        revised = {}  # the file is written anew
    found = {secret["metadata"]["name"]: secret for secret in secrets}
    for name, old in revised.items():
        data = old.get("data", {}) | found.get(name, {}).get("data", {})
        old["metadata"]["labels"][REVISION] = str(revision_of(old) + (1 if data != old.get("data", {}) else 0))
        found[name] = old | {"data": data}
    return found.values()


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
            "bootstrap": {"continueArchive": True},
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
    if settings.failover.crashed_after is not None:
        failover.setdefault("crashedAfter", _duration(settings.failover.crashed_after))
    candidates = failover.setdefault("candidates", [])
    readers = _addresses(failover.get("readReplicas", ()))
    added_readers = [server for server in settings.failover.read_replicas if server not in readers]
    listed = [*_addresses((*source["endpoints"], *candidates)), *readers, *added_readers]
    if (added := _endpoints(server for server in settings.servers if server not in listed)) or added_readers:
        candidates += added
        _set_optional(failover, "readReplicas", _endpoints([*readers, *added_readers]))
        if "revision" in failover:
            failover["revision"] += 1
    failover.setdefault("adminSecretRef", _admin_reference(cluster["metadata"]["name"]))


def _set_optional(section: Document, key: str, value: Sequence[object]) -> None:
    """Set a list or a text that earlier releases do not know, or remove it if it is empty."""
    if value:
        section[key] = value
    else:
        section.pop(key, None)


def _set_modes(failover: Document, settings: SourceSettings) -> None:
    was_on = failover.get("mode", "Off") != "Off"
    failover["mode"] = settings.failover.mode.capitalize()
    if failover["mode"] == "Off":
        failover |= {"keepService": True} if was_on else {}  # applications may write through it
        return
    failover.pop("keepService", None)
    if settings.failover.rejoin != "manual" or "rejoin" in failover:  # the CRD of an earlier release lacks it
        failover["rejoin"] = settings.failover.rejoin.capitalize()


def _duration(seconds: float) -> str:
    """Return a duration as the CRD accepts it, which is without a fraction."""
    return f"{seconds:.0f}s" if seconds % 1 == 0 else f"{seconds * 1000:.0f}ms"


def users_secret(cluster: Document) -> str:
    """Return the name of the Secret with the users' passwords, or that which the first user would give it."""
    reference = cluster["spec"].get("access", {}).get("usersSecretRef")
    return str(reference["name"]) if reference else f"{cluster['metadata']['name']}-replicas"


def _admin_reference(name: str) -> Document:
    return {"name": f"{name}-source-admin"}


def files_of(
    cluster: Document, read_secret: ReadSecret, server_ids: tuple[object, object]
) -> tuple[dict[str, bytes], dict[str, SecretKey]]:
    """Return the files that say the same as a BinlogCluster, and the keys of those outside `USERS_DIRECTORY` that a
    job may write. Both are by the file's name.

    `server_ids`: those that the source and the replicas see. Raises ConfigError if a Secret lacks a key.
    """
    spec = cluster["spec"]
    users = users_secret(cluster)
    source = spec["source"]
    passwords = read_secret(users)
    files = {f"{USERS_DIRECTORY}/{key}": value for key, value in passwords.items()}
    keys = dict[str, SecretKey]()

    def file(name: str, reference: Document, key: str) -> str:
        if not (value := read_secret(reference["name"]).get(key)):
            raise ConfigError(f"Secret {reference['name']}", [f"expected the key {key}. Add it"])
        files[name] = value
        return name

    def writable(name: str, place: SecretKey) -> str:
        """Give each key one file, so that accounts with the same password change together."""
        if place.secret == users:
            return f"{USERS_DIRECTORY}/{place.key}"
        if same := next((other for other, key in keys.items() if key == place), None):
            return same
        values = read_secret(place.secret)
        for path, key in zip(*((one, *companions(one)) for one in (Path(name), Path(place.key))), strict=True):
            keys[str(path)] = SecretKey(place.secret, str(key))
            files.update({str(path): values[str(key)]} if str(key) in values else {})
        return name

    def account(reference: Document, user: str, password: str, *, is_used: bool = True) -> tuple[str, str]:
        user_key = reference.get("usernameKey", "username")
        password_key = reference.get("passwordKey", "password")
        if "username" in reference:
            files[user] = reference["username"].encode()
        else:
            user = writable(user, SecretKey(reference["name"], user_key))
        password = writable(password, SecretKey(reference["name"], password_key))
        for name, key in ((user, user_key), (password, password_key)) if is_used else ():
            if not files.get(name):
                file(name, reference, key)
        return user, password

    user, password = account(source["credentialsSecretRef"], "source.user", SOURCE_PASSWORD)
    settings: Document = {"user_file": user, "password_file": password, "server_id": server_ids[0]}
    settings |= {"get_public_key": source.get("getPublicKey", False), "semi_sync": source.get("semiSync", True)}
    _set_servers(settings, source)
    reference = source["failover"].get("adminSecretRef")
    if source["failover"]["mode"] == "Off" and not (reference and source["failover"].get("keepService")):
        if settings["failover"]["rejoin"] == "manual":  # the CRD's default must not replace that of `candidates add`
            del settings["failover"]["rejoin"]
        # Turning failover on names these files, and may have begun to.
        account(reference or _admin_reference(cluster["metadata"]["name"]), *_ADMIN_FILES.values(), is_used=False)
    elif reference:
        settings["failover"] |= zip(_ADMIN_FILES, account(reference, *_ADMIN_FILES.values()), strict=True)
    if trusted := _trusted_keys(source, read_secret):
        files[PUBLIC_KEYS], settings["public_key_file"] = trusted, PUBLIC_KEYS
    mode = source.get("tls", {}).get("mode", "Preferred")
    reference = source.get("tls", {}).get("secretRef")
    tls = settings["tls"] = {"mode": {name: key for key, name in _TLS_MODES.items()}.get(mode, mode.lower())}
    if mode in _TLS_MODES.values():
        tls["ca"] = file(SOURCE_CA, reference, reference.get("caKey", "ca.crt"))
    if reference and "caKey" not in reference and read_secret(reference["name"]).keys() >= {"tls.crt", "tls.key"}:
        tls |= {"cert": file("tls.crt", reference, "tls.crt"), "key": file("tls.key", reference, "tls.key")}

    def query_file(place: SecretKey) -> str:
        return os.path.relpath(writable(f"query-as.{len(keys)}", place), USERS_DIRECTORY)

    entries = [entry_of(one, passwords, query_file) for one in spec.get("access", {}).get("users", ())]
    files.setdefault(f"{USERS_DIRECTORY}/{USERS}", to_yaml(entries))  # the Secret's own list overrides the spec's
    serve = {"server_id": server_ids[1], "users_file": USERS_DIRECTORY}
    return files | {CONFIGURATION: to_yaml({"serve": serve, "source": settings, "admin": {"token_file": TOKEN}})}, keys


def changed_source(cluster: Document, files: ClusterFiles, read_secret: ReadSecret) -> Document:
    """Return ``spec.source`` with the servers, modes and public keys that `files_of` has after a command."""
    source = cluster["spec"]["source"]
    settings = files.config.source
    changed: Document = copy.deepcopy(source)
    failover = changed["failover"]
    _set_modes(failover, settings)
    endpoints = _endpoints(settings.endpoints)
    candidates = _endpoints(settings.failover.candidates)
    if (endpoints, candidates) != (source["endpoints"], failover.get("candidates", [])):
        changed["endpoints"], failover["candidates"] = endpoints, candidates
    _set_optional(failover, "readReplicas", _endpoints(settings.failover.read_replicas))
    if settings.semi_sync != source.get("semiSync", True):
        changed["semiSync"] = settings.semi_sync
    if settings.failover.mode != "off" and source["failover"]["mode"] == "Off" and settings.failover.admin_user_file:
        failover.setdefault("adminSecretRef", _admin_reference(cluster["metadata"]["name"]))
    keys = (settings.public_key_file and files.read(settings.public_key_file)) or b""
    if _new_keys(keys, _trusted_keys(source, read_secret)):
        listed = source.get("publicKeys", [])  # as they are written: the API server compares the text
        changed["publicKeys"] = listed + _new_keys(keys, "\n".join(listed).encode())
        failover["keepKeys"] = True
    if changed != source:
        failover["revision"] = failover.get("revision", 0) + 1
    return changed


def describes(local: ClusterFiles, name: str, running: ClusterFiles) -> bool:
    """Return whether a directory has the manifests of the cluster that `running` was read from.

    Another namespace may have a cluster of the same name, but hardly with the same password.
    """
    if not local.exists or not has_manifests(local.directory):
        return False
    own, file = (one.config.source.password_file or Path("none") for one in (local, running))
    passwords = {decode_password(running.read(one) or b"") for one in (file, companions(file).old)} - {b""}
    match read_document(local.directory / MANIFESTS / _CLUSTER):
        case {"metadata": {"name": found}, "spec": {"source": {}}}:
            return bool(found == name) and decode_password(local.read(own) or b"") in passwords
    return False


def copy_changes(
    cluster: Document, secrets: Mapping[str, Document], running: ClusterFiles, local: ClusterFiles
) -> None:
    """Change a directory that `describes` the cluster, wherever a command has changed that."""
    source = cluster["spec"]["source"]
    access = cluster["spec"].get("access", {})

    def edit(manifest: Document) -> None:
        spec = manifest["spec"]
        if access.get("revision", 0) > spec.get("access", {}).get("revision", 0):
            spec.setdefault("access", {}).update({key: access[key] for key in ("usersSecretRef", "users", "revision")})
        if source["failover"].get("revision", 0) > spec["source"].get("failover", {}).get("revision", 0):
            _copy_source(source, spec["source"], running, local)

    local.change_yaml(Path(MANIFESTS, _CLUSTER), edit)
    stored = _read_secrets(local.directory)
    kept = {*stored, users_secret(cluster), source["failover"].get("adminSecretRef", {}).get("name")}
    revised = {name: secret for name, secret in secrets.items() if name in kept and revision_of(secret)}
    for name, secret in revised.items():
        stored[name] = stored.get(name, _secret({"name": name}, {})) | {"data": secret.get("data", {})}
        stored[name]["metadata"].setdefault("labels", {})[REVISION] = str(revision_of(secret))
    if revised:
        local.set(Path(MANIFESTS, _SECRETS), _secrets_text(stored.values()))
        for file, content in _passwords(running, local):  # `prepare` writes the Secrets from them
            local.set(file, content)


def _copy_source(source: Document, own: Document, running: ClusterFiles, local: ClusterFiles) -> None:
    own |= {key: source[key] for key in ("endpoints", "publicKeys") if source.get(key)}
    failover = own.setdefault("failover", {})
    copied = ("candidates", "revision", "keepKeys", "adminSecretRef", "crashedAfter")
    failover |= {key: value for key, value in source["failover"].items() if key in copied}
    _set_optional(failover, "readReplicas", source["failover"].get("readReplicas", []))
    _set_modes(failover, running.config.source)
    if source.get("semiSync", True) != own.get("semiSync", True):
        own["semiSync"] = source.get("semiSync", True)

    def edit(settings: Document) -> None:
        _set_servers(settings, source)  # `prepare` would add a retired server again
        if running.config.source.failover.admin_user_file and not settings["failover"].get("admin_user_file"):
            settings["failover"] |= _ADMIN_FILES
            settings.pop("semi_sync", None)

    local.change_source(edit)
    if (path := local.config.source.public_key_file) is not None:
        local.add_keys(path, source.get("publicKeys", ()))


def _passwords(running: ClusterFiles, local: ClusterFiles) -> Iterator[tuple[Path, bytes]]:
    """Yield the files of a directory from which `add_manifests` takes logins, each with what the cluster has."""

    def logins(files: ClusterFiles, replicas: Path) -> tuple[Path | None, ...]:
        source = files.config.source
        return source.password_file, source.failover.admin_user_file, source.failover.admin_password_file, replicas

    theirs = logins(running, Path(USERS_DIRECTORY, REPLICAS_USER))
    for file, other in zip(logins(local, Path(REPLICAS_PASSWORD)), theirs, strict=True):
        content = other and running.read(other)
        if file and content and decode_password(content) != decode_password(local.read(file) or b""):
            yield file, content


def _read_secrets(directory: Path) -> dict[str, Document]:
    """Return the Secrets in a directory's manifests, by name. Raises ConfigError."""
    path = directory / MANIFESTS / _SECRETS
    try:
        found = yaml.safe_load_all(path.read_bytes()) if path.exists() else ()
        return {secret["metadata"]["name"]: secret for secret in found if secret}
    except (yaml.YAMLError, KeyError, TypeError):  # the error would quote a password
        raise ConfigError(str(path), ["expected Secrets. Correct the file, or delete it"]) from None


def _secrets_text(secrets: Iterable[Document]) -> bytes:
    return yaml.safe_dump_all(secrets, sort_keys=False, width=1000).encode()


def _set_servers(settings: Document, source: Document) -> None:
    """Give the section ``source`` of a configuration the servers and modes of ``spec.source``."""
    failover = source["failover"]
    settings["endpoints"] = [*map(str, _addresses(source["endpoints"]))]
    settings["failover"] = (settings.get("failover") or {}) | {
        "mode": failover["mode"].lower(),
        "rejoin": failover.get("rejoin", "Manual").lower(),
        "candidates": [*map(str, _addresses(failover.get("candidates", ())))],
    }
    _set_optional(settings["failover"], "read_replicas", [*map(str, _addresses(failover.get("readReplicas", ())))])
    _set_optional(settings["failover"], "crashed_after", failover.get("crashedAfter", ""))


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
