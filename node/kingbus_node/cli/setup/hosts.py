"""The checks and files of ``kingbus setup``: one directory for each host, to be installed as /etc/kingbus.

A node that is added later gets a copy of the first node's directory, with its own names and certificate. The
directories contain secrets, so only their owner can read them.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import itertools
import os
import secrets
import socket
import tempfile
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from typing import Final

import yaml

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.transport import certificates
from kingbus_node.config.loader import parse, read_document
from kingbus_node.config.schema import SourceSettings
from kingbus_node.source.checks import ReplicaIdentity, check_and_register
from kingbus_node.source.connection import QueryError, SourceConnection
from kingbus_node.source.errors import Refused
from kingbus_node.util import text_files
from kingbus_node.util.addresses import ADMIN_PORT, RAFT_PORT, Address
from kingbus_node.util.wakeup import Wakeup

REPLICAS_USER: Final = "repl"
UNIT: Final = "kingbus.service"
TRIAL_DATA: Final = "data"
"""The data directory, within its host's directory, of a node that is tried without being installed."""

_CONFIGURATION = "kingbus.yaml"
_CERTIFICATES = "certs"
_PEER = "peer"
_TLS = {"ca": f"{_PEER}/ca.crt", "cert": f"{_PEER}/tls.crt", "key": f"{_PEER}/tls.key"}
_PUBLIC_KEY_QUERY = "SHOW STATUS LIKE 'Caching_sha2_password_rsa_public_key'"
_HEARTBEAT = 30.0  # required by `check_and_register`, though no dump is started


class SetupError(Exception):
    """The requested setup would not work. The message is for the administrator."""


@dataclass(frozen=True, slots=True)
class SharedSettings:
    """The ports, `settings` (by section) and `files` (by path, including secrets) that all nodes share."""

    port: int
    settings: Mapping[str, Mapping[str, object]]
    files: Mapping[str, bytes]
    raft_port: int = RAFT_PORT
    admin_port: int = ADMIN_PORT

    @property
    def source_is_loopback(self) -> bool:
        """Whether the source has a loopback address, so that only nodes on its machine can reach it."""
        return any(endpoint.is_loopback for endpoint in parse(self.settings, Path(), {}).source.endpoints)


def probe_source(endpoint: Address, user: str, password: Path, port: int) -> tuple[str, SharedSettings]:
    """Check that a cluster can replicate from `endpoint`. Return the server's description and the shared settings.

    The server's public key is trusted on first use, as `mysql` does, and is pinned from then on. Raises SourceError.
    """
    settings = SourceSettings(endpoints=(endpoint,), user=user, password_file=password, get_public_key=True)
    connection = SourceConnection.open(endpoint, settings, Wakeup())
    try:
        taken = _used_server_ids(connection)
        ids = (number for number in itertools.count(100) if number not in taken)
        settings = settings.model_copy(update={"server_id": next(ids)})
        info = check_and_register(
            connection, settings, ReplicaIdentity(settings.server_id, str(uuid.uuid4())), _HEARTBEAT, None
        )
        _check_monitor_privilege(connection, info.flavor)
        keys = connection.query(_PUBLIC_KEY_QUERY) if info.flavor is Flavor.MYSQL else ()
    except Refused as error:
        if error.code is None:
            raise
        grant = f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}"
        raise SetupError(f"{error}. Run on the source: {grant}") from error
    finally:
        connection.close()
    source: dict[str, object] = {"endpoints": [str(endpoint)], "user": user, "password_file": "source.password"}
    allowed = "REPLICATION SLAVE, REPLICATION CLIENT"
    replicas = f"- {{user: {REPLICAS_USER}, password_file: {REPLICAS_USER}.password, privileges: [{allowed}]}}\n"
    written = {
        "source.password": text_files.read_password(password),
        f"{REPLICAS_USER}.password": secrets.token_urlsafe(18).encode(),
        "users.yaml": replicas.encode(),
        "token": secrets.token_urlsafe(24).encode(),
        UNIT: files("kingbus_node.cli.setup").joinpath(UNIT).read_bytes(),
    }
    if keys and keys[0][1]:
        source["public_key_file"] = "source.pem"
        written["source.pem"] = keys[0][1].encode()
    description = "; ".join((f"{info.flavor} {info.version}", *info.warnings))
    shared: dict[str, Mapping[str, object]] = {
        "node": {"data_dir": "/var/lib/kingbus"},
        "raft": {"tls": _TLS},
        "serve": {"server_id": next(ids)},
        "admin": {"token_file": "token", "tls": dict(_TLS)},
        "source": source | {"server_id": settings.server_id},
    }
    return description, SharedSettings(port, shared, written)


def _check_monitor_privilege(connection: SourceConnection, flavor: Flavor) -> None:
    """Raise Refused if the account lacks REPLICATION CLIENT, which MariaDB calls BINLOG MONITOR."""
    if flavor is Flavor.MYSQL:
        connection.query("SHOW BINARY LOGS")
        return
    # MariaDB blocks statements about existing binlogs while its commits wait for a semi-sync replica.
    with contextlib.suppress(QueryError):
        connection.query("SHOW BINLOG EVENTS IN 'no such file'")


def _used_server_ids(connection: SourceConnection) -> set[int]:
    """Return the server IDs of the source and, if the account may list them, of its replicas."""
    ids = {int(connection.query("SELECT @@GLOBAL.server_id")[0][0] or 0)}
    for statement in ("SHOW REPLICAS", "SHOW SLAVE HOSTS"):
        with contextlib.suppress(QueryError, Refused):
            return ids | {int(row[0] or 0) for row in connection.query(statement)}
    return ids


def resolve_hosts(hosts: Sequence[str], port: int, known: Sequence[str] = ()) -> list[str]:
    """Return those of `hosts` that are this machine. Raises SetupError if a host cannot be resolved, has the address of
    another or of a `known` host, or is this machine and a port that the node needs is in use.
    """
    found: dict[str, str] = {}
    for host in known:
        with contextlib.suppress(OSError, UnicodeError):  # the host may no longer exist
            found[_address(host)] = host
    local = []
    for host in hosts:
        if ":" in host:
            raise SetupError(f"{host}: expected a host without a port; for IPv6, use a host name")
        try:
            address = _address(host)
        except (OSError, UnicodeError) as error:
            raise SetupError(f"cannot resolve {host}: {error}") from error
        if address in found:
            raise SetupError(
                f"{found[address]} and {host} are the same machine ({address}): expected one for each node"
            )
        found[address] = host
        if _can_bind(address):
            local.append(host)
            for number in (port, RAFT_PORT, ADMIN_PORT):
                if not _can_bind(_listen_host(host), number):
                    raise SetupError(
                        f"{host} is this machine, and its port {number} is already in use: expected {port} "
                        f"(--port), {RAFT_PORT} and {ADMIN_PORT} to be free"
                    )
    return local


def _address(host: str) -> str:
    return str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])


def _can_bind(address: str, port: int = 0) -> bool:
    """Return whether `address` and `port` are free to bind, ignoring privileges. Port 0 tests for a local address."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind((address, port))
        except OSError as error:
            return error.errno == errno.EACCES
    return True


def check_reachable(hosts: Sequence[str]) -> None:
    """Raise SetupError if some hosts have loopback addresses and others do not."""
    loopback = [host for host in hosts if Address(host, 0).is_loopback]
    if loopback and len(loopback) < len(hosts):
        raise SetupError(f"{', '.join(loopback)} is a loopback address: expected an address that all nodes can reach")


def _listen_host(host: str) -> str:
    """Return the address that the node on `host` listens on: the wildcard, or `host` itself if it is a loopback
    address, so that several nodes can share a machine.
    """
    if Address(host, 0).is_loopback:
        return host
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return "::" if all(family == socket.AF_INET6 for family, *_ in found) else "0.0.0.0"


def known_hosts(directory: Path) -> list[str]:
    """Return the hosts that earlier setups have written to this directory."""
    return sorted(path.parent.name for path in directory.glob(f"*/{_CONFIGURATION}"))


def read_shared(home: Path) -> SharedSettings:
    file = home / _CONFIGURATION
    document = read_document(file)
    config = parse(document, home, {}, where=str(file))
    assert isinstance(document, dict)  # or `parse` would have refused it
    for section in ("admin", "serve"):  # each node has its own
        (document.get(section) or {}).pop("advertise", None)
    shared = (path for path in home.iterdir() if path.name not in (_PEER, _CONFIGURATION, TRIAL_DATA))
    paths = (path for top in shared for path in (top, *top.rglob("*")) if path.is_file())
    written = {str(path.relative_to(home)): path.read_bytes() for path in paths}
    settings = {section: values or {} for section, values in document.items()}
    raft_port = RAFT_PORT if config.raft.listen is None else config.raft.listen.port
    return SharedSettings(config.serve.listen.port, settings, written, raft_port, config.admin.listen.port)


def write(directory: Path, hosts: Sequence[str], shared: SharedSettings) -> None:
    """Write the directories of all new hosts, or of none. Raises CertificatesError, ConfigError or OSError."""
    taken = {_node_name(host) for host in known_hosts(directory)}
    documents = {}
    for host in hosts:
        name = host if _node_name(host) in taken else _node_name(host)
        taken.add(name)
        documents[host] = _configuration(host, name, shared)
        parse(documents[host], directory / host, {})  # validate before writing anything
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / ".gitignore").write_text("*\n")  # keeps the secrets out of a surrounding Git repository
    with tempfile.TemporaryDirectory(dir=directory) as staging:
        for host, document in documents.items():
            home = Path(staging) / host
            home.mkdir(mode=0o700)
            certificates.create_certificates(directory / _CERTIFICATES, [host])
            (directory / _CERTIFICATES / host).rename(home / _PEER)
            text = yaml.safe_dump(document, sort_keys=False, default_flow_style=None, width=1000)
            for file, content in {**shared.files, _CONFIGURATION: text.encode()}.items():
                (home / file).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                with os.fdopen(os.open(home / file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as new:
                    new.write(content)
        for host in hosts:
            (Path(staging) / host).rename(directory / host)


def _node_name(host: str) -> str:
    try:
        return str(ipaddress.ip_address(host)).replace(":", "-").strip("-")
    except ValueError:
        return host.partition(".")[0]


def _configuration(host: str, name: str, shared: SharedSettings) -> dict[str, object]:
    listen = _listen_host(host)
    own: dict[str, dict[str, object]] = {
        "node": {"name": name},
        "raft": {"listen": str(Address(listen, shared.raft_port)), "advertise": str(Address(host, shared.raft_port))},
        "serve": {"listen": str(Address(listen, shared.port))},
        "admin": {"listen": str(Address(listen, shared.admin_port))},
    }
    overrides = {section: own.get(section, {}) for section in shared.settings}
    return {
        section: {**overrides[section], **settings, **overrides[section]}
        for section, settings in shared.settings.items()
    }
