"""The forms in which the servers' authentication plugins store a password. This module is pure but for random salts."""

import base64
import hashlib
import hmac
import re
import secrets
from dataclasses import dataclass, field
from typing import Final, Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from nacl.bindings import crypto_scalarmult_ed25519_base

from kingbus_node.wire.auth import Plugin, Sha2Stored, native_hash, sha256_crypt

_SHA256: Final = re.compile(rb"\$5\$(.{20})\$(.{43})", re.DOTALL)
_SHA256_ROUNDS: Final = 5000
_PARSEC: Final = re.compile(rb"P(\d):([A-Za-z0-9+/]+):[A-Za-z0-9+/]+")  # the cost, the salt and the public key
_PARSEC_SALT_BYTES: Final = 18


@dataclass(frozen=True, slots=True)
class StoredPassword:
    """One way to authenticate as an account: a plugin, and its authentication string."""

    plugin: str
    stored: bytes = field(repr=False)

    @property
    def is_password(self) -> bool:
        """Whether the plugin is one whose passwords `matches` can check."""
        return self.plugin in (*Plugin, "sha256_password", "ed25519", "parsec")

    def matches(self, password: bytes) -> bool:
        """Return whether it accepts the password. Unlike a login, this leaves no trace of a failure on the server."""
        if not self.is_password or not self.stored or not password:
            return self.is_password and self.stored == password
        try:
            if self.plugin == Plugin.CACHING_SHA2:
                return Sha2Stored.parse(self.stored).matches(password)
            return hmac.compare_digest(self._hash(password, keep_salt=True), self.stored)
        except ValueError:  # as for an account that was disabled with an invalid hash
            return False

    def replaced(self, password: bytes) -> Self:
        """Return the same plugin of MariaDB with another password."""
        return type(self)(self.plugin, self._hash(password, keep_salt=False))

    def _hash(self, password: bytes, *, keep_salt: bool) -> bytes:
        if self.plugin == Plugin.NATIVE:
            return b"*" + native_hash(password).hex().upper().encode()
        if self.plugin == "ed25519":
            return _base64(crypto_scalarmult_ed25519_base(hashlib.sha512(password).digest()[:32]))
        if self.plugin == "parsec" and (parts := _PARSEC.fullmatch(self.stored)):
            salt = base64.b64decode(parts[2] + b"==") if keep_salt else secrets.token_bytes(_PARSEC_SALT_BYTES)
            seed = hashlib.pbkdf2_hmac("sha512", password, salt, 1024 << int(parts[1]), 32)
            key = Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()
            return b"P%s:%s:%s" % (parts[1], _base64(salt), _base64(key))
        if self.plugin == "sha256_password" and (parts := _SHA256.fullmatch(self.stored)):
            return b"$5$%s$%s" % (parts[1], sha256_crypt(password, parts[1], _SHA256_ROUNDS))
        raise ValueError(f"expected a password hash of {self.plugin}")


def _base64(data: bytes) -> bytes:
    return base64.b64encode(data).rstrip(b"=")
