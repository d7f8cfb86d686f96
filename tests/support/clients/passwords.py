"""The client's side of mysql_native_password, written apart from the server's check."""

import hashlib


def native_response(password: bytes, scramble: bytes) -> bytes:
    """Return a client's response to `scramble`; empty for an empty password."""
    if not password:
        return b""
    first = hashlib.sha1(password, usedforsecurity=False).digest()
    stored = hashlib.sha1(first, usedforsecurity=False).digest()
    mask = hashlib.sha1(scramble + stored, usedforsecurity=False).digest()
    return bytes(a ^ b for a, b in zip(first, mask, strict=True))
