"""The Python codec of each collation id of MySQL and MariaDB, from information_schema.COLLATIONS."""

from typing import Final

BINARY: Final = 63

_UCS2: Final = (35, 90, *range(128, 152), 159, *range(640, 643), *range(2560, 2816))
_UTF16: Final = (54, 55, *range(101, 125), *range(672, 675), *range(2816, 3072))
_IDS: Final = {
    "big5": (1, 84),
    "cp850": (4, 80),
    "cp852": (40, 81),
    "cp866": (36, 68),
    "cp932": (13, 88, 95, 96),
    "cp1250": (26, 34, 44, 66, 99),
    "cp1251": (14, 23, 50, 51, 52),
    "cp1252": (5, 8, 15, 31, 47, 48, 49, 94),  # what the servers call latin1
    "cp1256": (57, 67),
    "cp1257": (29, 58, 59),
    "euc_jp": (12, 91, 97, 98),
    "euc_kr": (19, 85),
    "gb2312": (24, 86),
    "gb18030": (248, 249, 250),
    "gbk": (28, 87),
    "hp_roman8": (6, 72),
    "iso8859_2": (2, 9, 21, 27, 77),
    "iso8859_7": (25, 70),
    "iso8859_8": (16, 71),
    "iso8859_9": (30, 78),
    "iso8859_13": (20, 41, 42, 79),
    "koi8_r": (7, 74),
    "koi8_u": (22, 75),
    "mac_latin2": (38, 43),
    "mac_roman": (39, 53),
    "tis_620": (18, 89),
    "utf_16_be": (*_UCS2, *_UTF16),
    "utf_16_le": (56, 62),
    "utf_32_be": (60, 61, *range(160, 184), *range(736, 739), *range(3072, 3328)),
    "ascii": (11, 65, 3, 69, 10, 82, 32, 64, 37, 73, 92, 93),  # and the character sets that Python lacks
}
_CODECS: Final = {number: codec for codec, numbers in _IDS.items() for number in numbers}
COLLATION_OF: Final = {
    "armscii8": 32, "ascii": 11, "big5": 1, "binary": BINARY, "cp850": 4, "cp852": 40, "cp866": 36, "cp932": 95,
    "cp1250": 26, "cp1251": 51, "cp1256": 57, "cp1257": 59, "dec8": 3, "eucjpms": 97, "euckr": 19, "gb2312": 24,
    "gb18030": 248, "gbk": 28, "geostd8": 92, "greek": 25, "hebrew": 16, "hp8": 6, "keybcs2": 37, "koi8r": 7,
    "koi8u": 22, "latin1": 8, "latin2": 9, "latin5": 30, "latin7": 41, "macce": 38, "macroman": 39, "sjis": 13,
    "swe7": 10, "tis620": 18, "ucs2": 35, "ujis": 12, "utf8": 33, "utf8mb3": 33, "utf8mb4": 45, "utf16": 54,
    "utf16le": 56, "utf32": 60,
}  # fmt: skip
"""One collation of each character set."""
_NO_PAD: Final = range(1024, 2048)  # MariaDB adds 1024 to the id of the collation that pads


def codec_of(collation: int | None) -> str:
    """Return the codec for text in a collation. For binary data and unknown collations, UTF-8 is the best guess."""
    if collation is None:
        return "utf_8"
    return _CODECS.get(collation - _NO_PAD.start if collation in _NO_PAD else collation, "utf_8")
