"""Recognizable secrets, and the encodings in which they could leak."""

import base64
import hashlib
from collections.abc import Iterator
from pathlib import Path

OVERLAP = 200
"""The length of the longest encoding. Chunks of a large file overlap by this many bytes."""
_CHUNK = 1 << 20


def password_forms(password: str) -> dict[str, bytes]:
    """Return a password's plain and encoded forms, and the hashes that are enough to log in."""
    clear = password.encode()
    sha1, sha256 = hashlib.sha1(clear).digest(), hashlib.sha256(clear).digest()
    raw = {
        "itself": clear,
        "in UTF-16": password.encode("utf-16-le"),
        "SHA1": sha1,
        "SHA1(SHA1)": hashlib.sha1(sha1).digest(),
        "SHA256": sha256,
        "SHA256(SHA256)": hashlib.sha256(sha256).digest(),
    }
    return dict(_encoded(raw))


def key_forms(pem: Path) -> dict[str, bytes]:
    """Return the forms of a private key: a PEM line that is unique to it, and some of its bytes."""
    lines = pem.read_text().splitlines()[1:-1]
    inside = base64.b64decode("".join(lines))
    return {"a line of PEM": lines[1].encode(), **dict(_encoded({"its middle": inside[36:68]}))}


def _encoded(raw: dict[str, bytes]) -> Iterator[tuple[str, bytes]]:
    for name, value in raw.items():
        yield name, value
        yield f"{name}, hex", value.hex().encode()
        yield f"{name}, HEX", value.hex().upper().encode()
        for shift in range(3):  # at each alignment, without the characters that depend on adjacent bytes
            yield f"{name}, base64 from {shift}", base64.b64encode(bytes(shift) + value)[4 if shift else 0 : -4]


class Canaries:
    """All secrets of a test, and where each was found."""

    def __init__(self) -> None:
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.found: set[str] = set()
        self.scanned_bytes = 0

    def password(self, name: str) -> str:
        """Create and register a password."""
        password = f"canary-{name}-{hashlib.md5(name.encode()).hexdigest()[:12]}"
        self.secrets[name] = password_forms(password)
        return password

    def scan(self, where: str, data: bytes) -> None:
        """Record the secrets that occur in `data`."""
        self.scanned_bytes += len(data)
        for name, forms in self.secrets.items():
            self.found |= {f"{name} ({form}) in {where}" for form, pattern in forms.items() if pattern in data}

    def scan_file(self, file: Path) -> None:
        """Record the secrets that occur in a file of any size."""
        with file.open("rb") as content:
            before = b""
            while chunk := content.read(_CHUNK):
                self.scan(str(file), before + chunk)
                before = chunk[-OVERLAP:]
