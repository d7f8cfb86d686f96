"""The ways in which editors and shells save the same text."""

import codecs

import pytest

SAVED_AS = {
    "utf-8": lambda text: text.encode(),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "bom": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "utf-16-le": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "utf-16-be": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "utf-16 without a mark": lambda text: text.encode("utf-16-le"),
}

in_every_encoding = pytest.mark.parametrize("encode", SAVED_AS.values(), ids=SAVED_AS)
"""Gives the test `encode`, which turns text into the bytes of a file."""
