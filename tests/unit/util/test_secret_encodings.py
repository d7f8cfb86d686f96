"""Tokens, passwords, keys and certificates as editors and shells save them."""

import codecs
import hashlib
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from support.saved_files import in_every_encoding

from kingbus_node.cluster.options import TlsFiles
from kingbus_node.cluster.transport import certificates
from kingbus_node.cluster.transport.tls import PeerTls
from kingbus_node.config.schema import SourceSettings, SourceTls
from kingbus_node.dbserver.client.connection import read_password, read_user, tls_context
from kingbus_node.dbserver.errors import Refused
from kingbus_node.serve.tls import TlsContext
from kingbus_node.util import text_files
from kingbus_node.util.certificates import earliest_expiry
from kingbus_node.util.tokens import TokenError, TokenFile


@pytest.fixture
def host(tmp_path):
    certificates.create_certificates(tmp_path, ["localhost"])
    return tmp_path / "localhost"


@in_every_encoding
def test_token_user_and_password_are_read_in_every_encoding(tmp_path, encode):
    file = tmp_path / "file"
    file.write_bytes(encode("sécret \n"))
    assert TokenFile(file).read() == "sécret"
    assert read_user(SourceSettings(endpoints=["db:1"], user_file=file)) == "sécret"
    assert read_password(file) == "sécret ".encode()


@pytest.mark.parametrize("content", [b"# comment\ns3cret\n", b"s3c\0ret", b"\xff\xfes3cret!"])
def test_unusable_token_is_refused_without_quoting_it(tmp_path, content):
    (tmp_path / "token").write_bytes(content)
    with pytest.raises(TokenError, match="expected a text file with the token") as caught:
        TokenFile(tmp_path / "token").read()
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    ("password", "hint"),
    [
        ("", "is empty"),
        ("a ", "has trailing spaces"),
        ("a\u00a0", "has trailing spaces"),
        ("\ta", "has leading spaces"),
        ("a\nb", "contains a line break"),
        ('"a"', "is in quotes"),
        ("a b'", ""),
    ],
)
def test_password_hint(password, hint):
    assert text_files.password_hint(password.encode()).partition(",")[0] == hint


@in_every_encoding
def test_certificates_and_keys_are_read_in_every_encoding(host, encode):
    ca, cert, key = host / "ca.crt", host / "tls.crt", host / "tls.key"
    fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(cert.read_text())).digest()
    end = x509.load_pem_x509_certificate(cert.read_bytes()).not_valid_after_utc.timestamp()
    authority = ssl.PEM_cert_to_DER_cert(ca.read_text())
    for file in (ca, cert, key, host.parent / "ca.crt", host.parent / "ca.key"):
        file.write_bytes(encode(file.read_text()))
    served = TlsContext(cert, key, ca).get()
    assert served.fingerprint == fingerprint
    source = tls_context(SourceTls(mode="verify-ca", ca=ca, cert=cert, key=key))
    for context in (served, source, PeerTls(TlsFiles(ca, cert, key)).client()):
        assert context.get_ca_certs(binary_form=True) == [authority]
    assert earliest_expiry([cert]) == end
    certificates.create_certificates(host.parent, ["other"])
    assert ssl.PEM_cert_to_DER_cert((host.parent / "other" / "ca.crt").read_text()) == authority


def test_bundle_of_files_with_byte_order_marks_keeps_every_ca(host, tmp_path):
    certificates.create_certificates(tmp_path / "second", ["localhost"])
    parts = [(directory / "ca.crt").read_bytes() for directory in (host, tmp_path / "second")]
    (tmp_path / "bundle").write_bytes(b"".join(codecs.BOM_UTF8 + part for part in parts))
    assert len(tls_context(SourceTls(mode="verify-ca", ca=tmp_path / "bundle")).get_ca_certs()) == 2


def test_key_with_passphrase_is_refused_without_a_prompt(host):
    key = serialization.load_pem_private_key((host / "tls.key").read_bytes(), None)
    locked = serialization.BestAvailableEncryption(b"phrase")
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked)
    (host / "tls.key").write_bytes(pem)
    with pytest.raises(Refused, match="the private key has a passphrase"):
        tls_context(SourceTls(cert=host / "tls.crt", key=host / "tls.key"))
