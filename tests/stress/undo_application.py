"""An application's database and its twin, which gets all statements except the mistakes. Nothing here uses Kingbus.

Mistakes write `price`, `weight`, `x` and `y`. Later work writes `stock` and `z`, and only rows that both have.
So it does the same in both, and the twin is the one right result of an undo.
"""

import itertools
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import StrEnum, auto

from support.random_data.columns import random_type
from support.random_data.dice import Dice
from support.random_data.oracle import Aspect, Contents, Subject, exact_expressions
from support.random_data.parts import LAX_MODE, refusal
from support.random_data.session import RawSession

from kingbus_node.binlog.constants import Flavor


class Accident(StrEnum):
    UPDATE = auto()
    DELETE = auto()
    SCRIPT = auto()  # inserts, updates and deletes in one transaction
    ORM = auto()  # an update that also sets `ORM_COLUMNS`, as all later ones do
    RELEASE = auto()  # saves that are right except for `WRONG_COLUMNS`
    CASCADE = auto()
    NEW_KEY = auto()  # cascades too
    TRUNCATE = auto()
    DROP = auto()


LOGGING = {
    "row": "binlog_format = ROW, binlog_row_image = FULL",
    "mixed": "binlog_format = MIXED, binlog_row_image = FULL",
    "minimal": "binlog_format = ROW, binlog_row_image = MINIMAL",
    "noblob": "binlog_format = ROW, binlog_row_image = NOBLOB",
}
ORM_COLUMNS = ("version", "updated_at")
WRONG_COLUMNS = ("price", "weight", "x", "y")
KEY_SHIFT = 10_000
TRIGGERED = "items"
PLAIN = "products"
"""The table without triggers and foreign keys."""
RETYPING = ("MODIFY name VARCHAR(300)", "MODIFY price BIGINT")
"""Harmless migrations for which the binlog may lack the old character set or sign."""
APPENDING = "MODIFY state ENUM('new', 'paid', 'sent')"
HARMLESS = (
    "ADD colour VARCHAR(9)",
    "ADD rating INT NOT NULL DEFAULT 7 AFTER id",
    "ADD region VARCHAR(9) NOT NULL DEFAULT 'é' FIRST, ADD ratio DOUBLE DEFAULT 0.1",
    *RETYPING,
    APPENDING,
    "MODIFY stock INT COMMENT 'on hand'",
    "MODIFY cost DECIMAL(14, 4)",
    "ADD INDEX (name)",
    "COMMENT 'migrated'",
)
DOUBTFUL = (
    "DROP cost, ADD cost DECIMAL(8, 2) AFTER state",
    "CHANGE version stock INT, CHANGE stock version INT",
    "MODIFY stock INT AFTER parent",
    "MODIFY state ENUM('paid', 'new')",
    "MODIFY name VARCHAR(20) CHARSET latin1",
    "MODIFY cost DECIMAL(8, 1)",
    "MODIFY weight DOUBLE",
)
"""Migrations after which an old row's bytes mean something else. An undo may refuse them."""

_ROWS = 24
_WRONG_WEIGHT = "0.5"
_PARENTS = {
    "orders": ("customers", "CASCADE"),
    "parcels": ("orders", "CASCADE"),
    "notes": ("customers", "SET NULL"),
}
_LEAVES = (PLAIN, TRIGGERED, "parcels", "notes")
_TABLES = ("customers", "orders", *_LEAVES)
_TRIGGERS = (
    "marked BEFORE INSERT ON items FOR EACH ROW SET NEW.name = CONCAT(NEW.name, '!')",
    "added AFTER INSERT ON items FOR EACH ROW IF NEW.price THEN INSERT INTO audit VALUES (NEW.id, 'added'); END IF",
    "gone AFTER DELETE ON items FOR EACH ROW IF OLD.price THEN INSERT INTO audit VALUES (OLD.id, 'gone'); END IF",
    (
        "priced AFTER UPDATE ON items FOR EACH ROW IF NEW.price <> OLD.price "
        "THEN INSERT INTO audit VALUES (0, 'priced'); END IF"
    ),
    "counted AFTER INSERT ON audit FOR EACH ROW IF NEW.what = 'priced' THEN UPDATE totals SET n = n + 1; END IF",
)
_TRIGGER_FIELDS = (
    "TRIGGER_NAME, EVENT_MANIPULATION, EVENT_OBJECT_TABLE, ACTION_ORDER, ACTION_STATEMENT, ACTION_TIMING, SQL_MODE, "
    "DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION"
)


def tables_for(accident: Accident) -> Sequence[str]:
    """Return the tables to which an accident can happen."""
    if accident in (Accident.CASCADE, Accident.NEW_KEY):
        return ("customers", "orders")
    return (PLAIN, "customers") if accident is Accident.RELEASE else _LEAVES


class Application:
    """Creates both databases on one server. The twin's statements are not logged."""

    def __init__(self, session: RawSession, dice: Dice, name: str, logging: str) -> None:
        self.name, self.twin = name, f"twin_of_{name}"
        self.statements: list[str] = []
        """All that has run outside the twin, for the report of a failure."""
        self._session, self._dice, self._logging = session, dice, LOGGING[logging]
        self._numbers = itertools.count(100)
        self._tables = list(_TABLES)
        self._uses_orm = False
        session.run(f"SET sql_mode = '{LAX_MODE}'")
        for database in (name, self.twin):
            session.run(f"SET sql_log_bin = {database == name:d}")
            session.run(f"CREATE DATABASE {database} CHARSET utf8mb4")
        self._types = {}
        for table in _TABLES:
            self._create(table)
        self._both(
            "CREATE TABLE audit (item INT, what VARCHAR(9))",
            "CREATE TABLE totals (id INT PRIMARY KEY, n INT)",
            "INSERT INTO totals VALUES (1, 0)",
            *(f"CREATE TRIGGER {trigger}" for trigger in _TRIGGERS),
        )
        for table in _TABLES:
            self._both(self._insert(table, {key: 1 + key * 7 % _ROWS for key in range(1, _ROWS + 1)}))

    def _create(self, table: str) -> None:
        key = ""
        if table in _PARENTS:
            parent, action = _PARENTS[table]
            key = f", FOREIGN KEY (parent) REFERENCES {parent} (id) ON DELETE {action} ON UPDATE CASCADE"
        self._use(self.twin)
        for _ in range(20):  # MySQL's catalog cannot hold some members of an ENUM or a SET
            self._types[table] = {column: random_type(self._dice) for column in "xyz"}
            definition = (
                f"CREATE TABLE {table} (id INT PRIMARY KEY, parent INT, price INT, stock INT, version INT, "
                "updated_at DATETIME(6), weight FLOAT, name VARCHAR(20), state ENUM('new', 'paid'), cost DECIMAL(8,2), "
                f"body TEXT, {', '.join(f'{name} {kind.sql} NULL' for name, kind in self._types[table].items())}{key})"
            )
            if not refusal(self._session, definition):
                break
        self._run(self.name, definition)

    def _use(self, database: str) -> None:
        self._session.run(f"SET sql_log_bin = {database == self.name:d}, {self._logging}")
        self._session.run(f"USE {database}")

    def _run(self, database: str, *statements: str) -> None:
        self._use(database)
        self.statements += statements if database == self.name else ()
        for statement in statements:
            self._session.run(statement)

    def _both(self, *statements: str) -> None:
        for database in (self.name, self.twin):
            self._run(database, *statements)

    def _value(self, table: str, column: str) -> str:
        """Return a random value that the server accepts."""
        value = self._types[table][column].value()
        self._use(self.twin)
        self._session.run("BEGIN")
        is_refused = refusal(self._session, f"INSERT INTO {table} (id, {column}) VALUES (0, {value})")
        self._session.run("ROLLBACK")
        return "NULL" if is_refused else value

    def _insert(self, table: str, parents: Mapping[int, object]) -> str:
        """Return the statement that inserts rows with these keys and parents."""
        values = [", ".join(self._value(table, column) for column in "xyz") for _ in range(min(5, len(parents)))]
        rows = (
            f"({key}, {parent}, {key}, 5, 0, {key} + 1e0 / 3, 'né {key}', {1 + key % 2}, {key}.25, 'text', {value})"
            for (key, parent), value in zip(parents.items(), itertools.cycle(values))
        )
        columns = "id, parent, price, stock, version, weight, name, state, cost, body, x, y, z"
        return f"INSERT INTO {table} ({columns}) VALUES {', '.join(rows)}"

    def _save(self) -> str:
        """Return what an ORM adds to each update."""
        return f"version = version + 1, updated_at = '2020-01-01' + INTERVAL {next(self._numbers)} SECOND"

    def _keys(self, table: str, condition: str = "own.id IS NOT NULL") -> list[int]:
        """Return the keys of some of the twin's rows, by default of those that both databases have."""
        both = f"{self.twin}.{table} twin LEFT JOIN {self.name}.{table} own ON own.id = twin.id"
        return [int(key) for (key,) in self._session.texts(f"SELECT twin.id FROM {both} WHERE {condition} ORDER BY 1")]

    def _some(self, table: str, count: int) -> str:
        keys = self._keys(table)
        return f"id IN ({', '.join(map(str, [0, *self._dice.sample(keys, min(count, len(keys)))]))})"

    def make_mistake(self, accident: Accident, table: str) -> None:
        """Run one transaction. The twin gets only the part of it that is to stay."""
        rows = self._some(table, 6)
        wrong = f"price = -{next(self._numbers)}, weight = {_WRONG_WEIGHT}, "
        wrong += ", ".join(f"{column} = {self._value(table, column)}" for column in "xy")
        match accident:
            case Accident.UPDATE:
                statements = [f"UPDATE {table} SET {wrong} WHERE {rows}"]
            case Accident.DELETE | Accident.CASCADE:
                statements = [f"DELETE FROM {table} WHERE {rows}"]
            case Accident.SCRIPT:
                key = next(self._numbers)
                statements = [
                    self._insert(table, {key: "NULL", next(self._numbers): "NULL"}),
                    f"UPDATE {table} SET {wrong} WHERE {rows} OR id = {key}",
                    f"DELETE FROM {table} WHERE {self._some(table, 4)}",
                    f"DELETE FROM {PLAIN} WHERE {self._some(PLAIN, 2)}",
                ]
            case Accident.ORM | Accident.RELEASE:
                self._uses_orm = True
                right = self._save() + (", name = 'saved'" if accident is Accident.RELEASE else "")
                self._run(self.twin, f"UPDATE {table} SET {right} WHERE {rows}")
                changes = self._dice.choice([[f"{right}, {wrong}"], [right, wrong]])
                statements = [f"UPDATE {table} SET {change} WHERE {rows}" for change in changes]
            case Accident.NEW_KEY:
                statements = [f"UPDATE {table} SET id = id + {KEY_SHIFT} WHERE {rows}"]
            case Accident.TRUNCATE:
                statements = [f"TRUNCATE TABLE {table}"]
            case Accident.DROP:
                statements = [f"DROP TABLE {table}"]
                self._tables.remove(table)
        self._run(self.name, "BEGIN", *statements, "COMMIT")

    def add_rows(self) -> None:
        for table in self._tables:
            parent = self._dice.choice(self._keys(_PARENTS[table][0])) if table in _PARENTS else "NULL"
            self._both(self._insert(table, {next(self._numbers): parent}))

    def work(self) -> None:
        """Insert rows, update the columns that no mistake writes, and delete rows that no mistake has touched."""
        self.add_rows()
        for table in self._tables:
            change = f"stock = stock - 1, z = {self._value(table, 'z')}" + (
                f", {self._save()}" if self._uses_orm else ""
            )
            self._both(f"UPDATE {table} SET {change} WHERE {self._some(table, 16)}")
            if table in _LEAVES and (intact := self._keys(table, "own.price > 0 AND own.parent <=> twin.parent")):
                self._both(f"DELETE FROM {table} WHERE id = {self._dice.choice(intact)}")

    def delete_elsewhere(self, table: str) -> None:
        """Rightly delete a row in other tables than that of a mistake, also in those that its cascades reach."""
        for other in (name for name in _LEAVES if name != table):
            if intact := self._keys(other, "own.price > 0 AND own.parent <=> twin.parent"):
                self._both(f"DELETE FROM {other} WHERE id = {self._dice.choice(intact)}")

    def repair(self, table: str) -> None:
        """Give one wrongly updated row its old price by hand, and delete another."""
        fixed, deleted = self._dice.sample(self._keys(table, f"own.weight = {_WRONG_WEIGHT}"), 2)
        self._run(self.name, f"UPDATE {table} SET price = id WHERE id = {fixed}")
        self._both(f"DELETE FROM {table} WHERE id = {deleted}")

    def save_all(self, table: str) -> None:
        self._both(f"UPDATE {table} SET {self._save()}")

    def migrate(self, table: str, changes: Sequence[str]) -> None:
        """Alter a table and those that refer to it."""
        for name in self._tables:
            if name == table or table in _PARENTS.get(name, ()):
                self._both(*(f"ALTER TABLE {name} {change}" for change in changes))

    def collide(self, table: str) -> int:
        """Write to a row of the mistake, outside the twin and without a trigger's effect. Return its key."""
        if lost := self._keys(table, "own.id IS NULL"):
            key = self._dice.choice(lost)
            self._run(self.name, f"INSERT INTO {table} (id) VALUES ({key})")
        else:
            key = self._dice.choice(self._keys(table, f"own.weight = {_WRONG_WEIGHT}"))
            self._run(self.name, f"UPDATE {table} SET weight = -1 WHERE id = {key}")
        return key

    def withdraw(self, table: str, key: int) -> None:
        """Take back what `collide` has written."""
        delete = f"DELETE FROM {table} WHERE id = {key} AND price IS NULL"
        self._run(self.name, delete, f"UPDATE {table} SET weight = {_WRONG_WEIGHT} WHERE id = {key}")

    def accept(self, key: int) -> None:
        """Give the twin a row of `PLAIN` that an undo is to skip."""
        self._run(self.twin, f"REPLACE INTO {PLAIN} SELECT * FROM {self.name}.{PLAIN} WHERE id = {key}")

    def read(self, database: str) -> Contents:
        """Return the definitions, the triggers and the stored bytes of all rows, without the database's name."""
        session, flavor = self._session, Flavor.MARIADB if self._dice.is_mariadb else Flavor.MYSQL
        self._use(database)
        triggers = session.records(
            f"SELECT {_TRIGGER_FIELDS} FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = '{database}'"
        )
        contents = {Subject("", "triggers", Aspect.CATALOG): Counter(tuple(row.items()) for row in triggers)}
        for (table,) in session.texts("SHOW TABLES"):
            created = session.records(f"SHOW CREATE TABLE `{table}`")[0]["CREATE TABLE"]
            lines = ((("line", b"%d %s" % line),) for line in enumerate(created.splitlines()))
            contents[Subject("", table, Aspect.CATALOG)] = Counter(lines)
            selected = [
                expression
                for name, kind in re.findall(rb"\n  `(\w+)` (\w+)", created)
                for expression in exact_expressions(name.decode(), kind.decode(), flavor)
            ]
            rows = session.stored_rows(f"SELECT {', '.join(selected)} FROM `{table}`")
            contents[Subject("", table, Aspect.ROWS)] = Counter(tuple(zip(selected, row, strict=True)) for row in rows)
        return contents
