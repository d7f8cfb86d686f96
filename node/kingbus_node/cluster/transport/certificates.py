"""Certificate generation: one CA per cluster, and two certificates per node.

The CA's directory holds ``ca.crt``, ``ca.key``, and a subdirectory named after each node's host with ``ca.crt``,
``tls.crt`` and ``tls.key``, the names that Kubernetes uses, and ``server.crt`` and ``server.key``. Only the owner can
read them.

The CA may also sign other certificates, so ``tls.crt``, for ``raft.tls``, has an extended key usage (RFC 5280, section
4.2.1.12): server, client and `pki.NODE`. ``tls`` requires a peer's certificate to have every usage of this node's.

Go programs such as Prometheus cannot parse that usage, so clients get ``server.crt``, which is only for a server.
"""

import datetime
import ipaddress
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cryptography import x509

from kingbus_node.raft.errors import RaftError
from kingbus_node.util import pki
from kingbus_node.util.files import exists
from kingbus_node.util.pem import read_pem

CA_CERTIFICATE: Final = "ca.crt"
CA_KEY: Final = "ca.key"
CERTIFICATE: Final = "tls.crt"
KEY: Final = "tls.key"
SERVER_CERTIFICATE: Final = "server.crt"
SERVER_KEY: Final = "server.key"

_LEAVES: Final = (
    (CERTIFICATE, KEY, pki.SERVER_AND_CLIENT | {pki.NODE}),
    (SERVER_CERTIFICATE, SERVER_KEY, pki.SERVER),
)
_HOST_NAME = re.compile(r"[a-zA-Z0-9]([a-zA-Z0-9_.-]*[a-zA-Z0-9])?")


class CertificatesError(RaftError):
    """Certificates cannot be created. The message gives the reason."""


def key_usages(certificate: x509.Certificate) -> frozenset[x509.ObjectIdentifier]:
    """Return the extended key usages; empty means unrestricted. Raises ValueError or x509.DuplicateExtension."""
    try:
        return frozenset(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
    except x509.ExtensionNotFound:
        return frozenset()


def create_certificates(directory: Path, hosts: Sequence[str]) -> datetime.datetime:
    """Create certificates for each of `hosts`, signed by the CA in `directory`, and return their expiry time.

    The CA is created if it is missing. Raises OSError, or CertificatesError if the CA is unusable or a host is invalid
    or already has a directory; nothing is written for such a host or any other.
    """
    names = [_subject_alt_name(host) for host in dict.fromkeys(hosts)]
    existing = [host for host in hosts if exists(directory / host)]
    if existing:
        raise CertificatesError(f"{directory / existing[0]} already exists: move it away to create a new certificate")
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    ca = _load_or_create_ca(directory)
    validity = ca.certificate.not_valid_before_utc, ca.expiry
    for host, name in zip(dict.fromkeys(hosts), names, strict=True):
        (directory / host).mkdir(mode=0o700)
        _write(directory / host / CA_CERTIFICATE, pki.to_pem(ca.certificate))
        for certificate_file, key_file, usages in _LEAVES:
            leaf = pki.issue_leaf(ca, host, [name], validity, usages)
            _write(directory / host / certificate_file, pki.to_pem(leaf.certificate))
            _write(directory / host / key_file, pki.key_to_pem(leaf.key))
    return ca.expiry


def _subject_alt_name(host: str) -> x509.GeneralName:
    """Return the subjectAltName for the host of a node's ``raft.advertise``."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    if _HOST_NAME.fullmatch(host) is None:
        raise CertificatesError(f"{host!r}: expected the host of a node's raft.advertise, a name or an IP address")
    return x509.DNSName(host)


def _load_or_create_ca(directory: Path) -> pki.Identity:
    certificate_file = directory / CA_CERTIFICATE
    key_file = directory / CA_KEY
    if not exists(certificate_file) and not exists(key_file):
        created = pki.issue_ca("Kingbus nodes")
        _write(key_file, pki.key_to_pem(created.key))
        _write(certificate_file, pki.to_pem(created.certificate))
        return created
    try:
        return pki.Identity.from_pem(read_pem(certificate_file), read_pem(key_file))
    except pki.KeyMismatchError as error:
        raise CertificatesError(f"{key_file} is not the private key of {certificate_file}") from error
    except (OSError, ValueError, TypeError) as error:
        raise CertificatesError(
            f"cannot load the CA in {directory}: expected {CA_CERTIFICATE} and {CA_KEY}: {error}"
        ) from error


def _write(path: Path, data: bytes) -> None:
    """Create a file that only its owner can read. Never overwrite one."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
