"""Converts between a cluster's files, and the BinlogCluster and Secrets that say the same."""

import base64
import copy
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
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
from kingbus_node.jobs.cluster_files.spec_standby import standby_section
from kingbus_node.jobs.cluster_files.spec_users import entry_of
from kingbus_node.jobs.cluster_files.yaml_edit import to_yaml
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.files import exists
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
    return exists(directory / MANIFESTS / _CLUSTER)


def add_manifests(files: ClusterFiles, name: str | None, reader: NodeAccount, admin: NodeAccount | None) -> None:
    """Add the manifests to the changes of `files`. An existing BinlogCluster keeps its other fields, and gives the
    name. Raises ConfigError and OSError.
    """
    # `name` is None without --kubernetes, when the manifests exist. `admin` is given only to set failover up.
    path = files.directory / MANIFESTS / _CLUSTER
    settings = files.config.source
    old = read_document(path) if exists(path) else None
    try:
        cluster = copy.deepcopy(old) if exists(path) else _new_cluster(str(name), files)
        if not isinstance(cluster, dict) or name not in (None, cluster["metadata"]["name"]):
            raise TypeError  # the file is no mapping, or is for a BinlogCluster with another name
        secrets = _update_cluster(cluster, files, settings, reader, admin)
    except (KeyError, TypeError, AttributeError, ValueError) as error:  # a person may have edited the file
        wanted = f"the BinlogCluster {name}" if name else "a BinlogCluster"
        raise ConfigError(
            str(path), [f"expected {wanted}. Correct the file, or choose another directory with --to"]
        ) from error
    if cluster != old:
        files.changes[path] = to_yaml(cluster)
    path = path.with_name(_SECRETS)
    text = _secrets_text(_with_revised(secrets, files.directory))
    if not exists(path) or path.read_bytes() != text:
        files.changes[path] = text


def _update_cluster(
    cluster: Document, files: ClusterFiles, settings: SourceSettings, reader: NodeAccount, admin: NodeAccount | None
) -> list[Document]:
    """Add new public keys to a BinlogCluster, and failover if there is an `admin`. Return the Secrets that it needs."""
    source = cluster["spec"]["source"]
    keys = _read_optional(files, settings.public_key_file)
    credentials = _login(reader)
    if keys:
        credentials["publicKey"] = keys
    secrets = [_secret(source["credentialsSecretRef"], credentials)]
    if listed := source.get("publicKeys"):  # if the spec lists keys, the Secret's are ignored, so add the new ones here
        listed += _new_keys(keys, "\n".join(listed).encode())
    ca = _read_optional(files, settings.tls.ca)
    reference = _ca_reference(cluster["metadata"]["name"])
    if ca and source.get("tls", {}).get("secretRef") == reference:  # any other Secret is the user's
        secrets.append(_secret(reference, {"ca.crt": ca}))
    if admin is not None:
        _add_failover(cluster, settings)
        secrets.append(_secret(source["failover"]["adminSecretRef"], _login(admin)))
    access = cluster["spec"].get("access", {})
    password = files.read(Path(REPLICAS_PASSWORD))
    # The account for replicas gets a Secret unless a person has removed its password file, or the user from the spec.
    if password is not None and any(user["name"] == REPLICAS_USER for user in access.get("users", ())):
        secrets.append(_secret(access["usersSecretRef"], {REPLICAS_USER: decode_password(password)}))
    return secrets


def _read_optional(files: ClusterFiles, path: Path | None) -> bytes:
    """Return the content of a file that a setting may name; nothing if it names none, or the file is missing."""
    if path is None:
        return b""
    return files.read(path) or b""


def _with_revised(secrets: Iterable[Document], directory: Path) -> Iterable[Document]:
    """Return the `secrets` together with what commands have put into the directory's Secrets, such as users.

    Such a Secret has a revision, which is raised if its values change.
    """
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
    """Return a BinlogCluster for the configuration in `files`. Settings at their default are left out, and so are the
    server ids, because the operator derives unique ones.
    """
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
    if settings.get_public_key:
        source["getPublicKey"] = True
    user: Document = {"name": REPLICAS_USER, **({"requireTls": True} if settings.tls.is_required else {})}
    storage: Document = {"size": "50Gi", **({"encryptedVolume": True} if files.config.storage.encrypted_volume else {})}
    return {
        "apiVersion": "kingbus.io/v1alpha1",
        "kind": "BinlogCluster",
        "metadata": {"name": name},
        "spec": {
            "source": source,
            "access": {"usersSecretRef": {"name": f"{name}-replicas"}, "users": [user]},
            "storage": storage,
            "bootstrap": {"continueArchive": True},
        },
    }


def _ca_reference(name: str) -> Document:
    return {"name": f"{name}-source-ca"}


def _add_failover(cluster: Document, settings: SourceSettings) -> None:
    """Turn failover on in a BinlogCluster, and add the servers of `settings` that it does not list yet."""
    source = cluster["spec"]["source"]
    if source.get("semiSync") is False:  # failover needs semi-sync, which is the default
        del source["semiSync"]
    failover = source.setdefault("failover", {})
    _set_modes(failover, settings)
    if settings.failover.crashed_after is not None:
        failover.setdefault("crashedAfter", _duration(settings.failover.crashed_after))
    if settings.failover.host_down_after is not None:
        failover.setdefault("hostDownAfter", f"{settings.failover.host_down_after:g}s")
    if settings.failover.purge_binlogs is not None:
        failover.setdefault("purgeBinlogs", str(settings.failover.purge_binlogs))
    candidates = failover.setdefault("candidates", [])
    readers = _addresses(failover.get("readReplicas", ()))
    added_readers = [server for server in settings.failover.read_replicas if server not in readers]
    listed = [*_addresses((*source["endpoints"], *candidates)), *readers, *added_readers]
    before = copy.deepcopy([*source["endpoints"], *candidates])
    candidates += _endpoints(server for server in settings.servers if server not in listed)
    promotable = [*source["endpoints"], *candidates]
    for entry, server in zip(promotable, _addresses(promotable), strict=True):
        entry.update(_promotion_fields(server, settings))
    if promotable != before or added_readers:
        _set_optional(failover, "readReplicas", _endpoints([*readers, *added_readers]))
        # Once the manifest has a revision, the API server accepts other servers only with a higher one.
        if "revision" in failover:
            failover["revision"] += 1
    failover.setdefault("adminSecretRef", _admin_reference(cluster["metadata"]["name"]))


def _set_optional(section: Document, key: str, value: Sized) -> None:
    """Set a list, a mapping or a text, or remove it if it is empty."""
    if value:
        section[key] = value
    else:
        section.pop(key, None)


def _set_modes(failover: Document, settings: SourceSettings) -> None:
    """Copy the failover mode and ``rejoin`` into ``spec.source.failover``. Turning failover off keeps the Service."""
    was_on = failover.get("mode", "Off") != "Off"
    failover["mode"] = settings.failover.mode.capitalize()
    if failover["mode"] == "Off":
        if was_on:
            failover["keepService"] = True  # applications may write through it
        return
    failover.pop("keepService", None)
    if settings.failover.rejoin != "manual" or "rejoin" in failover:  # Manual is the default
        failover["rejoin"] = settings.failover.rejoin.capitalize()
    _set_optional(failover, "acceptDifferences", [*settings.failover.accept_differences])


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
    reading_id, serving_id = server_ids
    reader = _SpecReader(cluster, read_secret)
    source = reader.source_section(reading_id)
    reader.add_users()
    serve = {"server_id": serving_id, "users_file": USERS_DIRECTORY}
    configuration = to_yaml({"serve": serve, "source": source, "admin": {"token_file": TOKEN}})
    return reader.files | {CONFIGURATION: configuration}, reader.keys


class _SpecReader:
    """Collects the files that stand for the values in a BinlogCluster's Secrets. Methods raise ConfigError.

    :ivar files: the content of each file so far, by name
    :ivar keys: for each file outside `USERS_DIRECTORY` that a job may write, its place in a Secret
    """

    def __init__(self, cluster: Document, read_secret: ReadSecret) -> None:
        self._cluster = cluster
        self._read_secret = read_secret
        self._users_secret = users_secret(cluster)
        self._source = cluster["spec"]["source"]
        self._passwords = read_secret(self._users_secret)
        self.files = {f"{USERS_DIRECTORY}/{key}": value for key, value in self._passwords.items()}
        self.keys: dict[str, SecretKey] = {}

    def source_section(self, server_id: object) -> Document:
        """Return the configuration's section ``source``, and add the files that it names."""
        source = self._source
        user, password = self._add_account(source["credentialsSecretRef"], "source.user", SOURCE_PASSWORD)
        settings: Document = {
            "user_file": user,
            "password_file": password,
            "server_id": server_id,
            "get_public_key": source.get("getPublicKey", False),
            "semi_sync": source.get("semiSync", True),
        }
        _set_servers(settings, source)
        self._add_admin_account(settings["failover"])
        if trusted := _trusted_keys(source, self._read_secret):
            self.files[PUBLIC_KEYS] = trusted
            settings["public_key_file"] = PUBLIC_KEYS
        settings["tls"] = self._tls_section()
        if "standby" in source:
            settings["standby"], files = standby_section(source["standby"], self._read_secret)
            self.files |= files
        return settings

    def add_users(self) -> None:
        """Add the list of the spec's users, and the passwords of their accounts on the source."""

        def query_file(place: SecretKey) -> str:
            return os.path.relpath(self._add_writable(f"query-as.{len(self.keys)}", place), USERS_DIRECTORY)

        users = self._cluster["spec"].get("access", {}).get("users", ())
        entries = [entry_of(user, self._passwords, query_file) for user in users]
        # The Secret's own list overrides the spec's.
        self.files.setdefault(f"{USERS_DIRECTORY}/{USERS}", to_yaml(entries))

    def _add_admin_account(self, failover: Document) -> None:
        """Add the files of the account that manages servers. Name them in the section `failover` if the pods use it."""
        spec = self._source["failover"]
        reference = spec.get("adminSecretRef")
        # With failover off, the pods use the account only with `keepService`, to poll the source for its Service.
        if spec["mode"] == "Off" and not (reference and spec.get("keepService")):
            if failover["rejoin"] == "manual":  # the CRD's default must not replace that of `candidates add`
                del failover["rejoin"]
            # Turning failover on names these files, and may have begun to.
            reference = reference or _admin_reference(self._cluster["metadata"]["name"])
            self._add_account(reference, *_ADMIN_FILES.values(), is_used=False)
        elif reference:  # without one, the account that reads the binlog also manages the servers
            user, password = self._add_account(reference, *_ADMIN_FILES.values())
            failover["admin_user_file"] = user
            failover["admin_password_file"] = password

    def _tls_section(self) -> Document:
        """Return the section ``source.tls``, and add its CA and its client certificate."""
        mode = self._source.get("tls", {}).get("mode", "Preferred")
        reference = self._source.get("tls", {}).get("secretRef")
        verifying_modes = {in_spec: in_file for in_file, in_spec in _TLS_MODES.items()}
        tls: Document = {"mode": verifying_modes.get(mode, mode.lower())}
        if mode in verifying_modes:
            tls["ca"] = self._add_required(SOURCE_CA, reference, reference.get("caKey", "ca.crt"))
        # With caKey, the Secret may hold a server's certificate and private key, which the pods do not get.
        if (
            reference
            and "caKey" not in reference
            and self._read_secret(reference["name"]).keys() >= {"tls.crt", "tls.key"}
        ):
            tls["cert"] = self._add_required("tls.crt", reference, "tls.crt")
            tls["key"] = self._add_required("tls.key", reference, "tls.key")
        return tls

    def _add_account(self, reference: Document, user: str, password: str, *, is_used: bool = True) -> tuple[str, str]:
        """Add an account's two files, as `user` and `password` unless their keys have files, and return their names.

        If the account `is_used`, its Secret must have both values.
        """
        user_key = reference.get("usernameKey", "username")
        password_key = reference.get("passwordKey", "password")
        if "username" in reference:  # the spec names the account, and the Secret has only its password
            self.files[user] = reference["username"].encode()
        else:
            user = self._add_writable(user, SecretKey(reference["name"], user_key))
        password = self._add_writable(password, SecretKey(reference["name"], password_key))
        if is_used:
            for name, key in ((user, user_key), (password, password_key)):
                if not self.files.get(name):  # the key is missing or empty, so this raises the error that names it
                    self._add_required(name, reference, key)
        return user, password

    def _add_required(self, name: str, reference: Document, key: str) -> str:
        """Add a file with the value of a key that the Secret must have, and return its name."""
        if not (value := self._read_secret(reference["name"]).get(key)):
            raise ConfigError(f"Secret {reference['name']}", [f"expected the key {key}. Add it"])
        self.files[name] = value
        return name

    def _add_writable(self, name: str, place: SecretKey) -> str:
        """Return the file of a Secret's key. If it has none yet, add it as `name`, with the files of its rotation.

        Each key gets only one file, so that accounts with the same password change together.
        """
        if place.secret == self._users_secret:  # each key of that Secret has a file already
            return f"{USERS_DIRECTORY}/{place.key}"
        for other, other_place in self.keys.items():
            if other_place == place:
                return other
        values = self._read_secret(place.secret)
        files = [name, *map(str, companions(Path(name)))]
        keys = [place.key, *map(str, companions(Path(place.key)))]
        for file, key in zip(files, keys, strict=True):
            self.keys[file] = SecretKey(place.secret, key)
            if key in values:
                self.files[file] = values[key]
        return name


def changed_source(cluster: Document, files: ClusterFiles, read_secret: ReadSecret) -> Document:
    """Return ``spec.source`` with the servers, modes and public keys that `files_of` has after a command."""
    source = cluster["spec"]["source"]
    settings = files.config.source
    changed: Document = copy.deepcopy(source)
    failover = changed["failover"]
    _set_modes(failover, settings)
    endpoints = _promotable(settings.endpoints, settings)
    candidates = _promotable(settings.failover.candidates, settings)
    if (endpoints, candidates) != (_without_false(source["endpoints"]), _without_false(failover.get("candidates", ()))):
        changed["endpoints"] = endpoints
        failover["candidates"] = candidates
    _set_optional(failover, "readReplicas", _endpoints(settings.failover.read_replicas))
    if settings.semi_sync != source.get("semiSync", True):
        changed["semiSync"] = settings.semi_sync
    # The command is turning failover on, with an account that manages servers.
    if settings.failover.mode != "off" and source["failover"]["mode"] == "Off" and settings.failover.admin_user_file:
        failover.setdefault("adminSecretRef", _admin_reference(cluster["metadata"]["name"]))
    keys = _read_optional(files, settings.public_key_file)
    if _new_keys(keys, _trusted_keys(source, read_secret)):  # the command has added a server with a key of its own
        listed = source.get("publicKeys", [])  # as they are written: the API server compares the text
        changed["publicKeys"] = listed + _new_keys(keys, "\n".join(listed).encode())
        failover["keepKeys"] = True  # removing a key then needs a higher revision too
    if changed != source:
        failover["revision"] = failover.get("revision", 0) + 1
    return changed


def describes(local: ClusterFiles, name: str, running: ClusterFiles) -> bool:
    """Return whether a directory has the manifests of the cluster that `running` was read from.

    Another namespace may have a cluster of the same name, but hardly with the same password.
    """
    if not local.exists or not has_manifests(local.directory):
        return False
    # An account without a password file gets a name that no file has, and so matches no password.
    own = local.config.source.password_file or Path("none")
    file = running.config.source.password_file or Path("none")
    # During a rotation, the directory may still have the old password.
    passwords = {decode_password(running.read(one) or b"") for one in (file, companions(file).old)} - {b""}
    match read_document(local.directory / MANIFESTS / _CLUSTER):
        case {"metadata": {"name": found}, "spec": {"source": {}}}:
            return bool(found == name) and decode_password(local.read(own) or b"") in passwords
    return False


def copy_changes(
    cluster: Document, secrets: Mapping[str, Document], running: ClusterFiles, local: ClusterFiles
) -> None:
    """Copy what commands have changed in the cluster to the directory `local`, which `describes` it.

    Those are the parts of the spec whose revision is higher than in the manifest, and the `secrets` with a revision.
    """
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
    # Copy only the Secrets that the directory has or that a command may have created. A Secret has a revision once a
    # command has changed it.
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
    """Copy the servers, modes and keys of the cluster's ``spec.source`` to the manifest's `own`, and to its files."""
    own |= {key: source[key] for key in ("endpoints", "publicKeys") if source.get(key)}
    failover = own.setdefault("failover", {})
    copied = ("candidates", "revision", "keepKeys", "adminSecretRef", "crashedAfter", "hostDownAfter", "purgeBinlogs")
    failover |= {key: value for key, value in source["failover"].items() if key in copied}
    _set_optional(failover, "readReplicas", source["failover"].get("readReplicas", []))
    _set_modes(failover, running.config.source)
    if source.get("semiSync", True) != own.get("semiSync", True):
        own["semiSync"] = source.get("semiSync", True)

    def edit(settings: Document) -> None:
        _set_servers(settings, source)  # `prepare` would add a retired server again
        # Failover has been turned on in the cluster. It needs semi-sync, which is the default.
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
        # A setting may name no file on either side, such as those of the admin account without failover.
        if file and content and decode_password(content) != decode_password(local.read(file) or b""):
            yield file, content


def _read_secrets(directory: Path) -> dict[str, Document]:
    """Return the Secrets in a directory's manifests, by name. Raises ConfigError."""
    path = directory / MANIFESTS / _SECRETS
    try:
        found = yaml.safe_load_all(path.read_bytes()) if exists(path) else ()
        return {secret["metadata"]["name"]: secret for secret in found if secret}
    except yaml.YAMLError, KeyError, TypeError:  # the error would quote a password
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
    _set_optional(settings["failover"], "host_down_after", failover.get("hostDownAfter", ""))
    _set_optional(settings["failover"], "purge_binlogs", failover.get("purgeBinlogs", ""))
    _set_optional(settings["failover"], "accept_differences", failover.get("acceptDifferences", []))
    entries = [*source["endpoints"], *failover.get("candidates", ())]
    by_address = dict(zip(map(str, _addresses(entries)), entries, strict=True))
    priorities = {server: entry["priority"] for server, entry in by_address.items() if "priority" in entry}
    _set_optional(settings["failover"], "priorities", priorities)
    manual_only = [server for server, entry in by_address.items() if entry.get("manualOnly")]
    _set_optional(settings["failover"], "manual_only", manual_only)


def _trusted_keys(source: Document, read_secret: ReadSecret) -> bytes:
    """Return the servers' public keys as PEM: those in ``spec.source``, or else those in the credentials' Secret."""
    listed = "\n".join(source.get("publicKeys", ())).encode()
    return listed or read_secret(source["credentialsSecretRef"]["name"]).get("publicKey", b"")


def _new_keys(keys: bytes, known: bytes) -> list[str]:
    """Return the PEM blocks in `keys` whose key is not among the `known` ones."""
    old = parse_keys(known)
    return [pem.decode() for pem in _PEM_KEY.findall(keys) if any(key not in old for key in parse_keys(pem))]


def _addresses(endpoints: Iterable[Document]) -> list[Address]:
    return [Address(one["host"], int(one.get("port", MYSQL_PORT))) for one in endpoints]


def _endpoints(addresses: Iterable[Address]) -> list[Document]:
    return [{"host": address.host, "port": address.port} for address in addresses]


def _promotable(addresses: Iterable[Address], settings: SourceSettings) -> list[Document]:
    """Return the entries of ``endpoints`` or ``candidates`` for these servers."""
    return [{"host": one.host, "port": one.port, **_promotion_fields(one, settings)} for one in addresses]


def _promotion_fields(server: Address, settings: SourceSettings) -> Document:
    """Return a server's ``priority`` and ``manualOnly``, each only if it is set."""
    fields: Document = {}
    if server in settings.failover.priorities:
        fields["priority"] = settings.failover.priorities[server]
    if server in settings.failover.manual_only:
        fields["manualOnly"] = True
    return fields


def _without_false(entries: Iterable[Document]) -> list[Document]:
    """Drop ``manualOnly: false``, which a configuration file cannot tell from an absent field."""
    return [{key: value for key, value in entry.items() if value is not False} for entry in entries]


def _login(account: NodeAccount) -> dict[str, bytes]:
    return {"username": account.user.encode(), "password": account.password}


def _secret(reference: Document, data: Mapping[str, bytes]) -> Document:
    encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": reference["name"]}, "data": encoded}
