"""Keys and certificates generated at first start: validity, persistence, permissions, repair and reload."""

import base64
import errno
import logging
import shutil
import socket
import ssl
import stat
import threading
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from kingbus_node.serve import tls as tls_module
from kingbus_node.serve.keys import (
    CA_CERTIFICATE,
    PRIVATE_KEY,
    PUBLIC_KEY,
    SERVER_CERTIFICATE,
    SERVER_KEY,
    RsaPair,
    ensure_keys,
)
from kingbus_node.serve.tls import TlsContext, TlsError


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("keys") / "tls"
    ensure_keys(directory, certificate=True)
    return directory


def test_keys_are_generated_once(keys: Path) -> None:
    before = {path.name: path.read_bytes() for path in keys.iterdir()}
    ensure_keys(keys, certificate=True)
    assert {path.name: path.read_bytes() for path in keys.iterdir()} == before


def test_private_keys_are_readable_by_owner_only(keys: Path) -> None:
    for name in (PRIVATE_KEY, SERVER_KEY):
        assert stat.S_IMODE((keys / name).stat().st_mode) == 0o600
    assert stat.S_IMODE(keys.stat().st_mode) == 0o700


def test_missing_server_key_is_regenerated(keys: Path, tmp_path: Path) -> None:
    directory = tmp_path / "tls"
    shutil.copytree(keys, directory)
    (directory / SERVER_KEY).unlink()
    ensure_keys(directory, certificate=True)
    TlsContext(directory / SERVER_CERTIFICATE, directory / SERVER_KEY, None)


@pytest.mark.parametrize("name", [PRIVATE_KEY, PUBLIC_KEY, SERVER_CERTIFICATE, SERVER_KEY])
@pytest.mark.parametrize("damage", ["gone", "empty", "zeroed", "another"])
def test_corrupt_key_or_certificate_is_regenerated(keys: Path, tmp_path: Path, name: str, damage: str) -> None:
    """A power failure or a bad disk can leave such files. The intact pair is kept."""
    directory = tmp_path / "tls"
    shutil.copytree(keys, directory)
    path = directory / name
    intact = path.read_bytes()
    if damage == "gone":
        path.unlink()
    else:
        other = (keys / (SERVER_CERTIFICATE if name == PRIVATE_KEY else CA_CERTIFICATE)).read_bytes()
        path.write_bytes({"empty": b"", "zeroed": intact[:200] + bytes(len(intact) - 200), "another": other}[damage])
    ensure_keys(directory, certificate=True)
    TlsContext(directory / SERVER_CERTIFICATE, directory / SERVER_KEY, None)
    assert RsaPair(directory).public_pem == (directory / PUBLIC_KEY).read_bytes()
    untouched = SERVER_KEY if name in (PRIVATE_KEY, PUBLIC_KEY) else PRIVATE_KEY
    assert (directory / untouched).read_bytes() == (keys / untouched).read_bytes()


@pytest.mark.parametrize("number", ["n", "e", "d", "p", "q", "dmp1", "dmq1", "iqmp"])
def test_a_private_key_with_one_flipped_bit_is_refused(keys, tmp_path, number):
    key = serialization.load_pem_private_key((keys / PRIVATE_KEY).read_bytes(), None)
    private = key.private_numbers()
    value = getattr(private.public_numbers if number in "ne" else private, number)
    encoded = value.to_bytes((value.bit_length() + 7) // 8)
    der = bytearray(
        key.private_bytes(serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    der[der.index(encoded) + len(encoded) - 1] ^= 2
    lines = [b"-----BEGIN PRIVATE KEY-----\n", base64.encodebytes(der), b"-----END PRIVATE KEY-----\n"]
    (tmp_path / PRIVATE_KEY).write_bytes(b"".join(lines))
    with pytest.raises(ValueError, match="not a valid RSA key"):
        RsaPair(tmp_path)


def test_no_certificate_is_generated_when_one_is_configured(tmp_path: Path) -> None:
    ensure_keys(tmp_path, certificate=False)
    assert not (tmp_path / SERVER_KEY).exists()


def test_the_rsa_pair_decrypts_what_its_public_key_encrypts(keys: Path) -> None:
    pair = RsaPair(keys)
    assert pair.public_pem.startswith(b"-----BEGIN PUBLIC KEY-----\n")
    assert len(pair.public_pem) == 451  # as captured from MySQL 9.7.4
    public = serialization.load_pem_public_key(pair.public_pem)
    assert isinstance(public, rsa.RSAPublicKey)
    scheme = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)
    assert pair.decrypt(public.encrypt(b"secret\0", scheme)) == b"secret\0"
    assert pair.decrypt(b"x" * 256) is None
    assert pair.decrypt(b"short") is None


def handshake(server: ssl.SSLContext, client: ssl.SSLContext) -> str | None:
    """Run a TLS handshake and return the negotiated protocol version."""
    ours, theirs = socket.socketpair()

    def serve() -> None:
        with server.wrap_socket(theirs, server_side=True) as wrapped:
            wrapped.recv(1)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with client.wrap_socket(ours, server_hostname="localhost") as wrapped:
            wrapped.sendall(b"x")
            thread.join(10)  # the server fails if we hang up while it sends its session tickets
            return wrapped.version()
    finally:
        thread.join(10)


def test_generated_certificate_verifies_against_ca_and_hostname(keys: Path) -> None:
    server = TlsContext(keys / SERVER_CERTIFICATE, keys / SERVER_KEY, None).get()
    assert handshake(server, ssl.create_default_context(cafile=str(keys / CA_CERTIFICATE))) == "TLSv1.3"


def test_invalid_certificate_error_names_the_file(tmp_path: Path, keys: Path) -> None:
    (tmp_path / "bad.pem").write_text("nothing")
    with pytest.raises(TlsError, match=r"bad\.pem"):
        TlsContext(tmp_path / "bad.pem", keys / SERVER_KEY, None)
    with pytest.raises(TlsError, match=r"bad\.pem: expected CA certificates"):
        TlsContext(keys / SERVER_CERTIFICATE, keys / SERVER_KEY, tmp_path / "bad.pem")
    with pytest.raises(TlsError, match=r"missing\.pem"):
        TlsContext(tmp_path / "missing.pem", keys / SERVER_KEY, None)


def renewable(keys: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Path, TlsContext]:
    """Return a copy of the key directory and a context that checks it for changes on every use."""
    monkeypatch.setattr(tls_module, "_CHECK_SECONDS", 0.0)
    directory = tmp_path / "tls"
    shutil.copytree(keys, directory)
    return directory, TlsContext(directory / SERVER_CERTIFICATE, directory / SERVER_KEY, None)


def test_a_renewed_certificate_is_used_without_a_restart(
    keys: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    directory, context = renewable(keys, tmp_path, monkeypatch)
    first = context.get()
    assert context.get() is first
    (directory / SERVER_CERTIFICATE).write_text("damaged")
    with caplog.at_level(logging.ERROR):
        assert context.get() is first
    assert "keeping the previous one" in caplog.text
    for name in (SERVER_CERTIFICATE, SERVER_KEY):
        shutil.copy(keys / name, directory / "new")
        (directory / "new").replace(directory / name)
    assert context.get() is not first


def test_unreadable_renewed_certificate_is_retried(
    keys: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Read permission may be granted later, which changes neither the file's size nor its mtime."""
    directory, context = renewable(keys, tmp_path, monkeypatch)
    first = context.get()
    shutil.copy(keys / SERVER_KEY, directory / "new")
    (directory / "new").replace(directory / SERVER_KEY)

    def forbidden(*_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    with monkeypatch.context() as patch, caplog.at_level(logging.ERROR):
        patch.setattr(ssl.SSLContext, "load_cert_chain", forbidden)
        assert context.get() is first
        assert context.get() is first
    assert caplog.text.count("keeping the previous one") == 1
    assert context.get() is not first
