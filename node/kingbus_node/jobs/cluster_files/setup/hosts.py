"""The checks and files of ``kingbus setup``: one directory for each host.

A new host's directory is a whole copy, with its own names and certificates.
The directories contain secrets, so only their owner can read them.
"""

import contextlib
import copy
import errno
import ipaddress
import secrets
import socket
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path

from kingbus_node.cluster.transport import certificates
from kingbus_node.config.loader import parse
from kingbus_node.config.schema import SourceSettings
from kingbus_node.jobs.cluster_files.files import (
    CONFIGURATION,
    ClusterFiles,
    Document,
    create_private_directory,
    known_hosts,
    write_private,
)
from kingbus_node.jobs.cluster_files.layout import BACKUP_UNITS, CERTIFICATES, PEER, UNIT
from kingbus_node.jobs.cluster_files.yaml_edit import edited_yaml, to_yaml
from kingbus_node.util.addresses import ADMIN_PORT, RAFT_PORT, Address
from kingbus_node.util.problems import ProblemError
from kingbus_node.util.read_token import READ_TOKEN
from kingbus_node.util.suggestions import shell_words


class SetupError(ProblemError):
    """The requested setup would not work. The message is for the administrator."""


@dataclass(frozen=True, slots=True)
class SharedSettings:
    """The ports, `settings` (by section) and `files` (by path, including secrets) that all nodes share."""

    port: int
    settings: Mapping[str, Mapping[str, object]]
    files: Mapping[str, bytes]
    raft_port: int = RAFT_PORT
    admin_port: int = ADMIN_PORT
    model: bytes = b""
    """Another host's configuration. A new one is written alike, so that one ``sed`` changes both."""

    @property
    def source(self) -> SourceSettings:
        return SourceSettings.model_validate(self.settings["source"], context={"base": Path()})

    @property
    def source_is_loopback(self) -> bool:
        """Whether the source or a candidate has a loopback address, which only nodes on its machine can reach."""
        return any(server.is_loopback for server in (*self.source.servers, *self.source.standby.endpoints))


def shared_sections(document: Document) -> Document:
    """Return a configuration's sections for a further host. This removes the advertised addresses from `document`."""
    for section in ("admin", "serve"):  # each node has its own
        (document.get(section) or {}).pop("advertise", None)
    return {section: values or {} for section, values in document.items()}


def for_hosts(port: int, settings: Mapping[str, Mapping[str, object]], written: Mapping[str, bytes]) -> SharedSettings:
    """Return the settings and files of a node, with what it needs to be installed on a host."""
    installed: dict[str, Mapping[str, object]] = {
        "node": {"data_dir": "/var/lib/kingbus"},
        "raft": {"tls": _tls(certificates.CERTIFICATE, certificates.KEY)},
        "serve": {},
        "admin": {
            "token_file": "token",
            "read_token_file": READ_TOKEN,
            "tls": _tls(certificates.SERVER_CERTIFICATE, certificates.SERVER_KEY),
        },
    }
    merged = {name: {**settings.get(name, {}), **installed.get(name, {})} for name in (*installed, *settings)}
    tokens = {name: secrets.token_urlsafe(24).encode() for name in ("token", READ_TOKEN)}
    return SharedSettings(port, merged, {**tokens, **written, UNIT: _unit(UNIT)})


def add_backup_units(cluster: ClusterFiles) -> None:
    """Add the units of scheduled backups, unless the directory has them: people edit them."""
    for name in BACKUP_UNITS:
        cluster.add(Path(name), _unit(name))


def _unit(name: str) -> bytes:
    return files("kingbus_node.jobs.cluster_files.setup").joinpath(name).read_bytes()


def _tls(certificate: str, key: str) -> dict[str, str]:
    return {"ca": f"{PEER}/{certificates.CA_CERTIFICATE}", "cert": f"{PEER}/{certificate}", "key": f"{PEER}/{key}"}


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
            raise SetupError(f"cannot resolve {host}", cause=error) from error
        if address in found:
            raise SetupError(
                f"{found[address]} and {host} are the same machine ({address}): expected one for each node"
            )
        found[address] = host
        if _can_bind(address):  # the host is this machine
            local.append(host)
            for number in (port, RAFT_PORT, ADMIN_PORT):
                if not _can_bind(_listen_host(host), number):
                    raise SetupError(
                        f"{host} is this machine, and its port {number} is already in use: expected {port} "
                        f"(--port), {RAFT_PORT} and {ADMIN_PORT} to be free"
                    )
    return local


def check_servers_ports(hosts: Sequence[str], shared: SharedSettings) -> None:
    """Raise SetupError if a node would listen on the host and port of a database server."""
    nodes = {_address(host): host for host in hosts}
    for server in (*shared.source.servers, *shared.source.standby.endpoints):
        with contextlib.suppress(OSError, UnicodeError):  # only the nodes need to resolve a server's name
            if server.port == shared.port and (host := nodes.get(_address(server.host))):
                raise SetupError(
                    f"the node on {host} would use the port of the database server {server}",
                    advice=f"Give the nodes another port, as with --port {shell_words(server.port + 1)}",
                )


def is_this_machine(host: str) -> bool:
    try:
        return _can_bind(_address(host))
    except OSError, UnicodeError:
        return False


def _address(host: str) -> str:
    return str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])


def _can_bind(address: str, port: int = 0) -> bool:
    """Return whether `address` and `port` are free to bind, ignoring privileges. Port 0 tests for a local address."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind((address, port))
        except OSError as error:
            return error.errno == errno.EACCES  # a privileged port, which only this user may not bind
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


def read_shared(cluster: ClusterFiles) -> SharedSettings:
    """Return what a further host gets: the files and settings of a host without its own, or else of the first."""
    host = min(cluster.hosts, key=lambda host: bool(cluster.overrides(host)))
    config = cluster.config_of(host)
    own = {PEER, *cluster.own_certificates()}  # a directory and files, of which the new host needs its own
    written = {
        name: data
        for name, data in cluster.contents(host).items()
        if name not in own and Path(name).parts[0] not in own
    }
    settings = shared_sections(copy.deepcopy(cluster.document(host)))
    raft_port = RAFT_PORT if config.raft.listen is None else config.raft.listen.port
    return SharedSettings(
        config.serve.listen.port, settings, written, raft_port, config.admin.listen.port, cluster.text(host)
    )


def write(directory: Path, hosts: Sequence[str], shared: SharedSettings) -> None:
    """Write the directories of all new hosts, or of none. Raises CertificatesError, ConfigError or OSError."""
    taken = {_node_name(host) for host in known_hosts(directory)}
    documents = {}
    for host in hosts:
        name = _node_name(host)
        if name in taken:  # another domain has a host of that name
            name = host
        taken.add(name)
        documents[host] = _configuration(host, name, shared)
        parse(documents[host], directory / host, {})  # validate before writing anything
    create_private_directory(directory)
    with tempfile.TemporaryDirectory(dir=directory) as staging:
        for host, document in documents.items():
            home = Path(staging) / host
            home.mkdir(mode=0o700)
            certificates.create_certificates(directory / CERTIFICATES, [host])
            (directory / CERTIFICATES / host).rename(home / PEER)
            # A new cluster has no host whose file could be the model.
            text = edited_yaml(shared.model, document) if shared.model else to_yaml(document)
            for file, content in {**shared.files, CONFIGURATION: text}.items():
                write_private(home / file, content)
        for host in hosts:
            (Path(staging) / host).rename(directory / host)


def _node_name(host: str) -> str:
    """Return a host name without its domain, or an IP address with dashes in place of its colons."""
    try:
        return str(ipaddress.ip_address(host)).replace(":", "-").strip("-")
    except ValueError:
        return host.partition(".")[0]


def _configuration(host: str, name: str, shared: SharedSettings) -> dict[str, object]:
    """Return a host's configuration: the shared settings, with its own name and addresses."""
    listen = _listen_host(host)
    own: dict[str, dict[str, object]] = {
        "node": {"name": name},
        "raft": {"listen": str(Address(listen, shared.raft_port)), "advertise": str(Address(host, shared.raft_port))},
        "serve": {"listen": str(Address(listen, shared.port))},
        "admin": {"listen": str(Address(listen, shared.admin_port))},
    }
    document: dict[str, object] = {}
    for section, settings in shared.settings.items():
        overrides = own.get(section, {})
        # The host's own keys come first in the file, and their values replace the shared ones.
        document[section] = {**overrides, **settings, **overrides}
    return document
