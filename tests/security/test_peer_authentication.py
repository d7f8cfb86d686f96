"""A peer that reaches the Raft port without a node certificate can neither change nor learn anything."""

import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID
from support.clusters.certificates import Authority
from support.nodes.processes import NodeProcess

from kingbus_node.cluster.options import TlsFiles
from kingbus_node.cluster.transport.certificates import CERTIFICATE, KEY, create_certificates
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import RaftError
from kingbus_node.store.log import Log
from security.rogue_peer import RoguePeer, tls_context

HOST = "127.0.0.1"
ROGUE_ADDRESS = f"{HOST}:1"
"""The address that the rogue peer claims. It is on this host, so that host name checks pass."""


class UnreachableSource:
    """An unreachable source."""

    public_key = None

    def __init__(self) -> None:
        self._reserved = ReservedPort()
        self.port = self._reserved.number


@pytest.fixture
def source() -> UnreachableSource:
    return UnreachableSource()


@pytest.fixture
def thief() -> Iterator[socket.socket]:
    """Listen at the address that the rogue peer tries to make the node's source."""
    with socket.create_server((HOST, 0)) as listener:
        yield listener


def files(directory: Path) -> TlsFiles:
    return TlsFiles(directory / "ca.crt", directory / CERTIFICATE, directory / KEY)


@pytest.fixture
def node(source: UnreachableSource, tmp_path: Path) -> Iterator[NodeProcess]:
    """Start a one-node cluster that others may join, with certificates like those from `kingbus certs`."""
    create_certificates(tmp_path / "certs", [HOST])
    own = files(tmp_path / "certs" / HOST)
    tls = {"ca": str(own.ca), "cert": str(own.cert), "key": str(own.key)}
    node = NodeProcess(source, tmp_path / "node", settings={"raft": {"tls": tls}})
    node.standalone = False
    try:
        node.start(ready=False)
        node.command("POST", "/v1/init", {"voters": 1})
        wait_until(lambda: endpoint(node) == f"{HOST}:{source.port}", 90, "its source", found=node.log_tail)
        yield node
    finally:
        node.kill()


def endpoint(node: NodeProcess) -> object:
    """Return the source endpoint that the node reads from, or tries to."""
    source = node.status(local=True)["source"]
    return source["endpoint"] if isinstance(source, dict) else None


def settings(node: NodeProcess) -> object:
    """Return the source settings in a stopped node's log."""
    log = Log.open(node.data / "log", segment_bytes=1 << 20)
    try:
        return log.state.metadata["source_settings"]
    finally:
        log.close()


def unauthorized_peers(directory: Path) -> Iterator[tuple[ssl.SSLContext | None, str | None]]:
    """Yield each unauthorized TLS context and its expected error, or None for any TLS error or disconnect."""
    yield None, None
    yield tls_context(None), None
    create_certificates(directory / "foreign", [HOST])
    yield tls_context(files(directory / "foreign" / HOST)), None
    own = directory / "certs" / HOST
    yield tls_context(TlsFiles(own / "ca.crt", own / "server.crt", own / "server.key")), None
    ours = Authority(directory / "certs")
    client, server = ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH
    for who, purposes in (("a replica", [client]), ("a server", [client, server]), ("somebody", [])):
        yield tls_context(ours.issue(who, [HOST], purposes)), "certificate is not a node certificate"


def take_over(node: NodeProcess, tls: ssl.SSLContext | None, source: str) -> None:
    with RoguePeer(node.raft_address, ROGUE_ADDRESS, tls) as rogue:
        rogue.take_over(source)


def test_peer_without_node_certificate_is_rejected(
    node: NodeProcess, source: UnreachableSource, thief: socket.socket, tmp_path: Path
) -> None:
    before = node.status(local=True)
    for tls, error in unauthorized_peers(tmp_path):
        with pytest.raises((OSError, RaftError), match=error):
            take_over(node, tls, f"{HOST}:{thief.getsockname()[1]}")
    after = node.status(local=True)
    assert (after["term"], after["role"]) == (before["term"], "leader")
    assert endpoint(node) == f"{HOST}:{source.port}"
    thief.setblocking(False)
    with pytest.raises(BlockingIOError):
        thief.accept()
    node.stop()
    known = settings(node)
    assert isinstance(known, dict)
    assert known["endpoints"] == [f"{HOST}:{source.port}"]


def test_peer_with_node_certificate_can_take_over(node: NodeProcess, thief: socket.socket, tmp_path: Path) -> None:
    """Positive control for the test above. It also shows why access to `kingbus certs` must be restricted."""
    mine = tls_context(files(tmp_path / "certs" / HOST))
    take_over(node, mine, f"{HOST}:{thief.getsockname()[1]}")
    thief.settimeout(90)
    thief.accept()[0].close()
