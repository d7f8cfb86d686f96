"""The TLS context for replicas' connections, loaded again when its files change (a renewed certificate needs no
restart).
"""

from __future__ import annotations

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
from kingbus_node.util.followed import Followed

logger = logging.getLogger(__name__)
_CHECK_SECONDS: Final = 1.0


_OWN: Final = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----([^-]+)-----END ")
"""The first certificate of a file; those behind it are of whoever vouches for it."""


class TlsError(Exception):
    """The certificate, key or CA cannot be used; the text names the file and never shows what is in it."""


class ServerContext(ssl.SSLContext):
    """fingerprint: SHA-256 of the certificate that clients see; empty if it is in an unusual form."""

    fingerprint: bytes = b""


class TlsContext:
    """Gives the context for a new connection. Thread-safe.

    ca: whose certificates clients may present; one that is presented must then be valid, none need be.
    """

    def __init__(self, certificate: Path, key: Path, ca: Path | None) -> None:
        """Loads the files. Raises `TlsError`."""
        self._files = (certificate, key) if ca is None else (certificate, key, ca)
        self._context = Followed(self._files, self._load, TlsError, "the certificate", logger, interval=_CHECK_SECONDS)

    def get(self) -> ServerContext:
        """The context of now. When changed files cannot be used, the old context stays, and the log says so."""
        return self._context.get()

    def _load(self) -> ServerContext:
        context = ServerContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        certificate, key = self._files[:2]
        try:
            pem.load_certificate(context, certificate, key)
            if (own := _OWN.search(pem.read_pem(certificate))) is not None:
                context.fingerprint = hashlib.sha256(base64.b64decode(own[1])).digest()
        except (OSError, ValueError) as problem:
            raise TlsError(
                f"{certificate} and {key}: expected a certificate and its private key in PEM: {problem}"
            ) from problem
        if len(self._files) == 3:
            try:
                pem.load_ca(context, self._files[2])
            except (OSError, ValueError) as problem:
                raise TlsError(f"{self._files[2]}: expected CA certificates in PEM: {problem}") from problem
            context.verify_mode = ssl.CERT_OPTIONAL
        return context


def tls_context(options: ServeOptions) -> TlsContext:
    """The configured certificate's context, or the made one's. Raises `TlsError`."""
    if options.tls_certificate is not None and options.tls_key is not None:
        return TlsContext(options.tls_certificate, options.tls_key, options.tls_ca)
    return TlsContext(options.keys_dir / SERVER_CERTIFICATE, options.keys_dir / SERVER_KEY, options.tls_ca)
