"""The server side of mysql_native_password and caching_sha2_password authentication.

1. The greeting has a plugin name and a scramble (20 random bytes). The client responds with a user name and data for
   that plugin, or names another plugin or none.
2. The server uses the client's plugin if the account allows it, otherwise it chooses one (`Login._choose_plugin`). The
   data is ignored unless the client has named the greeting's plugin: a MariaDB replica that names another sends none
   and waits (captured). AuthSwitchRequest (0xfe, plugin, scramble) requests new data.
3. mysql_native_password: SHA1(password) XOR SHA1(scramble + SHA1(SHA1(password))). The server stores
   SHA1(SHA1(password)), printed as "*" and 40 hex digits.
4. caching_sha2_password: SHA256(password) XOR SHA256(SHA256(SHA256(password)) + scramble). If this matches the cached
   SHA256(SHA256(password)), the server sends AuthMoreData 03 (fast authentication) and OK. If it does not, or the
   server has only the stored hash (`Sha2Stored`), it sends AuthMoreData 04 (full authentication). With TLS, the client
   then sends the NUL-terminated password. Without TLS, it requests the RSA public key (02) and sends the password
   XORed with the scramble and encrypted with RSA-OAEP. As in MySQL, a plaintext password without TLS is rejected.
5. MariaDB 11.4 and later trust a certificate from an unknown CA if the server proves that it knows the password
   (captured). The text of the OK packet is then 01 and, in hexadecimal, SHA256(SHA1(SHA1(password)) + scramble +
   SHA256(certificate)). This is implemented only for mysql_native_password.
6. The response for an empty password is empty. With caching_sha2_password it may also be one NUL. Any other response
   of the wrong length ends the login: as a bad handshake with mysql_native_password, and otherwise as a denial.

To prevent probing for user names, an unknown user gets the same packets and timing as a real account (`Account.decoy`).
The exception: accounts limited to mysql_native_password can be recognized if there are also other accounts.
"""

import hashlib
import hmac
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, StrEnum
from typing import Final

from kingbus_node.wire.handshake import SCRAMBLE_LENGTH


class Plugin(StrEnum):
    CACHING_SHA2 = "caching_sha2_password"
    NATIVE = "mysql_native_password"


FAST_AUTH_OK: Final = 0x03
FULL_AUTH: Final = 0x04
REQUEST_PUBLIC_KEY: Final = b"\x02"
_MORE_DATA: Final = b"\x01"
_SWITCH: Final = b"\xfe"
_MAX_PASSWORD: Final = 255
_RESPONSE_LENGTH: Final = {Plugin.NATIVE: 20, Plugin.CACHING_SHA2: 32}
_NO_PASSWORD: Final = {Plugin.NATIVE: (b"",), Plugin.CACHING_SHA2: (b"", b"\0")}


# -- scrambles and hashes ----------------------------------------------------------------------------------------------


def make_scramble(random: bytes) -> bytes:
    """Turn 20 random bytes into a scramble like MySQL's: 7-bit, no "$", no NUL (old clients read a C string)."""
    if len(random) != SCRAMBLE_LENGTH:
        raise ValueError(f"expected {SCRAMBLE_LENGTH} random bytes, found {len(random)}")
    return bytes(value & 0x7F if value & 0x7F not in (0, 0x24) else (value & 0x7F) + 1 for value in random)


def _xor(left: bytes, right: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(left, right, strict=True))


def native_hash(password: bytes) -> bytes:
    """Return SHA1(SHA1(password)), the hash that mysql_native_password stores."""
    return hashlib.sha1(hashlib.sha1(password, usedforsecurity=False).digest(), usedforsecurity=False).digest()


def check_native(stored: bytes, scramble: bytes, response: bytes) -> bool:
    """Return whether `response` matches the password whose `native_hash` is `stored`."""
    if len(response) != _RESPONSE_LENGTH[Plugin.NATIVE]:
        return False
    mask = hashlib.sha1(scramble + stored, usedforsecurity=False).digest()
    return hmac.compare_digest(hashlib.sha1(_xor(response, mask), usedforsecurity=False).digest(), stored)


def sha2_digest(password: bytes) -> bytes:
    """Return SHA256(SHA256(password)), which caching_sha2_password caches for fast authentication."""
    return hashlib.sha256(hashlib.sha256(password).digest()).digest()


def sha2_response(password: bytes, scramble: bytes) -> bytes:
    """Return a client's caching_sha2_password response to `scramble`; empty for an empty password."""
    if not password:
        return b""
    return _xor(hashlib.sha256(password).digest(), hashlib.sha256(sha2_digest(password) + scramble).digest())


def check_sha2(stored: bytes, scramble: bytes, response: bytes) -> bool:
    """Return whether `response` matches the password whose `sha2_digest` is `stored`."""
    if len(response) != _RESPONSE_LENGTH[Plugin.CACHING_SHA2]:
        return False
    first = _xor(response, hashlib.sha256(stored + scramble).digest())
    return hmac.compare_digest(hashlib.sha256(first).digest(), stored)


_CRYPT_ALPHABET: Final = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_CRYPT_ORDER: Final = (
    (0, 10, 20), (21, 1, 11), (12, 22, 2), (3, 13, 23), (24, 4, 14),
    (15, 25, 5), (6, 16, 26), (27, 7, 17), (18, 28, 8), (9, 19, 29),
)  # fmt: skip


def sha256_crypt(password: bytes, salt: bytes, rounds: int) -> bytes:
    """Return the 43 characters of SHA-256 crypt (U. Drepper, "Unix crypt using SHA-256 and SHA-512").

    crypt(3) cannot be used, because it truncates the salt to 16 bytes and MySQL's has 20.
    """
    length = len(password)
    alternate = hashlib.sha256(password + salt + password).digest()
    digest = hashlib.sha256(password + salt + (alternate * (length // 32 + 1))[:length])
    bits = length
    while bits:
        digest.update(alternate if bits & 1 else password)
        bits >>= 1
    state = digest.digest()
    password_sequence = (hashlib.sha256(password * length).digest() * (length // 32 + 1))[:length]
    salt_digest = hashlib.sha256(salt * (16 + state[0])).digest()
    salt_sequence = (salt_digest * (len(salt) // 32 + 1))[: len(salt)]
    for number in range(rounds):
        odd = number & 1
        parts = [password_sequence if odd else state]
        if number % 3:
            parts.append(salt_sequence)
        if number % 7:
            parts.append(password_sequence)
        parts.append(state if odd else password_sequence)
        state = hashlib.sha256(b"".join(parts)).digest()
    out = bytearray()
    for high, middle, low in _CRYPT_ORDER:
        _crypt_characters(out, state[high] << 16 | state[middle] << 8 | state[low], 4)
    _crypt_characters(out, state[31] << 8 | state[30], 3)
    return bytes(out)


def _crypt_characters(out: bytearray, value: int, count: int) -> None:
    for _ in range(count):
        out.append(_CRYPT_ALPHABET[value & 0x3F])
        value >>= 6


@dataclass(frozen=True, slots=True)
class Sha2Stored:
    """caching_sha2_password's stored hash: "$A$", rounds/1000 as 3 hex digits, "$", 20 bytes of salt, 43 characters."""

    rounds: int
    salt: bytes
    hash: bytes

    @classmethod
    def parse(cls, text: bytes) -> Sha2Stored:
        """Parse the stored form. Raises ValueError, whose message does not include the hash."""
        if len(text) != 7 + 20 + 43 or not text.startswith(b"$A$") or text[6:7] != b"$":
            raise ValueError("expected $A$, three hexadecimal digits, $, 20 bytes of salt and 43 characters")
        rounds = int(text[3:6], 16) * 1000
        if not 5000 <= rounds <= 4095000:
            raise ValueError(f"expected at least 5000 rounds, found {rounds}")
        return cls(rounds, text[7:27], text[27:])

    def matches(self, password: bytes) -> bool:
        """Return whether `password` is correct. This is deliberately slow (milliseconds)."""
        return hmac.compare_digest(sha256_crypt(password, self.salt, self.rounds), self.hash)


# -- the authentication exchange ---------------------------------------------------------------------------------------


@dataclass(slots=True)
class Account:
    """A user and its credentials. Which hashes are present depends on how the password was configured.

    plugins: the allowed plugins, in order of preference.
    native: the `native_hash`.
    sha2: the `sha2_digest`. If only `sha2_stored` is known, the first full authentication sets it.
    empty: the password is empty.
    further: the hashes of passwords that are also valid, while the password is being changed.
    """

    user: str
    plugins: tuple[Plugin, ...]
    native: bytes | None = None
    sha2: bytes | None = None
    sha2_stored: Sha2Stored | None = None
    empty: bool = False
    further: tuple[Account, ...] = ()

    def decoy(self) -> Account:
        """Return a stand-in for an unknown user: it has the same exchange as this account, but accepts no password."""
        stored = self.sha2_stored
        return Account(
            "",
            self.plugins,
            native=bytes(20),
            sha2=None if stored else bytes(32),
            sha2_stored=None if stored is None else Sha2Stored(stored.rounds, stored.salt, b""),
        )


class Outcome(Enum):
    """The state of a login after a step."""

    CONTINUE = "the client has to answer"
    ACCEPTED = "the client is who it says"
    DENIED = "it is not"
    UNSUPPORTED = "the client cannot speak any plugin that the account allows"
    MALFORMED = "its response cannot come from any password"


@dataclass(frozen=True, slots=True)
class Step:
    """The state of a login, and the payloads to send next. The caller sends the final OK or ERR."""

    outcome: Outcome
    packets: tuple[bytes, ...] = ()


def auth_switch(plugin: str, scramble: bytes) -> bytes:
    """Build AuthSwitchRequest: 0xfe, the plugin's name, NUL, the scramble, NUL."""
    return _SWITCH + plugin.encode("ascii") + b"\0" + scramble + b"\0"


def more_data(data: bytes) -> bytes:
    """Build AuthMoreData: 0x01 and data for the plugin."""
    return _MORE_DATA + data


class Login:
    """The state machine of one login: call `begin` with the handshake response, then `proceed` with each packet.

    account: a decoy if the user is unknown.
    secure: the connection uses TLS.
    public_key: in PEM, for full authentication without TLS.
    decrypt: decrypts RSA-OAEP (SHA-1) with the matching private key; returns None on failure.
    full_auth_requested: that alone can tell a client that its password guess was wrong.
    using_password: the client has sent a non-empty password or response.
    matched: the account, or that one of its `further` ones whose password the client has sent.
    """

    def __init__(
        self,
        account: Account,
        *,
        scramble: bytes,
        greeting_plugin: Plugin,
        secure: bool,
        public_key: bytes,
        decrypt: Callable[[bytes], bytes | None],
    ) -> None:
        self._account = account
        self._scramble = scramble
        self._greeting_plugin = greeting_plugin
        self._secure = secure
        self._public_key = public_key
        self._decrypt = decrypt
        self._plugin = greeting_plugin
        self.full_auth_requested = False
        self._key_sent = False
        self.using_password = False
        self.matched = account

    def certificate_proof(self, fingerprint: bytes) -> bytes:
        """Return the OK packet's text that makes a MariaDB client trust the certificate with this fingerprint."""
        native = self.matched.native
        if self._plugin is not Plugin.NATIVE or native is None or not self.using_password or not fingerprint:
            return b""
        proof = hashlib.sha256(native + self._scramble + fingerprint).hexdigest().upper().encode()
        return bytes((len(proof) + 1, 1)) + proof

    def begin(self, plugin: str | None, data: bytes, *, switch: bool = False) -> Step:
        """Handle the client's first response.

        `plugin` is None if the client does not support plugins, and empty if it does but names none. `switch` forces
        AuthSwitchRequest (COM_CHANGE_USER).
        """
        if plugin is None:
            # A client without plugin support can only use mysql_native_password.
            if Plugin.NATIVE not in self._account.plugins:
                return Step(Outcome.UNSUPPORTED)
            self._plugin = Plugin.NATIVE
            return self._check_response(data)
        self._plugin = self._choose_plugin(plugin, data)
        if switch or plugin != self._plugin or plugin != self._greeting_plugin:
            return Step(Outcome.CONTINUE, (auth_switch(self._plugin, self._scramble),))
        return self._check_response(data)

    def proceed(self, data: bytes) -> Step:
        if self.full_auth_requested:
            return self._check_full_auth(data)
        return self._check_response(data)

    def _choose_plugin(self, named: str, data: bytes) -> Plugin:
        """Return the one of the account's plugins that the client is most likely to have."""
        likely: list[str] = []
        if named in ("", Plugin.CACHING_SHA2):  # a driver may repeat that name from the greeting without knowing it
            likely += [plugin for plugin, length in _RESPONSE_LENGTH.items() if len(data) == length]
        likely.append(named)
        if self._greeting_plugin is Plugin.NATIVE:  # a client of MariaDB or MySQL 5 may lack the other one
            likely.append(Plugin.NATIVE)
        allowed = self._account.plugins
        return next((Plugin(name) for name in likely if name in allowed), allowed[0])

    def _check_response(self, data: bytes) -> Step:
        if data in _NO_PASSWORD[self._plugin]:
            return self._finish(self._account.empty)
        self.using_password = True
        if len(data) != _RESPONSE_LENGTH[self._plugin]:
            return Step(Outcome.MALFORMED if self._plugin is Plugin.NATIVE else Outcome.DENIED)
        scramble = self._scramble
        if self._plugin is Plugin.NATIVE:
            return self._finish(
                self._match(lambda one: one.native is not None and check_native(one.native, scramble, data))
            )
        if self._match(lambda one: one.sha2 is not None and check_sha2(one.sha2, scramble, data)):
            return Step(Outcome.ACCEPTED, (more_data(bytes((FAST_AUTH_OK,))),))
        self.full_auth_requested = True
        return Step(Outcome.CONTINUE, (more_data(bytes((FULL_AUTH,))),))

    def _check_full_auth(self, data: bytes) -> Step:
        if self._secure:
            return self._finish(self._check_password(data))
        if data == REQUEST_PUBLIC_KEY and not self._key_sent:
            self._key_sent = True
            return Step(Outcome.CONTINUE, (more_data(self._public_key),))
        clear = self._decrypt(data)
        if clear is None:
            return Step(Outcome.DENIED)
        repeated = (self._scramble * (len(clear) // SCRAMBLE_LENGTH + 1))[: len(clear)]
        return self._finish(self._check_password(_xor(clear, repeated)))

    def _check_password(self, data: bytes) -> bool:
        if not data.endswith(b"\0") or len(data) > _MAX_PASSWORD + 1:
            return False
        password = data[:-1]
        account = self._account
        if account.empty:
            return self._secure and not password  # MySQL refuses an empty password that is encrypted with RSA
        if account.sha2_stored is not None:
            if not account.sha2_stored.matches(password):
                return False
            account.sha2 = sha2_digest(password)
            return True
        return self._match(lambda one: one.sha2 is not None and hmac.compare_digest(sha2_digest(password), one.sha2))

    def _match(self, accepts: Callable[[Account], bool]) -> bool:
        """Return whether one of the account's passwords passes the check, and note which in `matched`."""
        found = next(filter(accepts, (self._account, *self._account.further)), None)
        self.matched = found or self._account
        return found is not None

    def _finish(self, accepted: bool) -> Step:
        return Step(Outcome.ACCEPTED if accepted else Outcome.DENIED)
