"""The TLS context for replica connections. It is reloaded when its files change, so renewal needs no restart."""

import base64
import hashlib
import logging
import re
import ssl
from pathlib import Path
from typing import Final

from kingbus_node.serve.keys import SERVER_CERTIFICATE, SERVER_KEY
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.util import pem
from kingbus_node.util.reloading import ReloadingFile

logger = logging.getLogger(__name__)
_CHECK_SECONDS: Final = 1.0


_LEAF: Final = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----([^-]+)-----END ")
"""The first certificate in a file. Any that follow are its issuers."""


class TlsError(Exception):
    """An unusable certificate, key or CA file. The message names the file and never shows its content."""


class ServerContext(ssl.SSLContext):
    """An SSL context with `fingerprint`, the SHA-256 of the server certificate; empty if its format is unusual."""

    fingerprint: bytes = b""


class TlsContext(ReloadingFile[ServerContext]):
    """The SSL context for new client connections, reloaded when its files change. Thread-safe.

    Client certificates are optional, but must be valid for `ca`.
    """

    def __init__(self, certificate: Path, key: Path, ca: Path | None) -> None:
        """Load the files. Raises `TlsError`."""
        self._certificate = certificate
        self._key = key
        self._ca = ca
        files = (certificate, key) if ca is None else (certificate, key, ca)
        super().__init__(files, self._create, TlsError, "the certificate", logger, interval=_CHECK_SECONDS)

    def _create(self) -> ServerContext:
        context = ServerContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        certificate = self._certificate
        key = self._key
        try:
            pem.load_certificate(context, certificate, key)
            if (leaf := _LEAF.search(pem.read_pem(certificate))) is not None:
                context.fingerprint = hashlib.sha256(base64.b64decode(leaf[1])).digest()
        except (OSError, ValueError) as error:
            raise TlsError(
                f"{certificate} and {key}: expected a certificate and its private key in PEM: {error}"
            ) from error
        if self._ca is not None:
            try:
                pem.load_ca(context, self._ca)
            except (OSError, ValueError) as error:
                raise TlsError(f"{self._ca}: expected CA certificates in PEM: {error}") from error
            context.verify_mode = ssl.CERT_OPTIONAL
        return context


def tls_context(options: ServeOptions) -> TlsContext:
    """Return the context for the configured certificate, or else for the generated one. Raises `TlsError`."""
    if options.tls_certificate is not None and options.tls_key is not None:
        return TlsContext(options.tls_certificate, options.tls_key, options.tls_ca)
    return TlsContext(options.keys_dir / SERVER_CERTIFICATE, options.keys_dir / SERVER_KEY, options.tls_ca)
