"""Reads the text files that people edit, however their editor saved them."""

from __future__ import annotations

import codecs
from pathlib import Path

_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it begins with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


class NotTextError(OSError):
    """The file is not text in a supported encoding. The message never quotes the file, which may hold a secret."""

    def __init__(self) -> None:
        super().__init__("not text in UTF-8, or in UTF-16 with a byte order mark")
        self.strerror = self.args[0]

    def __str__(self) -> str:
        return str(self.strerror)


def read_bytes(path: Path) -> bytes:
    """Return the file's content, converted to UTF-8 if it starts with a byte order mark. Raises OSError."""
    data = path.read_bytes()
    for mark, encoding in _BYTE_ORDER_MARKS:
        if data.startswith(mark):
            try:
                return data.decode(encoding).encode()
            except UnicodeError:
                raise NotTextError from None
    return data


def read_text(path: Path) -> str:
    """Return the file's text without a byte order mark, with LF line endings. Raises OSError."""
    try:
        text = read_bytes(path).decode()
    except UnicodeError:
        raise NotTextError from None
    if "\0" in text:  # UTF-16 without a mark
        raise NotTextError
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_password(path: Path) -> bytes:
    """Return the file's content without its final line ending. Spaces are part of a password. Raises OSError."""
    return read_bytes(path).rstrip(b"\r\n")
