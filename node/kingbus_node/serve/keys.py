"""Default keys and certificates, generated once and kept in the data directory.

MySQL generates files with the same names at its first start ("Creating SSL and RSA Certificates and Keys using MySQL").
They make SOURCE_SSL=1, and caching_sha2_password without TLS, work without setup. To verify the server, replicas need a
copy of ca.pem. Only the owner can read private keys. A configured certificate replaces the generated one.
"""

import logging
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from kingbus_node.util.files import exists, whole_file

logger = logging.getLogger(__name__)

_BITS: Final = 2048
PRIVATE_KEY: Final = "private_key.pem"
PUBLIC_KEY: Final = "public_key.pem"
CA_CERTIFICATE: Final = "ca.pem"
SERVER_CERTIFICATE: Final = "server-cert.pem"
SERVER_KEY: Final = "server-key.pem"


def ensure_keys(directory: Path, *, certificate: bool) -> None:
    """Generate the RSA pair for caching_sha2_password and, if requested, a certificate, unless valid ones exist.

    The CA's key is discarded. ca.pem stays while the server certificate is usable, because replicas may have a copy.
    """
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not _is_usable(directory, RsaPair):
        from kingbus_node.util.pki import key_to_pem  # slow to import, and needed on the first start only

        _write(directory / PRIVATE_KEY, key_to_pem(rsa.generate_private_key(65537, _BITS)), secret=True)
    public = directory / PUBLIC_KEY
    pem = RsaPair(directory).public_pem
    if not exists(public) or public.read_bytes() != pem:
        _write(public, pem, secret=False)
    if certificate and not _is_usable(directory, _check_certificate):
        from kingbus_node.util.pki import issue_self_signed, key_to_pem

        ca_key = rsa.generate_private_key(65537, _BITS)
        server_key = rsa.generate_private_key(65537, _BITS)
        ca, server = issue_self_signed(ca_key, server_key)
        _write(directory / CA_CERTIFICATE, ca, secret=False)
        _write(directory / SERVER_CERTIFICATE, server, secret=False)
        _write(directory / SERVER_KEY, key_to_pem(server_key), secret=True)


def _is_usable(directory: Path, read: Callable[[Path], object]) -> bool:
    try:
        read(directory)
    except FileNotFoundError:
        return False
    except (ValueError, TypeError, UnsupportedAlgorithm, ssl.SSLError) as error:
        logger.warning(
            "keys in %s are corrupt; generating new ones, so replace any copies on replicas: %s", directory, error
        )
        return False
    return True


def _check_certificate(directory: Path) -> None:
    """Raise ValueError, TypeError or SSLError if the server's certificate and key are damaged or do not match."""
    _load_private_key(directory / SERVER_KEY)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(directory / SERVER_CERTIFICATE, directory / SERVER_KEY)


def _load_private_key(path: Path) -> PrivateKeyTypes:
    """Read a private key. Raises ValueError or TypeError if it is damaged.

    OpenSSL's check of an RSA key spends about 50 ms on primality tests. These keys are the node's own and can only be
    damaged, which the relations between their numbers (RFC 8017, section 3.2) show as well.
    """
    key = serialization.load_pem_private_key(path.read_bytes(), None, unsafe_skip_rsa_key_validation=True)
    if isinstance(key, rsa.RSAPrivateKey) and not _is_consistent(key.private_numbers()):
        raise ValueError(f"{path.name} is not a valid RSA key")
    return key


def _is_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    public = key.public_numbers
    return (
        min(key.p, key.q) > 2
        and key.p * key.q == public.n
        and key.iqmp * key.q % key.p == 1
        and all(
            key.d % (prime - 1) == exponent and public.e * exponent % (prime - 1) == 1
            for prime, exponent in ((key.p, key.dmp1), (key.q, key.dmq1))
        )
    )


def _write(path: Path, data: bytes, *, secret: bool) -> None:
    """Write a file atomically, creating it with its final permissions."""
    with whole_file(path, 0o600 if secret else 0o644, temporary=f"{path.name}.new") as file:
        file.write(data)


class RsaPair:
    """The RSA key pair with which a client without TLS encrypts its password for caching_sha2_password."""

    def __init__(self, directory: Path) -> None:
        key = _load_private_key(directory / PRIVATE_KEY)
        if not isinstance(key, rsa.RSAPrivateKey):
            raise ValueError(f"{directory / PRIVATE_KEY}: expected an RSA private key")
        self._key = key
        form = serialization.PublicFormat.SubjectPublicKeyInfo
        self.public_pem = key.public_key().public_bytes(serialization.Encoding.PEM, form)

    def decrypt(self, data: bytes) -> bytes | None:
        scheme = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)
        try:
            return self._key.decrypt(data, scheme)
        except ValueError:
            return None
