"""Which peer certificates are valid for which addresses, and how certificates are reloaded."""

import errno
import logging
import shutil
import ssl
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from kingbus_node.cluster.options import TlsFiles
from kingbus_node.cluster.transport.tls import PeerTls, check_key_usages, check_names
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.serve.keys import CA_CERTIFICATE, SERVER_CERTIFICATE, SERVER_KEY, ensure_keys
from kingbus_node.util.pki import NODE, SERVER_AND_CLIENT


@pytest.mark.parametrize(
    ("names", "address"),
    [
        (["node-1.kingbus.svc"], "node-1.kingbus.svc:7401"),
        (["NODE-1.Kingbus.svc"], "node-1.kingbus.svc.:7401"),
        (["other", "*.kingbus.svc"], "node-1.kingbus.svc:7401"),
        (["10.0.0.1"], "10.0.0.1:7401"),
        (["2001:db8::1"], "[2001:DB8:0::1]:7401"),
    ],
)
def test_matching_certificate_name_is_accepted(names: list[str], address: str) -> None:
    check_names(names, address)


@pytest.mark.parametrize(
    ("names", "address"),
    [
        ([], "node-1:7401"),
        (["node-2"], "node-1:7401"),
        (["*.kingbus.svc"], "a.b.kingbus.svc:7401"),
        (["*.kingbus.svc"], "kingbus.svc:7401"),
        (["*.svc"], "node-1.kingbus.svc:7401"),
        (["*"], "node-1:7401"),
        (["*."], "node-1:7401"),
        (["node-*.kingbus.svc"], "node-1.kingbus.svc:7401"),
        (["10.0.0.10"], "10.0.0.1:7401"),
        (["*.0.0.1"], "10.0.0.1:7401"),
        (["node-1"], "no address"),
    ],
)
def test_mismatched_certificate_name_is_refused(names: list[str], address: str) -> None:
    with pytest.raises(ProtocolError):
        check_names(names, address)


NOTHING: frozenset[x509.ObjectIdentifier] = frozenset()
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


@pytest.mark.parametrize(
    ("theirs", "own"),
    [
        (NOTHING, NOTHING),
        (SERVER_AND_CLIENT, NOTHING),
        (SERVER_AND_CLIENT, SERVER_AND_CLIENT),
        (SERVER_AND_CLIENT | {NODE}, SERVER_AND_CLIENT | {NODE}),
    ],
)
def test_node_key_usages_are_accepted(
    theirs: frozenset[x509.ObjectIdentifier], own: frozenset[x509.ObjectIdentifier]
) -> None:
    check_key_usages(theirs, own)


@pytest.mark.parametrize(
    ("theirs", "own"),
    [
        (NOTHING, SERVER_AND_CLIENT),
        (frozenset({CLIENT}), NOTHING),
        (frozenset({SERVER}), NOTHING),
        (SERVER_AND_CLIENT, SERVER_AND_CLIENT | {NODE}),
        (frozenset({CLIENT, NODE}), SERVER_AND_CLIENT | {NODE}),
    ],
)
def test_other_key_usages_are_refused(
    theirs: frozenset[x509.ObjectIdentifier], own: frozenset[x509.ObjectIdentifier]
) -> None:
    with pytest.raises(ProtocolError, match="not a node certificate"):
        check_key_usages(theirs, own)


def test_unreadable_certificate_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The permissions may be fixed after the file is replaced, which changes neither its size nor its mtime."""
    ensure_keys(tmp_path, certificate=True)
    peers = PeerTls(TlsFiles(tmp_path / CA_CERTIFICATE, tmp_path / SERVER_CERTIFICATE, tmp_path / SERVER_KEY))
    first = peers.client()
    shutil.copy(tmp_path / SERVER_KEY, tmp_path / "new")
    (tmp_path / "new").replace(tmp_path / SERVER_KEY)

    def forbidden(*_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    with monkeypatch.context() as patch, caplog.at_level(logging.ERROR):
        patch.setattr(ssl.SSLContext, "load_cert_chain", forbidden)
        assert peers.client() is first
        assert peers.client() is first
    assert caplog.text.count("keeping the previous one") == 1
    assert peers.client() is not first
