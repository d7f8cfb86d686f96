"""Certificate generation for ``raft.tls``: one CA per cluster, and one certificate per node.

The CA's directory holds ``ca.crt``, ``ca.key``, and a subdirectory named after each node's host with ``ca.crt``,
``tls.crt`` and ``tls.key``, the names that Kubernetes uses. Only the owner can read them.

The CA may also sign other certificates, so a node's certificate has an extended key usage (RFC 5280, section 4.2.1.12):
server, client and `NODE`. ``tls`` requires a peer's certificate to have every usage of this node's.
"""

from __future__ import annotations

import datetime
import ipaddress
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kingbus_node.raft.errors import RaftError
from kingbus_node.util.pem import read_pem

CA_CERTIFICATE: Final = "ca.crt"
CA_KEY: Final = "ca.key"
CERTIFICATE: Final = "tls.crt"
KEY: Final = "tls.key"
NODE: Final = x509.ObjectIdentifier("2.25.292987182971989500949162907517231884886")
"""The extended key usage "Kingbus node": an OID derived from a UUID (ITU-T X.667)."""
BOTH_SIDES: Final = frozenset({ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH})

_HOST_NAME = re.compile(r"[a-zA-Z0-9]([a-zA-Z0-9_.-]*[a-zA-Z0-9])?")
_LIFE: Final = datetime.timedelta(days=3650)
"""Long, because nothing renews these certificates, and an unexpected expiry would stop the cluster."""
_EARLY: Final = datetime.timedelta(days=1)  # allows for clock skew


class CertificatesError(RaftError):
    """Certificates cannot be created. The message gives the reason."""


def purposes(certificate: x509.Certificate) -> frozenset[x509.ObjectIdentifier]:
    """Return a certificate's extended key usages; empty if it has none, and so is unrestricted.

    Raises ValueError or x509.DuplicateExtension if the extensions are malformed.
    """
    try:
        return frozenset(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
    except x509.ExtensionNotFound:
        return frozenset()


def make(folder: Path, hosts: Sequence[str]) -> datetime.datetime:
    """Create a certificate for each of `hosts`, signed by the CA in `folder`, and return their expiry time.

    The CA is created if it is missing. If any host already has a directory, nothing is written.

    :raises CertificatesError: a host is invalid or already has a directory, or the CA is unusable
    :raises OSError: a file cannot be written
    """
    names = [_name(host) for host in dict.fromkeys(hosts)]
    there = [host for host in hosts if (folder / host).exists()]
    if there:
        raise CertificatesError(f"{folder / there[0]} already exists: move it away to create a new certificate")
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    authority = _Authority.of(folder)
    for host, name in zip(dict.fromkeys(hosts), names, strict=True):
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = authority.certificate_for(host, name, key)
        (folder / host).mkdir(mode=0o700)
        _write(folder / host / CA_CERTIFICATE, _pem(authority.certificate))
        _write(folder / host / CERTIFICATE, _pem(certificate))
        _write(folder / host / KEY, _key_pem(key))
    return authority.certificate.not_valid_after_utc


def _name(host: str) -> x509.GeneralName:
    """Return the subjectAltName for the host of a node's ``raft.advertise``."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    if _HOST_NAME.fullmatch(host) is None:
        raise CertificatesError(f"{host!r}: expected the host of a node's raft.advertise, a name or an IP address")
    return x509.DNSName(host)


@dataclass(frozen=True, slots=True)
class _Authority:
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def of(cls, folder: Path) -> Self:
        """Load the CA from `folder`, or create it there."""
        certificate_file, key_file = folder / CA_CERTIFICATE, folder / CA_KEY
        if not certificate_file.exists() and not key_file.exists():
            made = cls._made()
            _write(key_file, _key_pem(made.key))
            _write(certificate_file, _pem(made.certificate))
            return made
        try:
            certificate = x509.load_pem_x509_certificate(read_pem(certificate_file))
            key = serialization.load_pem_private_key(read_pem(key_file), None)
        except (OSError, ValueError, TypeError) as error:
            raise CertificatesError(
                f"cannot load the CA in {folder}: expected {CA_CERTIFICATE} and {CA_KEY}: {error}"
            ) from error
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
            raise CertificatesError(f"{key_file} is not the private key of {certificate_file}")
        return cls(certificate, key)

    @classmethod
    def _made(cls) -> Self:
        key = ec.generate_private_key(ec.SECP256R1())
        serial = x509.random_serial_number()
        # The name must be unique, because TLS libraries look up an issuer by name.
        name = _common_name(f"Kingbus nodes CA {serial % 10**8:08}")
        now = datetime.datetime.now(datetime.UTC)
        certificate = (
            _builder(name, name, key, key)
            .serial_number(serial)
            .not_valid_before(now - _EARLY)
            .not_valid_after(now + _LIFE)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_key_usage(sign_certificates=True), critical=True)
            .sign(key, hashes.SHA256())
        )
        return cls(certificate, key)

    def certificate_for(self, host: str, name: x509.GeneralName, key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
        return (
            _builder(_common_name(host[-64:]), self.certificate.subject, key, self.key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(self.certificate.not_valid_before_utc)
            .not_valid_after(self.certificate.not_valid_after_utc)
            .add_extension(x509.SubjectAlternativeName([name]), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(sign_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage([*BOTH_SIDES, NODE]), critical=False)
            .sign(self.key, hashes.SHA256())
        )


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, issuer_key: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )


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


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _write(path: Path, data: bytes) -> None:
    """Create a file that only its owner can read. Never overwrite one."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
