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
_NO_PAD: Final = range(1024, 2048)  # MariaDB adds 1024 to the id of the collation that pads


def codec_of(collation: int | None) -> str:
    """Return the codec for text in a collation. For binary data and unknown collations, UTF-8 is the best guess."""
    if collation is None:
        return "utf_8"
    return _CODECS.get(collation - _NO_PAD.start if collation in _NO_PAD else collation, "utf_8")
