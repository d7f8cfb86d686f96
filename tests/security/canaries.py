"""Secrets that are known by their look, and the forms in which they could come out."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator
from pathlib import Path

LONGEST = 200
"""Bytes of the longest form: so much of a big file has to be looked at again with its next piece."""
_PIECE = 1 << 20


def password_forms(password: str) -> dict[str, bytes]:
    """What a password may look like: itself, encoded, and the hashes that log in as well as it does."""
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
    """A private key: the lines of its PEM that no other key has, and their bytes."""
    lines = pem.read_text().splitlines()[1:-1]
    inside = base64.b64decode("".join(lines))
    return {"a line of PEM": lines[1].encode(), **dict(_encoded({"its middle": inside[36:68]}))}


def _encoded(raw: dict[str, bytes]) -> Iterator[tuple[str, bytes]]:
    for name, value in raw.items():
        yield name, value
        yield f"{name}, hex", value.hex().encode()
        yield f"{name}, HEX", value.hex().upper().encode()
        for shift in range(3):  # as it looks behind other bytes, without the characters that depend on neighbours
            yield f"{name}, base64 from {shift}", base64.b64encode(bytes(shift) + value)[4 if shift else 0 : -4]


class Canaries:
    """All secrets of a test, and where each was found."""

    def __init__(self) -> None:
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.found: set[str] = set()
        self.looked_at = 0

    def password(self, name: str) -> str:
        """A new one."""
        password = f"canary-{name}-{hashlib.md5(name.encode()).hexdigest()[:12]}"
        self.secrets[name] = password_forms(password)
        return password

    def look(self, where: str, data: bytes) -> None:
        """Remember what is in `data`."""
        self.looked_at += len(data)
        for name, forms in self.secrets.items():
            self.found |= {f"{name} ({form}) in {where}" for form, look in forms.items() if look in data}

    def look_into(self, file: Path) -> None:
        """The same for a file, however big."""
        with file.open("rb") as content:
            before = b""
            while piece := content.read(_PIECE):
                self.look(str(file), before + piece)
                before = piece[-LONGEST:]
