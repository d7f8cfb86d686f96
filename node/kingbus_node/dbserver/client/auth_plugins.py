"""Authentication plugins that send a password only to a trusted server.

1. A challenge response does not reveal the password, so any server may get one: mysql_native_password, ed25519, PARSEC,
   and the fast path of caching_sha2_password.
2. caching_sha2_password asks for the password itself (full authentication) if the account is not in its cache, as after
   a restart or for a new account. sha256_password always asks, and so would an impostor. The password is sent only if
   the server proves its identity, by the name in its certificate (``source.tls.mode: verify-identity``, at an address
   in the node's configuration file) or by its key (``source.public_key_file``), or if ``source.get_public_key`` trusts
   any server. ``verify-ca`` is not enough: the CA that MySQL generates also signs a client certificate.
3. Over TLS a server accepts only the cleartext password, so its key is of no use. But a login without TLS fills its
   cache (in MySQL 9.7 even if it is then refused for lack of TLS). So after `NotCachedError` the caller logs in without
   TLS, and then again with it. A man in the middle could hijack the first connection, but also the second if
   certificates are not verified. If they are verified, no login without TLS is attempted.
"""

import hashlib
import itertools
import re
import secrets
from pathlib import Path
from typing import ClassVar, Final, Protocol

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from pymysql.protocol import MysqlPacket

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.errors import Refused
from kingbus_node.util.pem import read_pem
from kingbus_node.wire.auth import FAST_AUTH_OK, REQUEST_PUBLIC_KEY, sha2_response
from kingbus_node.wire.handshake import SCRAMBLE_LENGTH

_PEM: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----.*?-----END PUBLIC KEY-----", re.DOTALL)
_UNVERIFIED: Final = (
    "asks for the password itself, as MySQL does after a restart, but Kingbus cannot verify the server's identity."
)
_CACHED_WARNING: Final = (
    "accepted the login from its authentication cache. After its next restart the login will fail, because Kingbus "
    "cannot verify the server's identity."
)
_KEY_ADVICE: Final = (
    "Copy public_key.pem from its data directory (or from SHOW STATUS LIKE 'Caching_sha2_password_rsa_public_key') "
    "and name the copy in source.public_key_file (with the operator, put it into the account's Secret as publicKey, "
    "or into spec.source.publicKeys). "
    "Or list the server in source.endpoints of the configuration file, with source.tls.mode: verify-identity or, on "
    "a trusted network, source.get_public_key: true"
)
_TLS_ADVICE: Final = (
    "asks for the password over TLS, as MySQL does after a restart, and source.public_key_file does not apply to "
    "TLS. List the server in source.endpoints of the configuration file, with source.tls.mode: verify-identity or, to "
    "trust every certificate from source.tls.ca, source.get_public_key: true"
)

_PARSEC_BYTES: Final = 32
"""Length of each side's scramble, and of the private key."""
_PARSEC_MAX_COST: Final = 10
"""Limits the key derivation to about a million iterations, since an unverified server chooses their number."""


class UnverifiedServerError(Refused):
    """A request for the password itself, from a server that nothing identifies."""


class NotCachedError(Refused):
    """A request for the password over TLS, from a server that is trusted only by its public key."""


class UnknownKeyError(Refused):
    """A server whose public key is not in ``source.public_key_file``."""


class Client(Protocol):
    """The connection that is logging in (`connection._Client`), as the authentication plugins see it."""

    settings: SourceSettings
    host: str
    password: bytes
    salt: bytes
    warnings: tuple[str, ...]

    @property
    def tls_version(self) -> str | None: ...

    def exchange(self, response: bytes | None) -> MysqlPacket:
        """Send `response`, unless it is None, and return the server's next packet."""


class _FullAuthPlugin:
    """The base of the SHA-2 plugins, which send the password only to a trusted server. One instance per login."""

    request: ClassVar[bytes]

    def __init__(self, client: Client) -> None:
        self._client = client
        self._key_requested = False

    def authenticate(self, packet: MysqlPacket) -> MysqlPacket:
        client = self._client
        if packet.is_auth_switch_request():
            client.salt = packet.read_all()[:SCRAMBLE_LENGTH]  # type: ignore[no-untyped-call]
            return client.exchange(self.scramble_response())
        data: bytes = packet.get_all_data()[1:]  # type: ignore[no-untyped-call]
        if self._key_requested:
            return client.exchange(self._encrypt_password(data))
        if data == bytes((FAST_AUTH_OK,)):
            if not self._trusts():
                client.warnings = (f"{client.host} {_CACHED_WARNING} {_KEY_ADVICE}",)
            return client.exchange(None)
        return client.exchange(self.password())

    def scramble_response(self) -> bytes:
        raise NotImplementedError

    def password(self) -> bytes:
        """Return the password, or a request for the key to encrypt it with. Raises Refused for an untrusted server."""
        client = self._client
        if not self._trusts():
            raise UnverifiedServerError(f"{client.host} {_UNVERIFIED} {_KEY_ADVICE}")
        if client.tls_version is None:
            self._key_requested = True
            return self.request
        verified = client.settings.tls.mode.startswith("verify")
        if client.settings.get_public_key and (verified or client.settings.public_key_file is None):
            return client.password + b"\0"
        raise (Refused if verified else NotCachedError)(f"{client.host} {_TLS_ADVICE}")

    def _trusts(self) -> bool:
        """Return whether the settings allow any way of sending the password to this server."""
        settings = self._client.settings
        return settings.public_key_file is not None or settings.get_public_key

    def _encrypt_password(self, pem: bytes) -> bytes:
        """Encrypt the password for the server's key `pem`: append NUL, XOR with the scramble, then RSA-OAEP."""
        client = self._client
        file = client.settings.public_key_file
        keys = parse_keys(pem)
        if not keys or (file is not None and keys[0] not in pinned_keys(file)):
            raise UnknownKeyError(
                f"{client.host} has a public key that is not in source.public_key_file. If it is the right server, "
                "add its public_key.pem to that file, which may hold several keys"
            )
        clear = bytes(a ^ b for a, b in zip(client.password + b"\0", itertools.cycle(client.salt), strict=False))
        return keys[0].encrypt(clear, padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None))


class CachingSha2(_FullAuthPlugin):
    request = REQUEST_PUBLIC_KEY

    def scramble_response(self) -> bytes:
        return sha2_response(self._client.password, self._client.salt)


class Sha256(_FullAuthPlugin):
    request = b"\x01"

    def scramble_response(self) -> bytes:
        return self.password() if self._client.password else b""


class Parsec:
    """MariaDB's PARSEC plugin: an Ed25519 signature, with a key that PBKDF2 derives from the password."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def authenticate(self, packet: MysqlPacket) -> MysqlPacket:
        client = self._client
        challenge: bytes = packet.read_all()  # type: ignore[no-untyped-call]
        # An empty packet asks for the parameters: "P" for PBKDF2, the cost, and the salt.
        reply = client.exchange(b"")
        if reply.is_auth_switch_request():
            return reply
        parameters: bytes = reply.get_all_data().removeprefix(b"\x01")  # type: ignore[no-untyped-call]
        algorithm = parameters[:1]
        cost = int.from_bytes(parameters[1:2])
        salt = parameters[2:]
        if len(challenge) != _PARSEC_BYTES or algorithm != b"P" or cost > _PARSEC_MAX_COST or not salt:
            raise Refused(
                f"{client.host} sent unsupported PARSEC parameters: expected PBKDF2 with a salt and at most "
                f"{1024 << _PARSEC_MAX_COST} iterations. Check the account, and which server answers at this address"
            )
        seed = hashlib.pbkdf2_hmac("sha512", client.password, salt, 1024 << cost, _PARSEC_BYTES)
        nonce = secrets.token_bytes(_PARSEC_BYTES)
        return client.exchange(nonce + Ed25519PrivateKey.from_private_bytes(seed).sign(challenge + nonce))


def pinned_keys(file: Path) -> list[RSAPublicKey]:
    """Return the keys in ``source.public_key_file``. Raises Refused."""
    try:
        keys = parse_keys(read_pem(file))
    except OSError as error:
        raise Refused(
            f"source.public_key_file {str(file)!r}: expected a file that can be read ({error.strerror})"
        ) from error
    if not keys:
        raise Refused(f"source.public_key_file {str(file)!r}: expected RSA public keys in PEM form, found none")
    return keys


def parse_keys(text: bytes) -> list[RSAPublicKey]:
    """Return the RSA public keys in PEM text, and ignore the rest."""
    found = []
    for pem in _PEM.findall(text):
        try:
            key = serialization.load_pem_public_key(pem)
        except ValueError, UnsupportedAlgorithm:
            continue
        if isinstance(key, RSAPublicKey):
            found.append(key)
    return found
