"""Issues all X.509 certificates, the operator's too. It is slow to import, so import it only where it is needed."""

import datetime
import ipaddress
import secrets
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

NODE: Final = x509.ObjectIdentifier("2.25.292987182971989500949162907517231884886")
"""The extended key usage "Kingbus node": an OID derived from a UUID (ITU-T X.667).

Go cannot parse a certificate with an arc this large, so only peers may be shown one.
"""
SERVER: Final = frozenset({ExtendedKeyUsageOID.SERVER_AUTH})
SERVER_AND_CLIENT: Final = SERVER | {ExtendedKeyUsageOID.CLIENT_AUTH}
_VALIDITY: Final = datetime.timedelta(days=3650)
"""The default. Long, because nothing renews a node's own certificates, and their expiry would stop the cluster."""
_BACKDATE: Final = datetime.timedelta(days=1)  # allows for clock skew

_Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
_NOT_A_CA: Final = x509.BasicConstraints(ca=False, path_length=None)

Validity = tuple[datetime.datetime, datetime.datetime]


class KeyMismatchError(ValueError):
    """A private key does not belong to its certificate."""


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate with its private key, which is ECDSA P-256 if it was issued here."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def from_pem(cls, certificate_pem: bytes, key_pem: bytes) -> Self:
        """Parse both. Raises ValueError (such as `KeyMismatchError`) or TypeError."""
        certificate = x509.load_pem_x509_certificate(certificate_pem)
        key = serialization.load_pem_private_key(key_pem, None)
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
            raise KeyMismatchError("the private key does not match the certificate")
        return cls(certificate, key)

    @property
    def expiry(self) -> datetime.datetime:
        return self.certificate.not_valid_after_utc


def issue_ca(name: str, validity: Validity | None = None) -> Identity:
    """Create a CA. A number makes its name unique, because TLS libraries look up an issuer by name."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = f"{name[:48]} CA {secrets.randbelow(10**8):08}"
    extensions = [x509.BasicConstraints(ca=True, path_length=0), _key_usage(sign_certificates=True)]
    return Identity(_sign(subject, key, _common_name(subject), key, extensions, validity), key)


def issue_leaf(
    ca: Identity,
    subject: str,
    names: Iterable[x509.GeneralName],
    validity: Validity,
    usages: Iterable[x509.ObjectIdentifier] = SERVER_AND_CLIENT,
) -> Identity:
    """Create a certificate with these extended key usages: by default, for both ends of a connection."""
    key = ec.generate_private_key(ec.SECP256R1())
    extended = x509.ExtendedKeyUsage(usages)
    extensions = [x509.SubjectAlternativeName(names), _NOT_A_CA, _key_usage(sign_certificates=False), extended]
    return Identity(_sign(subject[-64:], key, ca.certificate.subject, ca.key, extensions, validity), key)


def issue_self_signed(ca_key: _Key, key: _Key) -> tuple[bytes, bytes]:
    """Return a CA certificate and the server certificate that replicas see if none is configured, both in PEM."""
    issuer = "Kingbus_Auto_Generated_CA_Certificate"
    subject = "Kingbus_Auto_Generated_Server_Certificate"
    extensions = [x509.BasicConstraints(ca=True, path_length=None), _key_usage(sign_certificates=True)]
    ca = _sign(issuer, ca_key, _common_name(issuer), ca_key, extensions)
    loopback = [x509.IPAddress(ipaddress.ip_address(address)) for address in ("127.0.0.1", "::1")]
    names = x509.SubjectAlternativeName([x509.DNSName(socket.gethostname()), x509.DNSName("localhost"), *loopback])
    return to_pem(ca), to_pem(_sign(subject, key, ca.subject, ca_key, [_NOT_A_CA, names]))


def to_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def key_to_pem(key: _Key) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _sign(
    subject: str,
    key: _Key,
    issuer: x509.Name,
    issuer_key: _Key,
    extensions: Iterable[x509.ExtensionType],
    validity: Validity | None = None,
) -> x509.Certificate:
    """Sign a certificate, with a random serial number (RFC 5280, section 4.1.2.2)."""
    now = datetime.datetime.now(datetime.UTC)
    start, end = validity or (now - _BACKDATE, now + _VALIDITY)
    builder = x509.CertificateBuilder().subject_name(_common_name(subject)).public_key(key.public_key())
    builder = builder.issuer_name(issuer).serial_number(x509.random_serial_number())
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    for extension in (key_id, x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), *extensions):
        critical = isinstance(extension, x509.BasicConstraints | x509.KeyUsage)
        builder = builder.add_extension(extension, critical=critical)
    return builder.not_valid_before(start).not_valid_after(end).sign(issuer_key, hashes.SHA256())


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
