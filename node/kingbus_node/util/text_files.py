"""Reads the text files that people edit, however their editor saved them."""

import json
from pathlib import Path


class NotTextError(OSError):
    """The file is not text in a supported encoding. The message never quotes the file, which may hold a secret."""

    def __init__(self) -> None:
        super().__init__("not text in UTF-8 or UTF-16")
        self.strerror = self.args[0]

    def __str__(self) -> str:
        return str(self.strerror)


def read_bytes(path: Path) -> bytes:
    """Return the file's content, converted to UTF-8 if it is in UTF-16 or UTF-32. Raises OSError."""
    return _to_utf8(path.read_bytes())


def read_text(path: Path) -> str:
    """Return the file's text without a byte order mark, with LF line endings. Raises OSError."""
    return decode_text(path.read_bytes())


def read_password(path: Path) -> bytes:
    """Return the file's content without its final line ending. Spaces are part of a password. Raises OSError."""
    return decode_password(path.read_bytes())


def decode_text(data: bytes) -> str:
    try:
        text = _to_utf8(data).decode()
    except UnicodeError:
        raise NotTextError from None
    if "\0" in text:
        raise NotTextError
    return text.replace("\r\n", "\n").replace("\r", "\n")


def decode_password(data: bytes) -> bytes:
    password = _to_utf8(data).rstrip(b"\r\n")
    if b"\0" in password:
        raise NotTextError
    return password


def password_hint(password: bytes) -> str:
    """Return a likely reason why this password fails, to follow "the password ...", or "" if there is none."""
    text = password.decode(errors="replace")
    if not text:
        return "is empty"
    if "\n" in text or "\r" in text:
        return "contains a line break, which counts as part of it"
    if text != text.rstrip():
        return "has trailing spaces, which count as part of it"
    if text != text.lstrip():
        return "has leading spaces, which count as part of it"
    if len(text) > 2 and text[0] + text[-1] in ('""', "''", "\u201c\u201d"):
        return "is in quotes, which count as part of it"
    return ""


def _to_utf8(data: bytes) -> bytes:
    try:
        return data.decode(json.detect_encoding(data), "surrogateescape").encode(errors="surrogateescape")
    except UnicodeError:
        raise NotTextError from None
