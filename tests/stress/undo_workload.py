"""The tables of `make undos`, and random statements on them. A statement's changes are found by reading the table.

Each row has a `tag` that never changes, which pairs a row before a statement with the same row after it.
"""

import itertools
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from support.random_data.columns import ColumnType, random_type
from support.random_data.dice import Dice
from support.random_data.oracle import exact_expressions
from support.random_data.parts import LAX_MODE, refusal
from support.random_data.session import RawSession, quote_name
from support.random_data.tables import LARGE_KEYS

from kingbus_node.binlog.constants import Flavor
from stress.undo_model import CHILDREN, KEY, PARENT, PARENTS, TOUCHED, UNIQUE, Change, Row, Tables

DATABASE = "shop"
WITH_TRIGGERS = ("audited", "audit")
_NUMBERS = ("tag", KEY, UNIQUE, PARENT)
_TIED = (PARENTS, CHILDREN)
_FEWEST_ROWS = 8
_PRIMARY = "id INT, PRIMARY KEY (id)"


@dataclass(slots=True)
class Table:
    name: str
    keys: str
    """The definitions of its keys, and of all columns but `tag` and `values`."""
    values: dict[str, ColumnType]
    """The columns that take random values."""
    natural_key: str = ""
    """The expression for the column `k`, in which ``n`` stands for `id`."""
    options: str = ""
    columns: dict[str, list[str]] = field(default_factory=dict)
    """The expressions that read each column exactly."""
    numbers: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    """The unused values for `id` and `code`."""

    @property
    def definition(self) -> str:
        values = [f"{quote_name(name)} {kind.sql} NULL" for name, kind in self.values.items()]
        return f"CREATE TABLE {self.name} ({', '.join(filter(None, ['tag INT', *values, self.keys]))}) {self.options}"


def _number(dice: Dice) -> ColumnType:
    return ColumnType("INT", lambda: str(dice.randrange(1000)), ["{0} + 1"])


def _random_tables(dice: Dice) -> list[Table]:
    def values(count: int) -> dict[str, ColumnType]:
        return {dice.name("c"): random_type(dice) for _ in range(count)}

    def natural(name: str, kind: str, expression: str, key: str = "k") -> Table:
        return Table(name, f"id INT, k {kind} NOT NULL, PRIMARY KEY ({key})", values(4), expression)

    plain = {"a": _number(dice), "b": _number(dice)}
    indexable = {name: kind for name, kind in values(9).items() if kind.key_part}  # or a replica may not find the row
    touched = f"{TOUCHED} TIMESTAMP(6) NOT NULL DEFAULT NOW(6) ON UPDATE NOW(6)"
    return [
        *(Table(f"typed{n}", _PRIMARY, values(12)) for n in range(3)),
        *(natural(f"natural{n}", *dice.deal("large keys", LARGE_KEYS)) for n in range(3)),
        natural("composite", "VARCHAR(9) CHARSET utf8mb4", "ELT(1 + n % 3, 'a', 'A', 'é')", "k, id DESC"),
        Table("coded", f"{_PRIMARY}, code INT UNIQUE", values(3)),
        Table("unique_only", "id INT NOT NULL UNIQUE, code INT UNIQUE", values(3)),
        Table("keyless", "", plain | indexable),
        Table("counter", f"id INT AUTO_INCREMENT PRIMARY KEY, {touched}", plain),
        Table("summed", f"{_PRIMARY}, total INT AS (a + b) STORED, KEY (total)", plain),
        Table("partitioned", _PRIMARY, plain, options="PARTITION BY HASH (id) PARTITIONS 3"),
        Table(PARENTS, _PRIMARY, plain),
        Table(CHILDREN, f"{_PRIMARY}, parent INT, FOREIGN KEY (parent) REFERENCES {PARENTS} (id)", plain),
        Table("audited", _PRIMARY, plain),
        Table("audit", "id INT AUTO_INCREMENT PRIMARY KEY", {}),
    ]


class Workload:
    """Creates the tables in `session`, and writes to them."""

    def __init__(self, session: RawSession, dice: Dice, database: str = DATABASE) -> None:
        self._session, self._dice, self._database = session, dice, database
        self._tags = itertools.count(1)
        self.tables = {table.name: table for table in _random_tables(dice)}
        self.written = [table for table in self.tables.values() if table.values]
        """The tables that statements write, unlike `audit`, which triggers do."""
        self.rekeyed: set[str] = set()
        """The tables in which `work_across` has changed a key."""
        self.statements: list[str] = []
        """All that has run, for the report of a failure."""
        self.run(f"SET sql_mode = '{LAX_MODE}'", f"CREATE DATABASE {database}", f"USE {database}")
        for table in self.tables.values():
            self._create(table)
        self.run("CREATE TRIGGER raise BEFORE INSERT ON audited FOR EACH ROW SET NEW.a = NEW.a + 1")
        for kind, row in (("INSERT", "NEW"), ("UPDATE", "NEW"), ("DELETE", "OLD")):
            body = f"INSERT INTO audit (tag) VALUES ({row}.tag)"
            self.run(f"CREATE TRIGGER after_{kind} AFTER {kind} ON audited FOR EACH ROW {body}")

    def _create(self, table: Table) -> None:
        dice = self._dice
        if not self._try(table.definition):  # MySQL's catalog cannot hold some members of an ENUM or a SET
            numbers = {
                name: _number(dice) for name, kind in table.values.items() if kind.sql.startswith(("ENUM", "SET"))
            }
            table.values |= numbers
            self.run(table.definition)
        for name in dice.sample(list(table.values), 3) if table.name.startswith("typed") else ():
            kind, expression = dice.choice(table.values[name].derived)
            storage = dice.choice(["STORED", "VIRTUAL"])
            if dice.is_mariadb and table.values[name].sql.startswith("TIMESTAMP"):
                storage = "VIRTUAL"  # an undo refuses a stored one, whether or not its formula uses the time zone
            generated = f"{kind} AS ({expression.format(quote_name(name))}) {storage}"
            self._try(f"ALTER TABLE {table.name} ADD {quote_name(dice.name('g'))} {generated} AFTER {quote_name(name)}")
        for name, data_type in self._session.texts(
            "SELECT COLUMN_NAME, DATA_TYPE FROM information_schema.COLUMNS "
            f"WHERE TABLE_SCHEMA = '{self._database}' AND TABLE_NAME = '{table.name}' ORDER BY ORDINAL_POSITION"
        ):
            flavor = Flavor.MARIADB if dice.is_mariadb else Flavor.MYSQL
            table.columns[name] = exact_expressions(name, data_type, flavor)
        if "total" in table.columns:  # it follows two columns, of which an undo may restore one
            table.columns["total"] = ["total <=> a + b"]

    def run(self, *statements: str) -> None:
        for statement in statements:
            self.statements.append(statement)
            self._session.run(statement)

    def _try(self, statement: str) -> bool:
        """Run a statement that the server may refuse, such as for a duplicate key. Return whether it has run."""
        if refusal(self._session, statement):
            return False
        self.statements.append(statement)
        return True

    def read(self, session: RawSession | None = None) -> Tables:
        """Return the rows of all tables, from the source or from another server."""
        return {name: self._rows(table, session) for name, table in self.tables.items()}

    def _rows(self, table: Table, session: RawSession | None = None) -> list[Row]:
        selected = ", ".join(itertools.chain(*table.columns.values()))
        rows = []
        for stored in (session or self._session).stored_rows(f"SELECT {selected} FROM {self._database}.{table.name}"):
            values = iter(stored)
            row = {name: tuple(itertools.islice(values, len(parts))) for name, parts in table.columns.items()}
            for name in row.keys() & _NUMBERS:
                row[name] = row[name][0] and int.from_bytes(row[name][0], "little", signed=True)
            rows.append(row)
        return rows

    def fill(self) -> None:
        """Give each table enough rows."""
        for table in self.written:
            for _ in range(_FEWEST_ROWS - len(self._rows(table))):
                self._try(self._insert(table))

    def make_mistake(self, tables: Sequence[Table], earlier: Sequence[Change]) -> list[Change]:
        """Run one transaction on those tables, and return its changes. It often changes a row twice."""
        self.run("BEGIN")
        changes = self._changes(tables[0], self._insert(tables[0]))  # so that the transaction is never empty
        tied = [table for table in tables if table.name in _TIED]  # their conflicts need the most coincidences
        for table in self._dice.sample([*tables] * 3 + tied * 5, len(tables) * 3):
            if self._dice.chance(0.1):
                self.run("SAVEPOINT s")
                self._try(f"DELETE FROM {table.name}")
                self.run("ROLLBACK TO s")
            for statement in self._any_statements(table, [*earlier, *changes], 0.4):
                changes += self._changes(table, statement)
        self.run("COMMIT")
        return changes

    def work_beside(self, mistake: Sequence[Change]) -> None:
        """Insert rows, and change other columns of the rows that a mistake has updated."""
        for change in mistake:
            table = self.tables[change.table]
            own = [other for other in mistake if other.images[0]["tag"] == change.images[0]["tag"]]
            if KEY in table.columns and table.values and all(len(other.images) == 2 for other in own):
                changed = set().union(*(other.columns for other in own if other.table == table.name))
                if others := [name for name in table.values if name not in changed]:
                    self._try(self._update(table, [self._dice.choice(others)], f"tag = {change.after['tag']}"))
        for table in self._dice.sample(self.written, 4):
            self._try(self._insert(table, {PARENT: None}))

    def work_across(self, mistake: Sequence[Change], count: int) -> None:
        """Write without regard to a mistake: to its rows and columns, with the keys that it freed or created."""
        dice = self._dice
        tied = [change for change in mistake if change.table in _TIED and dice.chance(0.3)]
        for change in dice.sample(mistake, min(count, len(mistake))) + tied:
            table, tag = self.tables[change.table], change.images[0]["tag"]
            if not table.values or tag < 0:  # among equal rows, it is arbitrary which one is in conflict
                continue
            statements = self._any_statements(table, [change], 1, single=True)
            if change.after is None and dice.chance(0.7):
                name = dice.choice([KEY, UNIQUE] if UNIQUE in table.columns else [KEY])
                statements = [self._insert(table, {name: change.before.get(name)})]
            elif len(change.images) == 2 and (same := sorted(change.columns & set(table.values))) and dice.chance(0.5):
                statements = [self._update(table, [dice.choice(same)], f"tag = {tag}")]
            if table.name == PARENTS and change.after is not None and dice.chance(0.5):
                statements = [self._insert(self.tables[CHILDREN], {PARENT: change.after[KEY]})]
            if (parent := (change.before or {}).get(PARENT)) and dice.chance(0.5):
                statements = [
                    f"DELETE FROM {name} = {parent}" for name in ("children WHERE parent", "parents WHERE id")
                ]
            for statement in statements:
                if not re.match(r"UPDATE \w+ SET (id|k) =", statement):
                    self._try(statement)
                elif any(one.table == table.name and KEY in one.columns for one in self._changes(table, statement)):
                    self.rekeyed.add(table.name)

    def _any_statements(self, table: Table, known: Sequence[Change], odds: float, *, single: bool = False) -> list[str]:
        """Return one or two statements. They are for a row of the `known` changes with those odds."""
        dice, name, rows = self._dice, table.name, self._rows(table)
        own = [change for change in known if change.table == name]
        recent = [change.after for change in own if change.after]
        if not rows or (single and not recent):
            return [self._insert(table)]
        row = dice.choice(recent if recent and dice.chance(odds) else rows)
        one, some = f"tag = {row['tag']} LIMIT 1", f"tag % 4 = {dice.randrange(4)}"
        columns = dice.sample(list(table.values), dice.randint(1, max(1, len(table.values) // 2)))
        freed = dice.choice([change.before for change in own if change.before] or [row])
        choices = [[self._insert(table)], [self._update(table, columns, one)], [f"DELETE FROM {name} WHERE {one}"]]
        if not single:
            choices += [[self._update(table, columns, some)]] * 2 + [[f"DELETE FROM {name} WHERE {some} LIMIT 3"]]
        if KEY not in table.columns:
            return dice.choice(choices if single else [*choices, [self._insert(table, {"tag": -next(self._tags)})] * 2])
        key = dice.choice([freed[KEY], next(table.numbers)])
        choices.append([f"UPDATE {name} SET {self._set_key(table, str(key))} WHERE {one}"])
        choices.append([f"DELETE FROM {name} WHERE {one}", self._insert(table, {KEY: row[KEY]})])
        if not single:  # each row takes the key that the one before it has just left
            choices.append([f"UPDATE {name} SET {self._set_key(table, 'id + 1')} ORDER BY id DESC LIMIT 3"])
        if UNIQUE in table.columns:
            choices += [[f"UPDATE {name} SET code = {next(table.numbers)} WHERE {one}"]]
            choices += [[self._insert(table, {UNIQUE: freed[UNIQUE]})]]
        if PARENT in table.columns:
            choices += [[f"UPDATE {name} SET parent = {self._some_parent()} WHERE {one}"]] * 2
        if name == PARENTS:
            choices += [[f"DELETE FROM children WHERE parent = {row[KEY]}", f"DELETE FROM {name} WHERE {one}"]] * 3
        return dice.choice(choices)

    def _set_key(self, table: Table, number: str) -> str:
        return f"k = {_natural_key(table, number)}, id = {number}" if table.natural_key else f"id = {number}"

    def _some_parent(self) -> object:
        return self._dice.choice([row[KEY] for row in self._rows(self.tables[PARENTS])] or ["NULL"])

    def _value(self, kind: ColumnType) -> str:
        return "NULL" if self._dice.chance(0.15) else kind.value()

    def _insert(self, table: Table, given: Mapping[str, object] | None = None) -> str:
        number = next(table.numbers)
        numbers = {"tag": next(self._tags), KEY: number, UNIQUE: number if number % 5 else None}
        numbers |= {PARENT: self._some_parent() if PARENT in table.columns else None, **(given or {})}
        row = {
            name: "NULL" if value is None else str(value) for name, value in numbers.items() if name in table.columns
        }
        row |= {"k": _natural_key(table, row[KEY])} if table.natural_key else {}
        row |= {quote_name(name): self._value(kind) for name, kind in table.values.items()}
        return f"INSERT IGNORE INTO {table.name} ({', '.join(row)}) VALUES ({', '.join(row.values())})"

    def _update(self, table: Table, columns: Sequence[str], where: str) -> str:
        """Return an update to random values, or to ones that are only just different."""
        assignments = []
        for name in columns:
            kind, column = table.values[name], quote_name(name)
            value = self._dice.choice(kind.nudges).format(column) if self._dice.chance(0.3) else self._value(kind)
            assignments.append(f"{column} = {value}")
        return f"UPDATE IGNORE {table.name} SET {', '.join(assignments)} WHERE {where}"

    def _changes(self, table: Table, statement: str) -> list[Change]:
        """Run a statement on a table, and return what it changed there and in the table that goes with it."""
        names = next((group for group in (WITH_TRIGGERS, _TIED) if table.name in group), [table.name])
        tables = [self.tables[name] for name in names]
        before = [self._rows(one) for one in tables]
        self._try(statement)
        return [c for one, old in zip(tables, before, strict=True) for c in _compare(one.name, old, self._rows(one))]


def _natural_key(table: Table, number: str) -> str:
    return re.sub(r"\bn\b", f"({number})", table.natural_key)


def missing(rows: Sequence[Row], others: Sequence[Row]) -> list[Row]:
    """Return the rows that `others` lacks, or has less often."""
    ours, theirs = (Counter(tuple(row.items()) for row in side) for side in (rows, others))
    return [dict(row) for row in (ours - theirs).elements()]


def _compare(table: str, before: Sequence[Row], after: Sequence[Row]) -> list[Change]:
    """Return the changes of one statement. Where their order matters, it has changed the highest key first."""
    old, new = sorted(missing(before, after), key=lambda row: -row.get(KEY, 0)), missing(after, before)
    by_tag = {row["tag"]: row for row in new}
    return [Change(table, row, by_tag.get(row["tag"])) for row in old] or [Change(table, None, row) for row in new]
