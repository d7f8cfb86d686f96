"""Every column type, with random values that favour its edges."""

import math
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from support.random_data.dice import Dice
from support.random_data.session import quote_text

JSON_PATHS = ("$", "$[0]", "$[1]", "$[2]", "$.a", "$.b", "$.a[0]", "$.a[1]")
"""The places in a document that can hold a scalar whose type its text does not show."""

_TEXTS = (
    "", " ", "a", "A", "a ", "a  ", " a", "NULL", "\\N", "0", "it's", '"', "\\", "a\\", "\0", "a\0", "\n", "\r\n", "\t",
    "\x1a", "é", "e\u0301", "ß", "ss", "Иван", "表ソ", "한", "€", "¥‾", "😀", "😁", "\ufffd", "\ufeff", "?", "%_", ",",
    "'),('", ";\n", "-- ", "/*!", "*/",
)  # fmt: skip
_BYTES = (
    *(b"", b"\0", b"\0\0", b" ", b"a ", b"\\", b"'", b"\x80", b"\x81", b"\x98", b"\xff", b"\xff\xfe", b"\x1a"),
    "Иван".encode(),  # UTF-8 in a legacy column
    *(b"\x95\x5c", b"\xbf\x5c", b"\xbf\x27", b"\xa5\x5c'"),  # the second byte is a backslash or a quote
    *(b"\x87\x90", b"\xed\x40", b"\xfa\x5b", b"\x81\x5f", b"\xa2\xcc", b"\x8f\xa2\xb7"),  # no round trip to Unicode
    *(
        b"\xed\xa0\x80",
        b"\xd8\x00",
        b"\0\0\xd8\x00",
        b"\xef\xbf\xbf",
        b"\xc0\x80",
        b"\xf0\x9f",
    ),  # surrogates, fragments
)
_DATES = (
    "0000-00-00", "2021-00-00", "2021-05-00", "0000-01-01", "0001-01-01", "0099-12-31", "1000-01-01", "9999-12-31",
    "2021-02-30", "2021-04-31", "2024-02-29", "1582-10-10", "1969-12-31",
)  # fmt: skip
_MOMENTS = (
    "0000-00-00 00:00:00", "1970-01-01 00:00:01", "2038-01-19 03:14:07", "2021-10-31 00:30:00", "2021-10-31 01:30:00",
    "2021-10-31 02:30:00", "2021-03-28 02:30:00", "2021-12-31 23:59:59", "2100-01-01 00:00:00",
)  # fmt: skip
SHAPES = {
    "POINT": ("POINT({0} {1})",),
    "LINESTRING": ("LINESTRING({0} {1}, 1 2, {1} {0})",),
    "POLYGON": ("POLYGON((0 0, {0} 0, {0} {1}, 0 0))",),
    "MULTIPOINT": ("MULTIPOINT({0} {1}, 1 1)",),
    "MULTILINESTRING": ("MULTILINESTRING((0 0, {0} {1}), (1 1, 2 2))",),
    "MULTIPOLYGON": ("MULTIPOLYGON(((0 0, {0} 0, {0} {1}, 0 0)))",),
    "GEOMETRYCOLLECTION": ("GEOMETRYCOLLECTION(POINT({0} {1}), LINESTRING(0 0, 1 1))", "GEOMETRYCOLLECTION()"),
}
_TEXT_NUDGES = ("CONCAT({0}, ' ')", "UPPER({0})", "LOWER({0})", "IF({0} IS NULL, '', NULL)", "REVERSE({0})")
_BYTE_NUDGES = ("CONCAT({0}, X'00')", "CONCAT({0}, ' ')", "IF({0} IS NULL, '', NULL)", "REVERSE({0})")


@dataclass(frozen=True, slots=True)
class ColumnType:
    """A column type. In the SQL templates, ``{0}`` stands for the column."""

    sql: str
    value: Callable[[], str]
    """Returns the SQL of a random value."""
    nudges: Sequence[str]
    """Expressions for a value that is only just different."""
    defaults: Sequence[str] = ()
    key_part: str | None = "{0}"
    """The column as a part of an index, or None if it cannot be one."""
    is_blob: bool = False
    derived: Sequence[tuple[str, str]] = (("BIGINT", "CRC32({0})"), ("INT", "LENGTH({0})"))
    """The types and expressions of generated columns."""


def random_type(dice: Dice) -> ColumnType:
    """Return one of the server's types. All of them come before any comes again."""
    kinds: list[Callable[[Dice], ColumnType]] = [
        *(partial(_integer, name, bits) for name, bits in _INTEGERS.items()),
        *(partial(_floating, name) for name in ("FLOAT", "FLOAT", "FLOAT(12,4)", "DOUBLE", "DOUBLE(30,12)")),
        *(partial(_text, name) for name in ("CHAR", "VARCHAR") * 6),
        *(partial(_text, f"{size}TEXT") for size in ("TINY", "", "MEDIUM", "LONG")),
        *(partial(_binary, name) for name in ("BINARY", "VARBINARY", "TINYBLOB", "BLOB", "MEDIUMBLOB", "LONGBLOB")),
        *(partial(_members, name) for name in ("ENUM", "SET") * 2),
        *(_decimal, _decimal, _bit, _date, _time, _datetime, timestamp, timestamp, _year, _json, _json),
        *(_geometry, _geometry),
    ]
    if dice.is_mariadb:
        kinds += [_uuid, _inet4, _inet6]
    if dice.since(mysql=(9, 0), mariadb=(11, 7)):
        kinds.append(_vector)
    return dice.deal("types", kinds)(dice)


_INTEGERS = {"TINYINT": 8, "SMALLINT": 16, "MEDIUMINT": 24, "INT": 32, "BIGINT": 64}


def _integer(name: str, bits: int, dice: Dice) -> ColumnType:
    attribute = dice.choice(["", "", " UNSIGNED", "(7) ZEROFILL"])
    low, high = (0, 2**bits - 1) if attribute else (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1)

    def value() -> str:
        return str(dice.choice([low, high, high - 1, 0, 1, dice.randint(low, high), dice.randint(low, high)]))

    decimal = "{0} / 7" if dice.allows("divided-columns") else "{0} * 0.7"
    derived = [("DOUBLE", "{0} / 7e0"), ("DECIMAL(40,9)", decimal), ("FLOAT", "{0} / 3e0")]
    return ColumnType(
        name + attribute, value, ["{0} ^ 1", "IF({0} IS NULL, 0, NULL)"], ["0", str(high)], derived=derived
    )


def _decimal(dice: Dice) -> ColumnType:
    digits = dice.choice([1, 10, 19, 65, dice.randint(1, 65)])
    scale = dice.randint(0, min(digits, 30))

    def value() -> str:
        text = str(dice.choice([0, 1, 10**digits - 1, dice.randrange(10**digits)])).zfill(digits + 1)
        return f"{dice.choice(['', '-'])}{text[: len(text) - scale]}.{text[len(text) - scale :]}"

    step = f"0.{'1'.zfill(scale)}" if scale else "1"
    return ColumnType(f"DECIMAL({digits},{scale})", value, [f"{{0}} + {step}", f"{{0}} - {step}"], [value()])


def _number(dice: Dice, code: str) -> float:
    """Return a finite number with random bits. `code` is that of `struct`."""
    while not math.isfinite(number := struct.unpack(code, dice.randbytes(struct.calcsize(code)))[0]):
        pass
    return number


def _floating(name: str, dice: Dice) -> ColumnType:
    if name.startswith("FLOAT"):
        code, bit, edges = (
            "f",
            2.0**-23,
            [3.4028234663852886e38, 1.1754943508222875e-38, 1.401298464324817e-45, 16777215],
        )
    else:
        code, bit, edges = "d", 2.0**-52, [1.7976931348623157e308, 2.2250738585072014e-308, 5e-324, 2**53 - 1]

    def value() -> str:
        if dice.chance(0.1, "negative-zero"):
            return "-0e0"
        number = dice.choice([0, 0.1, 1 + bit, dice.choice(edges), _number(dice, code), dice.uniform(-1e5, 1e5)])
        return f"{number:.17e}"

    nudges = [f"{{0}} * {1 + bit:.17e}", "IF({0} = 0, -{0}, {0})"]
    defaults = ["1.2345678"] if dice.chance(0.5, "odd-defaults") else ["0.5"]
    return ColumnType(name, value, nudges, defaults, derived=[("DOUBLE", "{0} / 3e0"), ("FLOAT", "ATAN({0})")])


def _bit(dice: Dice) -> ColumnType:
    bits = dice.choice([1, 7, 8, 9, 33, 64])

    def value() -> str:
        return f"b'{dice.choice([0, 2**bits - 1, 0x5C27 % 2**bits, dice.getrandbits(bits)]):b}'"

    return ColumnType(f"BIT({bits})", value, ["{0} ^ 1"], [value()], derived=[("BIGINT UNSIGNED", "{0} + 0")])


def _day(dice: Dice) -> str:
    return f"{dice.randint(1971, 2037)}-{dice.randint(1, 12):02}-{dice.randint(1, 28):02}"


def _clock(dice: Dice) -> str:
    return f"{dice.randrange(24):02}:{dice.randrange(60):02}:{dice.randrange(60):02}"


def _fraction(dice: Dice, digits: int) -> str:
    return f".{dice.choice([0, 1, 10**digits - 1, dice.randrange(10**digits)]):0{digits}}" if digits else ""


def _tick(digits: int) -> str:
    return f"{{0}} + INTERVAL {10 ** (6 - digits)} MICROSECOND"


def _date(dice: Dice) -> ColumnType:
    def value() -> str:
        return f"'{dice.choice([dice.choice(_DATES), _day(dice)])}'"

    nudges = ["{0} + INTERVAL 1 DAY", "IF({0} IS NULL, '0000-00-00', NULL)"]
    return ColumnType("DATE", value, nudges, [value()], derived=[("INT", "YEAR({0})"), ("CHAR(10)", "CONCAT({0})")])


def _time(dice: Dice) -> ColumnType:
    digits = dice.randrange(7)

    def value() -> str:
        clock = dice.choice(["838:59:58", "00:00:00", "24:00:00", _clock(dice)])
        return f"'{dice.choice(['', '-'])}{clock}{_fraction(dice, digits)}'"

    return ColumnType(f"TIME({digits})", value, [_tick(digits), "-{0}"], [value()])


def _datetime(dice: Dice) -> ColumnType:
    digits = dice.randrange(7)

    def value() -> str:
        moment = dice.choice([dice.choice(_MOMENTS), f"{dice.choice([*_DATES, _day(dice)])} {_clock(dice)}"])
        return f"'{moment}{_fraction(dice, digits)}'"

    now = f"CURRENT_TIMESTAMP({digits})"
    return ColumnType(f"DATETIME({digits})", value, [_tick(digits)], [value(), f"{now} ON UPDATE {now}"])


def timestamp(dice: Dice) -> ColumnType:
    digits = dice.choice([0, 0, 3, 6])

    def value() -> str:
        return f"'{dice.choice([dice.choice(_MOMENTS), f'{_day(dice)} {_clock(dice)}'])}{_fraction(dice, digits)}'"

    now = f"CURRENT_TIMESTAMP({digits})"
    defaults = ["'2021-06-01 12:00:00'", "0", now, f"{now} ON UPDATE {now}"]
    derived = [("INT", "ISNULL({0})")]
    if dice.chance(1, "zoned-columns"):
        derived = [("DATE", "DATE({0})"), ("INT", "HOUR({0})"), ("CHAR(26)", "CONCAT({0})")]
    nudges = [_tick(digits), "{0} + INTERVAL 1 HOUR"]
    return ColumnType(f"TIMESTAMP({digits})", value, nudges, defaults, derived=derived)


def _year(dice: Dice) -> ColumnType:
    return ColumnType("YEAR", lambda: str(dice.choice([0, 1901, 2000, 2155, 1999])), ["{0} ^ 1"], ["0", "2000"])


def _some_text(dice: Dice) -> str:
    return "".join(dice.choices(_TEXTS, k=dice.choice([1, 1, 1, 2, 5])))


def _some_bytes(dice: Dice) -> str:
    pairs = bytes(byte for _ in range(3) for byte in (dice.randint(0x81, 0xFE), dice.randint(0x40, 0xFE)))
    data = dice.choice([dice.choice(_BYTES), dice.choice(_BYTES), pairs, dice.randbytes(dice.choice([1, 4, 12]))])
    return f"X'{data.hex()}'"


def _unicode(text: str) -> str:
    return f"_utf8mb4 X'{text.encode().hex()}'"


def _long(dice: Dice, name: str, value: str) -> str:
    """Sometimes repeat a value so often that it is stored outside its row."""
    is_large = name.startswith(("MEDIUM", "LONG")) and dice.chance(0.15)
    return f"REPEAT({value}, {dice.choice([3_000, 40_000])})" if is_large else value


def _text(name: str, dice: Dice) -> ColumnType:
    charset, collation = dice.collation()
    is_blob = name.endswith("TEXT")

    def value() -> str:
        return _long(dice, name, _some_bytes(dice) if dice.chance(0.5) else _unicode(_some_text(dice)))

    defaults = ["''", "'a '", quote_text("it's"), "'NULL'"]
    if dice.chance(0.5, "odd-defaults"):
        defaults = {"utf8mb4": ["'😀'"], "cp1251": ["X'98'"], "latin1": ["X'81e9'"]}.get(charset, ["'a\\0\\nb'"])
    size = "" if is_blob else f"({dice.choice([8, 20, 64])})"
    compressed = " COMPRESSED" if dice.is_mariadb and name != "CHAR" and dice.chance(0.1) else ""
    suffix = "'😀'" if dice.chance(0.3, "emoji-code") else dice.choice(["'é'", quote_text("it's \\")])
    base = "RTRIM({0})" if dice.is_mariadb and name == "CHAR" else "{0}"  # or it would depend on the sql_mode
    derived = [
        ("INT", f"CHAR_LENGTH({base})"),
        ("VARCHAR(40)", f"HEX(LEFT({base}, 4))"),
        (f"VARCHAR(8) COLLATE `{collation}`", f"LEFT({base}, 3)"),
        ("VARCHAR(20) CHARACTER SET utf8mb4", f"IF(LENGTH({base}) > 1, {suffix}, NULL)"),
    ]
    return ColumnType(
        f"{name}{size}{compressed} CHARACTER SET {charset} COLLATE `{collation}`",
        value,
        _TEXT_NUDGES,
        defaults if dice.is_mariadb or not is_blob else (),
        None if compressed else "{0}(5)" if is_blob or dice.chance(0.2) else "{0}",
        is_blob,
        derived,
    )


def _binary(name: str, dice: Dice) -> ColumnType:
    is_blob = name.endswith("BLOB")
    defaults = ["X'00ff275c'", "X'e9'"] if dice.chance(0.7, "odd-defaults") else ["'a'"]
    return ColumnType(
        name if is_blob else f"{name}({dice.choice([4, 16])})",
        lambda: _long(dice, name, _some_bytes(dice)),
        _BYTE_NUDGES,
        defaults if dice.is_mariadb or not is_blob else (),
        "{0}(5)" if is_blob else "{0}",
        is_blob,
    )


def _members(name: str, dice: Dice) -> ColumnType:
    charset, members = "utf8mb4", [quote_text(text) for text in ("a", "B", "it's", "a\\b", "é", " x", "NULL", "(y)")]
    members = dice.sample(members, dice.randint(2, 5))
    if dice.chance(0.6, "odd-members"):
        charset, odd = dice.deal(
            "members",
            [
                ("utf8mb4", ["'😀'", "'😁'", "'?'"]),
                ("utf8mb4", ["'ok 👍'"]),
                ("utf16", ["'😀'"]),
                ("utf8mb4", ["''"]),
                ("latin1", ["'2'", "'1'", "'0'"]),
                ("cp1251", ["X'98'", "X'c8e2'"]),
                ("binary", ["X'ff'", "X'fe00'"]),
            ],
        )
        members = dice.sample([*members, *odd], len(members) + len(odd))
    highest = len(members) if name == "ENUM" else 2 ** len(members) - 1
    collation = "" if charset == "binary" else f" COLLATE {charset}_bin"
    return ColumnType(
        f"{name}({', '.join(members)}) CHARACTER SET {charset}{collation}",
        lambda: str(dice.randint(0, highest)),  # in an ENUM, 0 is the value that stands for an invalid one
        [f"({{0}} + 1) % {highest + 1}"],
        [member for member in members if member.isascii() and not member.startswith("X")],
        derived=[("BIGINT", "{0} + 0")],
    )


def _json(dice: Dice) -> ColumnType:
    documents = (
        "null", "{}", "[]", '""', "true", "0.1", "1e-320", "18446744073709551615",
        "-9223372036854775808", "0.30000000000000004", '{"b": 1,  "a": [1.50, {"": null}]}', '"\\u0000\\"\\\\ \\n"',
        '{"😀": "é\'"}', '"2021-01-01"', '{"a": 1, "a": 2}',
    )  # fmt: skip
    typed = (
        "1.10", "12345678901234567890.123456789", "CAST(5 AS DECIMAL(4,0))", "DATE '2021-01-01'", "TIME '-01:02:03.5'",
        "TIMESTAMP '2021-01-01 01:02:03'", "X'00ff'", "CAST(1 AS UNSIGNED)", "1e0", "-0e0",
    )  # fmt: skip

    def value() -> str:
        if dice.chance(0.3, "typed-json"):
            form = dice.choice(["JSON_ARRAY({0}, 'x', {1})", "JSON_OBJECT('a', JSON_ARRAY({0}), 'b', {1})"])
            return form.format(dice.choice(typed), dice.choice(typed))
        if dice.chance(0.2):
            return f"JSON_ARRAY({_number(dice, 'd'):.17e}, {dice.random():.17e})"
        return f"CONVERT({_unicode(dice.choice(documents))} USING utf8mb4)"

    nudges = ["JSON_ARRAY({0})", "IF({0} IS NULL, 'null', NULL)", "CONCAT({0}, ' ')"]
    derived = [("VARCHAR(20)", "JSON_TYPE({0})"), ("INT", "JSON_LENGTH({0})")]
    return ColumnType("JSON", value, nudges, key_part=None, is_blob=True, derived=derived)


def _geometry(dice: Dice) -> ColumnType:
    name = dice.deal("shapes", ["GEOMETRY", *SHAPES])
    fixed = dice.choice([None, 0, 4326]) if dice.since(mysql=(8, 0)) else None

    def value() -> str:
        shape = dice.choice(SHAPES.get(name) or dice.choice(list(SHAPES.values())))
        text = shape.format(repr(dice.uniform(1, 89)), repr(dice.uniform(-89, -1)))
        return f"ST_GeomFromText('{text}', {dice.choice([0, 3857, 4326]) if fixed is None else fixed})"

    nudges = ["ST_GeomFromWKB(ST_AsWKB({0}), IF(ST_SRID({0}) = 0, 3857, 0))"]
    sql = name if fixed is None else f"{name} SRID {fixed}"
    return ColumnType(sql, value, nudges, key_part=None, is_blob=True, derived=[("INT", "LENGTH({0})")])


def _uuid(dice: Dice) -> ColumnType:
    def value() -> str:
        text = dice.randbytes(16).hex()
        return f"'{text[:12]}{dice.choice('147')}{text[13:16]}{dice.choice('89ab')}{text[17:]}'"

    return ColumnType("UUID", value, ["'00000000-0000-0000-0000-000000000000'"], [value()])


def _inet4(dice: Dice) -> ColumnType:
    return ColumnType("INET4", lambda: f"X'{dice.randbytes(4).hex()}'", ["'0.0.0.0'"], ["'255.255.255.255'"])


def _inet6(dice: Dice) -> ColumnType:
    def value() -> str:
        return dice.choice(["'::'", "'::ffff:1.2.3.4'", "'::1.2.3.4'", f"X'{dice.randbytes(16).hex()}'"])

    return ColumnType("INET6", value, ["'::1'"], [value()])


def _vector(dice: Dice) -> ColumnType:
    def value() -> str:
        return f"X'{struct.pack('<3f', *(dice.uniform(-9, 9) for _ in range(3))).hex()}'"

    return ColumnType("VECTOR(3)", value, [value()], key_part=None, is_blob=True, derived=[("INT", "LENGTH({0})")])
