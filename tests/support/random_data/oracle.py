"""Reads all that a server holds, to compare it with another byte by byte. It shares no code with the fingerprints.

Nothing is hashed or converted on the server. The catalog loses some characters, so defaults and the members of ENUM and
SET columns are also read as values, and views by their results.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

import pymysql

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from support.random_data.columns import JSON_PATHS
from support.random_data.objects import ACCOUNT_PREFIX
from support.random_data.session import RawSession, is_refusal, quote_name

SYSTEM_SCHEMAS = ("mysql", "sys", "information_schema", "performance_schema")

_CATALOG = {
    "SCHEMATA": ("SCHEMA_NAME", "SCHEMA_NAME"),
    "TABLES": ("TABLE_SCHEMA", "TABLE_NAME"),
    "COLUMNS": ("TABLE_SCHEMA", "TABLE_NAME"),
    "STATISTICS": ("TABLE_SCHEMA", "TABLE_NAME"),
    "PARTITIONS": ("TABLE_SCHEMA", "TABLE_NAME"),
    "KEY_COLUMN_USAGE": ("TABLE_SCHEMA", "TABLE_NAME"),
    "TABLE_CONSTRAINTS": ("TABLE_SCHEMA", "TABLE_NAME"),
    "REFERENTIAL_CONSTRAINTS": ("CONSTRAINT_SCHEMA", "TABLE_NAME"),
    "VIEWS": ("TABLE_SCHEMA", "TABLE_NAME"),
    "ROUTINES": ("ROUTINE_SCHEMA", "ROUTINE_NAME"),
    "PARAMETERS": ("SPECIFIC_SCHEMA", "SPECIFIC_NAME"),
    "TRIGGERS": ("TRIGGER_SCHEMA", "TRIGGER_NAME"),
    "EVENTS": ("EVENT_SCHEMA", "EVENT_NAME"),
}
"""The tables of information_schema, and their columns that name an object."""
_VOLATILE = frozenset(
    [
        "TABLE_ROWS",
        "AVG_ROW_LENGTH",
        "DATA_LENGTH",
        "MAX_DATA_LENGTH",
        "INDEX_LENGTH",
        "MAX_INDEX_LENGTH",
        "DATA_FREE",
        "CHECKSUM",
        "CARDINALITY",
        "AUTO_INCREMENT",
        "CREATE_TIME",
        "UPDATE_TIME",
        "CHECK_TIME",
        "CREATED",
        "LAST_ALTERED",
        "LAST_EXECUTED",
        "ORIGINATOR",
        "VERSION",
    ]
)
_IGNORED = _VOLATILE | {"CREATE_OPTIONS"}  # it has the row format that was asked for; ROW_FORMAT has the real one
_PORTABLE = (
    ".TABLE_NAME", ".ENGINE", ".COLUMN_NAME", ".IS_NULLABLE", ".DATA_TYPE", ".INDEX_NAME", ".NON_UNIQUE", "_POSITION",
    "_COMMENT", "_RULE", ".PARTITION_NAME", ".SECURITY_TYPE", ".ACTION_STATEMENT", ".ACTION_ORDER",
    ".ROUTINE_DEFINITION", ".EVENT_DEFINITION", ".EXECUTE_AT", ".STARTS", ".ENDS", ".STATUS",
)  # fmt: skip
_ADDED_CONVERSION = re.compile(rb"convert\(| using \w+\)")
"""MySQL adds these to an expression whenever it parses it again."""
_UNCONVERTIBLE = 1918
"""MariaDB's error for a default that it has accepted once, but cannot give to another column."""
_SHOWN = 4


class Aspect(StrEnum):
    CATALOG = "catalog"  # definitions as the release spells them
    DEFINITION = "definition"  # those parts that all releases show alike
    ROWS = "rows"
    RESULT = "result"  # of a view or a MERGE table, which follows from other objects
    COUNTER = "counter"  # the next value of AUTO_INCREMENT or of a sequence


class Subject(NamedTuple):
    """One aspect of an object. An account has no database."""

    database: str
    name: str
    aspect: Aspect


Record = tuple[tuple[str, bytes | None], ...]
"""The labels and values of a row."""
Contents = dict[Subject, Counter[Record]]


def read_contents(server: Server) -> Contents:
    """Return the rows and definitions of everything outside the system's databases, and the random accounts."""
    with RawSession(server, logged=False) as session:
        return _Reader(session, server.flavor).read()


def differences(expected: Contents, found: Contents) -> dict[Subject, str]:
    """Return a short description of each subject that differs."""
    described = {}
    for subject in sorted(expected.keys() | found.keys()):
        ours, theirs = expected.get(subject, Counter()), found.get(subject, Counter())
        if ours != theirs:
            described[subject] = _describe(list((ours - theirs).elements()), list((theirs - ours).elements()))
    return described


def exact_expressions(column: str, data_type: str, flavor: Flavor) -> list[str]:
    """Return a column, and what its value on the wire does not show."""
    name = quote_name(column)
    if data_type in ("enum", "set"):
        return [name, f"{name} + 0"]
    if data_type == "json" and flavor is Flavor.MYSQL:
        return [name, *(f"JSON_TYPE(JSON_EXTRACT({name}, '{path}'))" for path in JSON_PATHS)]
    return [name]


def _describe(missing: list[Record], extra: list[Record]) -> str:
    """Name the values in which each missing record differs from the most similar extra one."""
    if not missing or not extra:
        return f"{len(missing)} missing, {len(extra)} extra, such as {_short(dict((missing or extra)[0]), 300)}"
    changes: dict[str, str] = {}
    for record in missing[:50]:
        nearest = dict(max(extra[:50], key=lambda other: len(set(other) & set(record))))
        for label, value in record:
            if nearest.get(label) != value:
                changes.setdefault(label, f"{label}: {_short(value)} became {_short(nearest.get(label))}")
    return f"{len(missing)} missing, {len(extra)} extra; " + "; ".join(list(changes.values())[:_SHOWN])


def _short(value: object, length: int = 160) -> str:
    text = repr(value)
    return text if len(text) <= length else f"{text[: length // 2]}...{text[-length // 2 :]}"


def _text(value: bytes | None) -> str:
    return (value or b"").decode(errors="replace")


class _Reader:
    def __init__(self, session: RawSession, flavor: Flavor) -> None:
        self._session, self._flavor = session, flavor
        self._contents: Contents = defaultdict(Counter)

    def read(self) -> Contents:
        catalog = {table: list(self._read_catalog(table)) for table in _CATALOG}
        columns = defaultdict(list)
        for key, column in sorted(catalog["COLUMNS"], key=lambda item: int(_text(item[1]["ORDINAL_POSITION"]))):
            columns[key].append({label: _text(value) for label, value in column.items()})
        for key, table in catalog["TABLES"]:
            self._read_table(key, _text(table["TABLE_TYPE"]), _text(table["ENGINE"]), columns[key])
        for key, routine in catalog["ROUTINES"]:
            if (kind := _text(routine["ROUTINE_TYPE"])) in ("FUNCTION", "PROCEDURE"):
                self._read_source(key, kind, f"CREATE {kind}")
        for key, _ in catalog["TRIGGERS"]:
            self._read_source(key, "TRIGGER", "SQL ORIGINAL STATEMENT")
        for key, _ in catalog["EVENTS"]:
            self._read_source(key, "EVENT", "CREATE EVENT")
        self._read_accounts()
        return dict(self._contents)

    def _add(self, key: tuple[str, str], aspect: Aspect, record: dict[str, bytes | None]) -> None:
        self._contents[Subject(*key, aspect)][tuple(record.items())] += 1

    def _read_catalog(self, table: str) -> Iterator[tuple[tuple[str, str], dict[str, bytes | None]]]:
        database, name = _CATALOG[table]
        for row in self._session.records(
            f"SELECT * FROM information_schema.{table} WHERE {database} NOT IN {SYSTEM_SCHEMAS}"
        ):
            key = _text(row[database]), _text(row[name])
            stable = {f"{table}.{label}": value for label, value in row.items() if label not in _IGNORED}
            if expression := row.get("GENERATION_EXPRESSION"):
                stable["COLUMNS.GENERATION_EXPRESSION"] = _ADDED_CONVERSION.sub(b"", expression)
            if row.get("DATA_TYPE") == b"timestamp":  # MySQL shows it in the time zone of the CREATE TABLE
                stable.pop("COLUMNS.COLUMN_DEFAULT", None)
            self._add(key, Aspect.CATALOG, stable)
            self._add(key, Aspect.DEFINITION, {label: stable[label] for label in stable if label.endswith(_PORTABLE)})
            yield key, row

    def _read_table(self, key: tuple[str, str], kind: str, engine: str, columns: list[dict[str, str]]) -> None:
        table = quote_name(*key)
        selected = [
            expression
            for column in columns
            for expression in exact_expressions(column["COLUMN_NAME"], column["DATA_TYPE"], self._flavor)
        ]
        if kind == "VIEW" or engine.upper() == "MRG_MYISAM":
            self._select(key, Aspect.RESULT, selected or ["1"], table)
            return
        if kind == "SEQUENCE":
            self._select(key, Aspect.COUNTER, selected[:1], table)
            self._select(key, Aspect.DEFINITION, selected[1:], table)
            return
        if kind == "SYSTEM VERSIONED":
            named = {column["GENERATION_EXPRESSION"]: quote_name(column["COLUMN_NAME"]) for column in columns}
            start, end = named.get("ROW START", "row_start"), named.get("ROW END", "row_end")
            selected = [*(one for one in selected if one not in (start, end)), start]
            self._select(key, Aspect.ROWS, selected, table)  # what an application gets
            # The end of a current row depends on the release.
            self._select(
                key, Aspect.ROWS, [*selected, f"IF({end} > NOW(6), NULL, {end})"], f"{table} FOR SYSTEM_TIME ALL"
            )
        else:
            self._select(key, Aspect.ROWS, selected, table)
        created = self._session.records(f"SHOW CREATE TABLE {table}")[0]["CREATE TABLE"] or b""
        for counter in re.findall(rb"\n\) ENGINE=\w+ AUTO_INCREMENT=(\d+)", created):
            self._add(key, Aspect.COUNTER, {"AUTO_INCREMENT": counter})
        for check in re.findall(rb" CHECK (\(.*\))", created):
            self._add(key, Aspect.CATALOG, {"CHECK": check})
        for name, default in re.findall(rb"\n  (`.*`) timestamp.* DEFAULT ('[^']*'|\w+)", created):
            self._add(key, Aspect.DEFINITION, {"column": name, "DEFAULT": default})
        self._read_column_values(key, columns)

    def _read_column_values(self, key: tuple[str, str], columns: list[dict[str, str]]) -> None:
        """Read the constant defaults, and the members of ENUM and SET columns."""
        constant = [
            quote_name(column["COLUMN_NAME"])
            for column in columns
            if column["COLUMN_DEFAULT"] not in ("", "NULL")
            and column["DATA_TYPE"] != "bit"
            and not re.match(r"(?!').*(\(|current_timestamp)", column["COLUMN_DEFAULT"], re.IGNORECASE)
        ]
        if constant:
            self._probe(key, constant, ["DEFAULT"])
        for column in columns:
            if column["DATA_TYPE"] == "bit":  # CREATE TABLE ... SELECT drops its default on MySQL 9.7
                self._add(key, Aspect.DEFINITION, {column["COLUMN_NAME"]: column["COLUMN_DEFAULT"].encode()})
            if column["DATA_TYPE"] in ("enum", "set"):
                numbers = [number + 1 if column["DATA_TYPE"] == "enum" else 1 << number for number in range(8)]
                self._probe(key, [quote_name(column["COLUMN_NAME"])], numbers)

    def _probe(self, key: tuple[str, str], columns: list[str], values: Sequence[object]) -> None:
        """Store each value in temporary copies of some columns, and read the rows."""
        probe, names = quote_name(key[0], "probe"), ", ".join(columns)
        rows = ", ".join(f"({', '.join([str(value)] * len(columns))})" for value in values)
        create = f"CREATE TEMPORARY TABLE {probe} ENGINE=MyISAM SELECT {names} FROM {quote_name(*key)} LIMIT 0"
        try:
            self._session.run(create)
        except pymysql.MySQLError as error:
            if error.args[0] != _UNCONVERTIBLE:
                raise
            self._add(key, Aspect.DEFINITION, {names: b"unconvertible"})
            return
        self._session.run(f"INSERT IGNORE INTO {probe} ({names}) VALUES {rows}")
        self._select(key, Aspect.DEFINITION, columns, probe)
        self._session.run(f"DROP TEMPORARY TABLE {probe}")

    def _select(self, key: tuple[str, str], aspect: Aspect, expressions: list[str], source: str) -> None:
        try:
            rows = self._session.stored_rows(f"SELECT {', '.join(expressions)} FROM {source}")
        except pymysql.MySQLError as error:
            if aspect is not Aspect.RESULT or not is_refusal(error):
                error.add_note(f"while reading {expressions} from {source}")
                raise
            self._add(key, aspect, {"error": str(error.args[0]).encode()})
            return
        self._contents[Subject(*key, aspect)].update(tuple(zip(expressions, row, strict=True)) for row in rows)

    def _read_source(self, key: tuple[str, str], kind: str, label: str) -> None:
        """Read the characters of a program that the catalog cannot show."""
        source = self._session.records(f"SHOW CREATE {kind} {quote_name(*key)}")[0][label] or b""
        self._add(key, Aspect.DEFINITION, {"literals": b" ".join(re.findall(rb"'a[\x80-\xff?]+'", source))})

    def _read_accounts(self) -> None:
        for user, host in self._session.texts(f"SELECT user, host FROM mysql.user WHERE user LIKE '{ACCOUNT_PREFIX}%'"):
            for statement in ("SHOW CREATE USER", "SHOW GRANTS FOR"):
                for row in self._session.records(f"{statement} {quote_name(user)}@{quote_name(host)}"):
                    self._add(("", user), Aspect.CATALOG, {statement: next(iter(row.values()))})
