"""A user's table filter, and the tables that it allows.

1. A table is allowed if an `include` pattern matches it, and no `exclude` pattern does.
2. A wildcard in `include` never matches the database ``mysql``, whose tables hold the password hashes.
3. gh-ost and pt-online-schema-change copy a table to a shadow table, such as ``_orders_gho``, and then swap the two. A
   pattern that matches a table therefore matches its shadow tables too, in `include` and in `exclude`.
"""

import functools
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.table_names import TableName, TablePattern, split_pattern
from kingbus_node.util.gtid_text import normalize_gtids

_LISTS: Final = ("include", "exclude", "skip_gtids")
_SWITCHES: Final = {"views_and_triggers": True, "trust_statements": False}  # with their defaults
_KEYS: Final = (*_LISTS, *_SWITCHES)
_MAX_ITEMS: Final = 1000  # of each list
_MAX_PATTERN: Final = 300  # characters: two quoted names of 64
_SYSTEM_DATABASE: Final = "mysql"
_SHADOW: Final = re.compile(r"(_+)(.+?)_(?:gho|ghc|(?:\d{14}_)?del|new|old)", re.DOTALL)
_QUOTED: Final = re.compile(r"`(?:[^`]|``)+`")
_INVISIBLE: Final = re.compile(r"[\x00-\x08\x0e-\x1f\x7f-\x9f\xad\u200b-\u200f\u202a-\u202e\u2060\ufeff]")
_OTHER_WILDCARDS: Final = re.compile(r"[%?\[{(|\\^]")  # of SQL, shells and regular expressions
_CACHED_NAMES: Final = 4096


@dataclass(frozen=True, slots=True)
class TableFilter:
    """The `tables` of a user, as written in the users file."""

    include: tuple[str, ...]
    exclude: tuple[str, ...] = ()
    skip_gtids: tuple[str, ...] = ()  # transactions to send empty, because they cannot be filtered
    views_and_triggers: bool = True  # False withholds them all
    trust_statements: bool = False  # a change in statement format affects only the tables that it names

    @classmethod
    def parse(cls, given: object) -> TableFilter:
        """Check the value of `tables`. Raises ValueError with a message that begins with the key, if it has one."""
        if not isinstance(given, Mapping) or not given.keys() & {"include", "exclude"}:
            raise ValueError('expected include or exclude, as in {include: ["shop.*"]}')
        for key in given:
            if key not in _KEYS:
                raise ValueError(f"unknown key {key!r}: expected {', '.join(_KEYS)}")
        include, exclude, skip_gtids = (_strings(key, given.get(key, [])) for key in _LISTS)
        if not include and ("include" in given or not exclude):
            raise ValueError('has no patterns to include. List them, or write include: ["*.*"] for all tables')
        for pattern in (*include, *exclude):
            _check_pattern(pattern)
        _parse_gtids(skip_gtids)
        switches = {key: given.get(key, default) for key, default in _SWITCHES.items()}
        for key, value in switches.items():
            if not isinstance(value, bool):
                raise ValueError(f"{key}: expected true or false, without quotes")
        return cls(include or ("*.*",), exclude, skip_gtids, **switches)

    def __str__(self) -> str:
        text = ", ".join(self.include) + (f" except {', '.join(self.exclude)}" if self.exclude else "")
        return text if self.views_and_triggers else f"{text}, without views and triggers"

    def is_within(self, other: TableFilter) -> bool:
        """Return whether the patterns show that this filter allows nothing that the `other` hides."""
        allowed = AllowedTables(other, ignore_case=False)

        def is_included(pattern: str) -> bool:
            database = split_pattern(pattern)[0] or "*"
            is_plain = not {"*", "`"} & {*database}
            if pattern in other.include or (is_plain and f"{database}.*" in other.include):
                return True
            if "*.*" in other.include:
                return database.strip("`").lower() != _SYSTEM_DATABASE
            return not {"*", "`"} & {*pattern} and allowed.allows(TableName(*split_pattern(pattern)))

        keeps_switch = other.views_and_triggers or not self.views_and_triggers
        return keeps_switch and set(other.exclude) <= set(self.exclude) and all(map(is_included, self.include))

    def find_mistake(self) -> str:
        """Return why a pattern is unlikely to mean what was intended, or ''. Such a filter gives a table away, or
        silently withholds one.
        """
        for pattern in (*self.include, *self.exclude):
            if found := _OTHER_WILDCARDS.search(_QUOTED.sub("", pattern)):
                return f"{found[0]} in {pattern!r} is no wildcard. Use *, or backticks around a name that has it"
        included = [TablePattern.parse(pattern, ignore_case=True) for pattern in self.include]
        for pattern in self.exclude:
            database, table = split_pattern(pattern)
            if table == "*" or {"*", "`"} & {*str(database)}:
                continue
            if not any(one.may_match(TableName(database, None)) for one in included):
                return f"{pattern!r} excludes nothing, because no table of {database} is included. Correct or remove it"
        return ""


ALL_TABLES: Final = TableFilter(("*.*",))
"""The widest filter: it hides only accounts, routines, scheduled events, and the database mysql."""


@dataclass(frozen=True, slots=True)
class ReplayFilter(TableFilter):
    """The filter of ``restore --table``, which has checked beforehand that no statement links an allowed table to a
    hidden one. It sends no view, but every trigger of an allowed table, so that the table can go back as it was.
    """

    views_and_triggers: bool = False
    trust_statements: bool = True
    foreign_key_checks: bool = True  # False turns them off in what is sent: the server lacks a parent table


def _strings(key: str, given: object) -> tuple[str, ...]:
    if given is None:  # its items are commented out
        raise ValueError(f"{key} has no items. List them, or remove the key")
    if not isinstance(given, list) or not all(isinstance(item, str) for item in given):
        raise ValueError(f'{key}: expected a list of strings in quotes, as in {key}: ["…"]')
    if len(given) > _MAX_ITEMS:
        raise ValueError(f"{key}: expected at most {_MAX_ITEMS} items, found {len(given)}")
    return tuple(given)


def _check_pattern(pattern: str) -> None:
    if len(pattern) > _MAX_PATTERN:
        raise ValueError(f"{pattern[:40]!r}…: expected a pattern of at most {_MAX_PATTERN} characters")
    database, table = split_pattern(pattern)
    if database is None:
        raise ValueError(f"{pattern!r}: expected DATABASE.TABLE, such as {pattern}.* or *.{pattern}")
    # In `exclude`, a pattern that silently matches nothing would give a table away.
    if _INVISIBLE.search(_QUOTED.sub("", pattern)):
        raise ValueError(f"{pattern!r}: has an invisible character. Type the pattern again")
    if any(not part.startswith("`") and re.search(r"""[\s,;'"‘’“”]""", part) for part in (database, table)):  # noqa: RUF001
        raise ValueError(
            f"{pattern!r}: expected one pattern, with backticks around a name that has a space, a comma or a quote"
        )


def _parse_gtids(items: Sequence[str]) -> tuple[GtidSet, frozenset[str]]:
    """Return the MySQL GTIDs among `items`, and the MariaDB ones as text. Raises ValueError."""
    mysql = GtidSet()
    mariadb = set()
    for item in map(normalize_gtids, items):
        try:
            if ":" in item:
                mysql |= GtidSet.parse(item)
            else:
                mariadb.add(str(MariadbGtid.parse(item)))
        except BinlogError:
            raise ValueError(f"skip_gtids: {item[:100]!r}: expected a GTID as the error message gives it") from None
    return mysql, frozenset(mariadb)


class AllowedTables:
    """A `TableFilter`, compiled for a source. `ignore_case`: its lower_case_table_names is not 0. Thread-safe."""

    def __init__(self, table_filter: TableFilter, *, ignore_case: bool) -> None:
        self._include, self._exclude = (
            {text: TablePattern.parse(text, ignore_case=ignore_case) for text in patterns}
            for patterns in (table_filter.include, table_filter.exclude)
        )
        self._ignore_case = ignore_case
        self._skipped_mysql, self._skipped_mariadb = _parse_gtids(table_filter.skip_gtids)
        self.has_skips = bool(table_filter.skip_gtids)
        self.views_and_triggers = table_filter.views_and_triggers
        self.all_triggers = isinstance(table_filter, ReplayFilter)
        self.lifts_key_checks = isinstance(table_filter, ReplayFilter) and not table_filter.foreign_key_checks
        self.trusts_statements = table_filter.trust_statements
        self.hides_no_user_table = "*.*" in table_filter.include and not table_filter.exclude
        self.allows = functools.lru_cache(_CACHED_NAMES)(self._allows)

    def matches(self, name: TableName) -> tuple[list[str], list[str]]:
        """Return the `include` patterns and the `exclude` patterns that match a table."""
        names = [name, *shadowed_tables(name)]
        included, excluded = (
            [text for text, pattern in patterns.items() if any(map(pattern.may_match, names))]
            for patterns in (self._includes_for(name.database or ""), self._exclude)
        )
        return included, excluded

    def _allows(self, name: TableName) -> bool:
        if name.database is None or name.table is None:
            return False
        included, excluded = self.matches(name)
        return bool(included) and not excluded

    def allows_part_of(self, database: str) -> bool:
        """Return whether a database may have an allowed table."""
        whole = TableName(database, None)
        excluded = {split_pattern(text)[1] for text, pattern in self._exclude.items() if pattern.may_match(whole)}
        return "*" not in excluded and any(
            pattern.may_match(whole) and split_pattern(text)[1] not in excluded
            for text, pattern in self._includes_for(database).items()
        )

    def allows_all_of(self, database: str) -> bool:
        """Return whether every table of a database is allowed, whatever its name."""
        whole = TableName(database, None)
        return not any(pattern.may_match(whole) for pattern in self._exclude.values()) and any(
            pattern.may_match(whole) and split_pattern(text)[1] == "*"
            for text, pattern in self._includes_for(database).items()
        )

    def allows_or_shadows(self, name: TableName) -> bool:
        """Return whether a table is allowed, or may be the shadow table of an allowed one."""
        return any(map(self.allows, (name, *shadowed_tables(name))))

    def is_system(self, database: str | None) -> bool:
        return self.fold(TableName(database, None)).database == _SYSTEM_DATABASE

    def fold(self, name: TableName) -> TableName:
        """Return a name in the form in which the source compares it."""
        return TableName(*(part and part.lower() for part in name)) if self._ignore_case else name

    def skips(self, gtid: str) -> bool:
        """Return whether `skip_gtids` lists a GTID, given as `gtid_text` prints it."""
        return self._skipped_mysql >= GtidSet.parse(gtid) if ":" in gtid else gtid in self._skipped_mariadb

    def _includes_for(self, database: str) -> Mapping[str, TablePattern]:
        if not self.is_system(database):
            return self._include
        return {text: pattern for text, pattern in self._include.items() if "*" not in (split_pattern(text)[0] or "")}


def shadowed_tables(name: TableName) -> list[TableName]:
    """Return the tables of which `name` may be a shadow table. The tools add underscores until a name is free."""
    match = _SHADOW.fullmatch(name.table or "")
    if match is None:
        return []
    return [TableName(name.database, "_" * count + match[2]) for count in range(len(match[1]))]
