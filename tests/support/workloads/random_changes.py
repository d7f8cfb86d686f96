"""Random transactions on tables with every column type and every shape of key.

There is no state. Keys come from small sets, so the tables stay small and statements often meet existing rows. A
statement may fail with a duplicate key, which the caller ignores. The sessions need `SESSION`.
"""

import json
import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from random import Random
from typing import NamedTuple

from kingbus_node.binlog.constants import Flavor

DATABASE = "random_changes"
SESSION = "SET SESSION sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', time_zone = '+05:30'"

Values = Sequence[str] | Callable[[Random], str]


class Column(NamedTuple):
    type: str
    values: Values
    lost_in_dumps: Values = ()  # more values, which a dump does not bring back exactly

    def value(self, random: Random, dumpable: bool) -> str:
        if "NOT NULL" not in self.type and random.random() < 0.15:
            return "NULL"
        values = self.lost_in_dumps if self.lost_in_dumps and not dumpable and random.random() < 0.5 else self.values
        return values(random) if callable(values) else random.choice(values)


@dataclass(frozen=True)
class Table:
    """A table. `columns` are those that statements write, and the first is the one that they search."""

    name: str
    columns: Mapping[str, Column]
    rest: str  # its generated columns and its keys
    options: str = ""

    def definition(self) -> str:
        columns = ", ".join(f"{name} {column.type}" for name, column in self.columns.items())
        return f"CREATE TABLE {DATABASE}.{self.name} ({columns}, {self.rest}) {self.options}"


def _integer(name: str, bits: int, *, unsigned: bool = False) -> Column:
    low, high = (0, 2**bits - 1) if unsigned else (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1)
    return Column(name + " UNSIGNED" * unsigned, [str(number) for number in (low, 0, 1, high // 3, high - 1, high)])


def _double(random: Random) -> str:
    if random.random() < 0.5:
        return f"{round(random.uniform(-10, 10), random.randrange(17))}e{random.randrange(-20, 20)}"
    number = struct.unpack("<d", random.randbytes(8))[0]
    return f"{number:.17e}" if abs(number) < 1.7e308 else "5e-324"


def _float(random: Random) -> str:
    return f"{random.uniform(-3, 3):.9f}e{random.randrange(-40, 38)}"


def _blob(random: Random) -> str:
    return f"REPEAT(X'{random.randbytes(random.randrange(40)).hex()}', {random.choice((1, 1, 9, 300))})"


def _document(random: Random, depth: int = 0) -> object:
    match random.randrange(6 if depth < 3 else 4):
        case 0:
            return random.choice((None, True, False, 0, -1, 2**15, -(2**31), 2**32, 2**63, -(2**63), 1.0, 0.5))
        case 1 | 2:
            return "".join(random.choices('aB "\\/\n\t\x00\x1f\x7fä€😀', k=random.choice((0, 1, 5, 200))))
        case 3:
            return random.randrange(1000)
        case 4:
            return [_document(random, depth + 1) for _ in range(random.randrange(4))]
    return {random.choice(("", "a", "A", "bb", 'é"')): _document(random, depth + 1) for _ in range(random.randrange(4))}


def _json(random: Random) -> str:
    return f"_utf8mb4 X'{json.dumps(_document(random)).encode().hex()}'"


def _typed_json(random: Random) -> str:
    typed = ("1.50", "-0.001", "DATE '2020-02-29'", "TIME '-01:02:03.5'", "NOW(6)", "X'00ff'", "b'101'", "-0e0")
    long = ("REPEAT(X'fe', 100)", "REPEAT('x', 70000)")
    return f"JSON_ARRAY({random.choice(typed + long)}, {_double(random)}, {_double(random)})"


_ID = Column("INT NOT NULL", [str(number) for number in range(12)])
_SMALL = Column("INT", [str(number) for number in range(20)])
_TEXTS = ["''", "' '", "'a'", "'A'", "'a '", "'ä'", "'ab'", "'it''s'", "'\\0'", "'\\\\'"]
_BYTES = ["''", "X'00'", "X'0000'", "X'20'", "X'6100'", "X'6120'", "X'ff00fe'"]
_DAYS = ["0000-00-00", "1000-01-01", "2020-00-00", "2021-02-30", "2024-02-29", "9999-12-31"]
_MOMENTS = ["'0000-00-00'", "'1970-01-01 05:30:01'", "'2024-10-27 02:30:00.123456'", "'2038-01-19 08:44:06.9'"]
_TIMES = ["'-838:59:59'", "'-00:00:00.000001'", "'-01:02:03.45'", "'00:00:00'", "'12:00:00.987654'", "'838:59:59'"]
_MEMBERS = ", ".join(f"'m{number}'" for number in range(64))
_SHAPES = ("POINT(1.5 -2)", "LINESTRING(0 0, 1e-7 3)", "POLYGON((0 0, 4 0, 4 4, 0 0))", "MULTIPOINT(1 1, 2 2)")

_KEY_TYPES = [
    *(_integer(name, bits, unsigned=unsigned) for unsigned in (False, True) for name, bits in (
        ("TINYINT", 8), ("SMALLINT", 16), ("MEDIUMINT", 24), ("INT", 32), ("BIGINT", 64),
    )),
    Column("INT(8) ZEROFILL", ["0", "7", "123456789"]),
    Column("DECIMAL(65, 30)", ["0", "-0.000000000000000000000000000001", "1.5", "9" * 35 + "." + "9" * 30]),
    Column("DECIMAL(10, 0) ZEROFILL", ["0", "10", "9999999999"]),
    Column("DECIMAL(4, 4)", ["0", "-0.9999", "0.01"]),
    Column("FLOAT", ["0", "0.5", "-1.25", "0.1", "1.0000001", "16777215", "3.4e38", "1e-45"]),
    Column("FLOAT(7, 2)", ["0", "0.1", "-12345.67"]),
    Column("DOUBLE", ["0", "0.1", "0.30000000000000004e0", "1.7976931348623157e308", "-5e-324"]),
    Column("BIT(1)", ["0", "1"]),
    Column("BIT(13)", ["0", "255", "256", "8191"]),
    Column("BIT(64)", ["0", "1", str(2**63), str(2**64 - 1)]),
    Column("YEAR", ["0", "1901", "2000", "2155"]),
    Column("DATE", [f"'{day}'" for day in _DAYS]),
    *(Column(f"TIME({digits})", _TIMES) for digits in (0, 1, 4, 6)),
    *(Column(f"DATETIME({digits})", [f"'{day} 23:59:58.123456'" for day in _DAYS]) for digits in (0, 3, 6)),
    *(Column(f"TIMESTAMP({digits})", _MOMENTS) for digits in (0, 2, 5)),
    Column("ENUM('2', '1', 'a b')", ["'1'", "'2'", "'a b'"], ["'not a member'"]),
    Column(f"SET({_MEMBERS})", ["''", "'m0'", "'m0,m62'", "'m63'", "'m0,m63'"]),
    *(Column(f"CHAR(5) CHARACTER SET {name}", _TEXTS) for name in ("latin1", "utf8mb4", "utf16")),
    Column("CHAR(100) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin", [*_TEXTS, "REPEAT('😀', 100)"]),
    *(Column(f"VARCHAR(70) CHARACTER SET {name}", _TEXTS) for name in ("latin1", "utf8mb4", "utf32")),
    Column("VARCHAR(70) CHARACTER SET sjis", ["''", "'a'", "'A '", "'表'"]),  # its second byte is a backslash
    Column("BINARY(4)", _BYTES),
    Column("VARBINARY(300)", _BYTES),
]  # fmt: skip
_MARIADB_KEY_TYPES = [
    Column("INET4", ["'0.0.0.0'", "'10.0.0.0'", "'192.0.2.32'"]),
    Column("INET6", ["'::'", "'2001:db8::'", "'::ffff:192.0.2.32'"]),
    Column("UUID", [f"'{text}'" for text in (
        "00000000-0000-0000-0000-000000000000", "123e4567-e89b-12d3-a456-426655440000",
        "f81d4fae-7dec-41d0-a765-00a0c91e6bf6", "017f22e2-79b0-7cc3-98c4-dc0c0c070000",
    )]),
]  # fmt: skip
_OTHER_TYPES = [
    Column("FLOAT", _float),
    Column("DOUBLE", _double, ["-0e0"]),
    *(Column(name, _blob) for name in ("BLOB", "MEDIUMBLOB", "LONGBLOB")),
    Column("TINYBLOB", _BYTES),
    Column("TEXT CHARACTER SET utf8mb4", [*_TEXTS, "REPEAT('€😀 ', 500)"]),
    Column("JSON", _json, _typed_json),
    Column("GEOMETRY", [f"ST_GeomFromText('{shape}', {srid})" for shape in _SHAPES for srid in (0, 3857)]),
]
_MARIADB_TYPES = [Column("BLOB COMPRESSED", _blob), Column("VARCHAR(500) COMPRESSED", [*_TEXTS, "REPEAT('ab', 200)"])]


@cache
def tables(flavor: Flavor, *, every_key_type: bool = False) -> list[Table]:
    """Return the tables. `every_key_type` adds one table for each type that a primary key can have."""
    mariadb = flavor is Flavor.MARIADB
    key_types = _KEY_TYPES + _MARIADB_KEY_TYPES * mariadb
    types = key_types + (_OTHER_TYPES if not mariadb else [*_OTHER_TYPES[:-2], Column("JSON", _json), _OTHER_TYPES[-1]])
    nullable = [column._replace(type=f"{column.type} NULL") for column in types] + _MARIADB_TYPES * mariadb
    text = Column("VARCHAR(20) CHARACTER SET utf8mb4 NOT NULL", _TEXTS)
    found = [
        Table("types", {"id": _ID} | {f"c{n}": column for n, column in enumerate(nullable)}, "PRIMARY KEY (id)"),
        Table("composite", {"id": _ID, "t": text, "n": _SMALL}, "PRIMARY KEY (t, id DESC), UNIQUE (n)"),
        Table("unique_only", {"id": _ID, "n": _SMALL, "m": _SMALL}, "UNIQUE (n), UNIQUE (id), KEY (m)"),
        Table(
            "prefix", {"t": Column("TEXT CHARACTER SET utf8mb4 NOT NULL", _TEXTS), "n": _SMALL}, "PRIMARY KEY (t(1))"
        ),
        Table(
            "counter",
            {"id": Column("INT NOT NULL AUTO_INCREMENT", _ID.values), "n": _SMALL},
            "touched TIMESTAMP(6) NOT NULL DEFAULT NOW(6) ON UPDATE NOW(6), PRIMARY KEY (id)",
        ),
        Table(
            "derived",
            {"id": _ID, "n": _SMALL, "t": text, "unseen": _SMALL._replace(type="INT INVISIBLE")},
            "v INT AS (n + 1) VIRTUAL, s VARCHAR(50) CHARACTER SET utf8mb4 AS (CONCAT(t, n)) STORED, "
            "w TEXT CHARACTER SET utf8mb4 AS (REPEAT(t, 3)) VIRTUAL, PRIMARY KEY (id), UNIQUE (v), KEY (s)",
        ),
        Table(
            "partitioned", {"id": _ID, "n": _SMALL}, "PRIMARY KEY (id), KEY (n)", "PARTITION BY HASH (id) PARTITIONS 3"
        ),
        Table("audited", {"id": _ID, "n": _SMALL}, "PRIMARY KEY (id)"),
        Table("audit", {"id": _ID, "n": _SMALL}, "PRIMARY KEY (id)"),
    ]
    if mariadb:
        long = Column("TEXT CHARACTER SET utf8mb4", _TEXTS)
        found.append(Table("hashed", {"id": _ID, "t": long}, "PRIMARY KEY (id), UNIQUE (t)"))
    else:
        lists = Column("JSON", ["'[]'", "'[1]'", "'[1, 2, 3]'", "'[3, 4]'"])
        indexes = "PRIMARY KEY (id), UNIQUE ((n * 2)), KEY ((CAST(j AS UNSIGNED ARRAY)))"
        found.append(Table("functional", {"id": _ID, "n": _SMALL, "j": lists}, indexes))
    for number, column in enumerate(key_types if every_key_type else ()):
        key = column._replace(type=f"{column.type} NOT NULL")
        found.append(Table(f"key{number}", {"k": key, "n": _SMALL}, "PRIMARY KEY (k)"))
    return found


def schema(flavor: Flavor, *, every_key_type: bool = False) -> list[str]:
    """Return the statements that create `DATABASE`, its tables and its triggers."""
    count = (
        f"INSERT INTO {DATABASE}.audit VALUES ({{}}.id % 12, 1) ON DUPLICATE KEY UPDATE n = (COALESCE(n, 0) + 1) % 1000"
    )
    triggers = {"BEFORE INSERT": "SET NEW.n = NEW.n + 1", "AFTER UPDATE": count.format("NEW")}
    triggers |= {"AFTER INSERT": count.format("NEW"), "AFTER DELETE": count.format("OLD")}
    return [
        f"CREATE DATABASE {DATABASE}",
        *(table.definition() for table in tables(flavor, every_key_type=every_key_type)),
        *(
            f"CREATE TRIGGER {DATABASE}.t{number} {when} ON {DATABASE}.audited FOR EACH ROW {body}"
            for number, (when, body) in enumerate(triggers.items())
        ),
    ]


def transaction(random: Random, flavor: Flavor, *, dumpable: bool = False, every_key_type: bool = False) -> list[str]:
    """Return the statements of one transaction, from BEGIN to COMMIT. `dumpable`: only values that survive a dump."""
    choices = tables(flavor, every_key_type=every_key_type)
    statements = []
    for _ in range(random.randint(1, 6)):
        table = random.choice(random.choice((choices[:1], tables(flavor), choices)))
        statements.append(change(random, table, dumpable=dumpable))
    if random.random() < 0.2:
        start, end = sorted(random.choices(range(len(statements) + 1), k=2))
        statements[start:end] = ["SAVEPOINT s", *statements[start:end], *["ROLLBACK TO s"] * random.randrange(2)]
    return ["BEGIN", *statements, "COMMIT"]


def insert(random: Random, table: Table, verb: str = "INSERT IGNORE", *, dumpable: bool = False) -> str:
    """Return a statement that inserts a few rows."""
    rows = (", ".join(c.value(random, dumpable) for c in table.columns.values()) for _ in range(random.randint(1, 4)))
    return f"{verb} INTO {DATABASE}.{table.name} ({', '.join(table.columns)}) VALUES ({'), ('.join(rows)})"


def change(random: Random, table: Table, *, dumpable: bool = False) -> str:
    """Return a statement that may change rows of a table."""
    name, (first, searched) = f"{DATABASE}.{table.name}", next(iter(table.columns.items()))
    some = random.sample(list(table.columns), random.randint(1, min(len(table.columns), 8)))
    assignments = ", ".join(f"{column} = {table.columns[column].value(random, dumpable)}" for column in some)
    where = f"WHERE {first} {random.choice(('=', '=', '<=', '>='))} {searched.value(random, dumpable)}"
    match random.randrange(8):
        case 0 | 1:
            return insert(random, table, dumpable=dumpable)
        case 2:
            return insert(random, table, "REPLACE", dumpable=dumpable)
        case 3:
            return f"{insert(random, table, 'INSERT', dumpable=dumpable)} ON DUPLICATE KEY UPDATE {assignments}"
        case 4:
            return f"DELETE FROM {name} {where}"
        case 5 if first == "id":  # each row takes the key that the one before it has just left
            shift = ("id + 1 WHERE id < 11 ORDER BY id DESC", "id - 1 WHERE id > 0 ORDER BY id")
            return f"UPDATE IGNORE {name} SET id = {random.choice(shift)}"
    return f"UPDATE IGNORE {name} SET {assignments} {where}"
