"""Issues all X.509 certificates of a node. It is slow to import, so import it only where it is needed."""

from __future__ import annotations

import datetime
import ipaddress
import socket
from collections.abc import Iterable
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

NODE: Final = x509.ObjectIdentifier("2.25.292987182971989500949162907517231884886")
"""The extended key usage "Kingbus node": an OID derived from a UUID (ITU-T X.667)."""
SERVER_AND_CLIENT: Final = frozenset({ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH})
_VALIDITY: Final = datetime.timedelta(days=3650)
"""Long, because nothing renews these certificates, and an unexpected expiry would stop the cluster."""
_BACKDATE: Final = datetime.timedelta(days=1)  # allows for clock skew

_Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
_NOT_A_CA: Final = x509.BasicConstraints(ca=False, path_length=None)


def issue_node_ca(key: _Key) -> x509.Certificate:
    """Return the CA certificate for ``raft.tls``. Its name is unique: TLS libraries look up an issuer by name."""
    serial = x509.random_serial_number()
    name = _common_name(f"Kingbus nodes CA {serial % 10**8:08}")
    constraints = x509.BasicConstraints(ca=True, path_length=0)
    extensions = [*_key_ids(key, key), constraints, _key_usage(sign_certificates=True)]
    return _sign(name, key, name, key, extensions, serial=serial)


def issue_node_certificate(
    host: str, name: x509.GeneralName, key: _Key, ca: x509.Certificate, ca_key: _Key
) -> x509.Certificate:
    """Return a node's certificate for ``raft.tls``, which is valid for as long as `ca` is."""
    usages = _key_usage(sign_certificates=False), x509.ExtendedKeyUsage([*SERVER_AND_CLIENT, NODE])
    extensions = [*_key_ids(key, ca_key), x509.SubjectAlternativeName([name]), _NOT_A_CA, *usages]
    validity = ca.not_valid_before_utc, ca.not_valid_after_utc
    return _sign(_common_name(host[-64:]), key, ca.subject, ca_key, extensions, validity=validity)


def issue_self_signed(ca_key: _Key, key: _Key) -> tuple[bytes, bytes]:
    """Return a CA certificate and the server certificate that replicas see if none is configured, both in PEM."""
    issuer = _common_name("Kingbus_Auto_Generated_CA_Certificate")
    subject = _common_name("Kingbus_Auto_Generated_Server_Certificate")
    constraints = x509.BasicConstraints(ca=True, path_length=None)
    ca = _sign(issuer, ca_key, issuer, ca_key, [constraints, *_key_ids(ca_key, ca_key)])
    loopback = [x509.IPAddress(ipaddress.ip_address(address)) for address in ("127.0.0.1", "::1")]
    names = x509.SubjectAlternativeName([x509.DNSName(socket.gethostname()), x509.DNSName("localhost"), *loopback])
    return to_pem(ca), to_pem(_sign(subject, key, issuer, ca_key, [_NOT_A_CA, *_key_ids(key, ca_key), names]))


def to_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _sign(
    subject: x509.Name,
    key: _Key,
    issuer: x509.Name,
    issuer_key: _Key,
    extensions: Iterable[x509.ExtensionType],
    *,
    serial: int | None = None,
    validity: tuple[datetime.datetime, datetime.datetime] | None = None,
) -> x509.Certificate:
    now = datetime.datetime.now(datetime.UTC)
    start, end = validity or (now - _BACKDATE, now + _VALIDITY)
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(key.public_key())
    builder = builder.serial_number(serial or x509.random_serial_number()).not_valid_before(start).not_valid_after(end)
    for extension in extensions:
        critical = isinstance(extension, x509.BasicConstraints | x509.KeyUsage)
        builder = builder.add_extension(extension, critical=critical)
    return builder.sign(issuer_key, hashes.SHA256())


def _key_ids(key: _Key, issuer_key: _Key) -> list[x509.ExtensionType]:
    subject = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    return [subject, x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())]


def _common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _key_usage(*, sign_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not sign_certificates,
        key_cert_sign=sign_certificates,
        crl_sign=sign_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
