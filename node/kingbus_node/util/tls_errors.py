"""Clears the errors that a broken TLS connection leaves in OpenSSL's per-thread queue."""

import contextlib
import ssl
from typing import Final

_CONTEXT: Final = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def clear_tls_errors() -> None:
    """Clear this thread's OpenSSL error queue. Call it after an OSError on a TLS connection, before using another.

    CPython (3.13.16 and 3.14.8, with OpenSSL 3.6) raises a broken pipe but leaves the error in the queue. From then on,
    every TLS call in that thread that would block is reported as a broken connection. Setting an invalid cipher list
    empties the queue.
    """
    with contextlib.suppress(ssl.SSLError):
        _CONTEXT.set_ciphers("none")
