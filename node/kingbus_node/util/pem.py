"""Loads certificates and keys into `ssl` contexts, also in UTF-16 or with byte order marks. Raises OSError."""

import codecs
import contextlib
import os
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kingbus_node.util import text_files
from kingbus_node.util.files import is_file
from kingbus_node.util.memory_file import secret_file

SYSTEM_BUNDLES: Final = (
    Path("/etc/ssl/certs/ca-certificates.crt"),  # Debian, Ubuntu, Alpine, Arch
    Path("/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"),  # Red Hat, Fedora
    Path("/etc/ssl/ca-bundle.pem"),  # SUSE
)


def read_pem(path: Path) -> bytes:
    """Return the file in UTF-8 without byte order marks. A chain that was made with ``cat`` may have several."""
    return text_files.read_bytes(path).replace(codecs.BOM_UTF8, b"")


def load_ca(context: ssl.SSLContext, path: Path) -> None:
    """Make the context trust the certificates in the file."""
    text = _converted_ca(path)
    context.load_verify_locations(cafile=None if text else path, cadata=text)


def load_certificate(context: ssl.SSLContext, certificate: Path, key: Path | None) -> None:
    """Make the context present the certificate. Without `key`, the key is in the certificate's file."""
    with _for_openssl(certificate) as certificate_path, _for_openssl(key or certificate) as key_path:
        context.load_cert_chain(certificate_path, key_path, password=_refuse_passphrase)


def client_context(ca: Path | None) -> ssl.SSLContext:
    """Return a client context that trusts only `ca`, which may be an intermediate, or else the system's authorities."""
    text = None if ca is None else _converted_ca(ca)
    context = ssl.create_default_context(cafile=None if text else ca or _system_bundle(), cadata=text)
    # The strict checks refuse a CA without key usage, as `openssl req -x509` makes it, or without a key identifier, as
    # old EKS clusters have. curl and Kubernetes' clients accept both. The chain and the host name are still verified.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _system_bundle() -> Path | None:
    """Return the distribution's file of CAs, unless the environment names others. A Python from conda has its own."""
    if os.environ.keys() & {"SSL_CERT_FILE", "SSL_CERT_DIR"}:
        return None
    return next(filter(is_file, SYSTEM_BUNDLES), None)


def _converted_ca(path: Path) -> str | None:
    """Return a CA file's certificates as text if its encoding needs converting; None if OpenSSL can read the file."""
    pem = read_pem(path)
    return None if pem == path.read_bytes() else pem.decode("ascii", "ignore") or None


@contextlib.contextmanager
def _for_openssl(path: Path) -> Iterator[Path]:
    """Yield a path that OpenSSL can read. `ssl` takes keys only by path, and no converted key may stay on a disk."""
    pem = read_pem(path)
    if pem == path.read_bytes():
        yield path
        return
    with secret_file("pem", pem) as file:
        yield file.path


def _refuse_passphrase() -> str:
    """Stop OpenSSL from asking for the passphrase on the terminal."""
    raise OSError("the private key has a passphrase; remove it with `openssl pkey -in KEY -out NEW-KEY`")
