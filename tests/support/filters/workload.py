"""A seeded workload that mixes allowed and hidden tables in every way that a filter must handle without stopping."""

import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from random import Random

import pymysql
import pytest

from kingbus_node.binlog.constants import MAX_PACKET, Flavor
from kingbus_node.demo.servers.instance import Server, text
from support.filters.markers import SECRET, marker
from support.filters.model import DATABASES, INNODB, MYISAM, Filter, Table, quoted, scratch_tables

Step = Callable[[Filter], None]

_COLUMNS = "(id BIGINT PRIMARY KEY AUTO_INCREMENT, n BIGINT, v LONGTEXT)"
_AS_STATEMENTS = "SET SESSION binlog_format = STATEMENT"
_WGS_84 = (
    'GEOGCS["g",DATUM["d",SPHEROID["s",6378137,298.257223563]],PRIMEM["Greenwich",0],'
    'UNIT["degree",0.017453292519943278],AXIS["Lat",NORTH],AXIS["Lon",EAST]]'
)


class MarkedWorkload:
    """Writes to `source`, with each table's marker in all of its values.

    A step takes one of `filters`, and combines tables that it allows with tables that it hides. No step writes what
    would stop the dump of any of `filters`, provided that they have `trust_statements`.
    """

    def __init__(self, source: Server, filters: Sequence[Filter], seed: int) -> None:
        self.source = source
        self.secrets = {SECRET.encode()}
        """What the binlog contains and no filtered user may receive, password hashes included."""
        self._filters = filters
        self._random = Random(seed)
        self._keys = itertools.count(1)
        self._database = DATABASES[0]
        self._mysql = source.flavor is Flavor.MYSQL
        self._mysql_5 = source.binaries.release.is_mysql_5

    def create(self) -> MarkedWorkload:
        self.source.sql(*(f"CREATE DATABASE {quoted(database)}" for database in DATABASES))
        tables = (*INNODB, *MYISAM)
        self._run(*map(self._create, tables), *map(self._insert, tables))
        return self

    def compress(self) -> None:
        """Turn on the source's binlog compression. MySQL 5 has none."""
        if not self._mysql:
            self.source.sql("SET GLOBAL log_bin_compress = ON, GLOBAL log_bin_compress_min_len = 10")
        elif not self._mysql_5:
            self.source.sql("SET GLOBAL binlog_transaction_compression = ON")

    def write_round(self, focus: Filter, after_step: Callable[[], None] = lambda: None) -> None:
        """Run every step once, in random order, each with a random default database."""
        steps: list[Step] = [
            self.transactions,
            self.multi_table_changes,
            self.triggers,
            self.copied_rows,
            self.savepoints,
            self.xa,
            self.non_transactional,
            self.statements,
            self.load_data,
            self.create_select,
            self.ddl,
            self.views,
            self.dependent_views,
            self.ordered_triggers,
            self.online_schema_change,
            self.repeated_schema_change,
            self.checksums,
            self.latin1_session,
            self.databases,
            self.accounts_and_routines,
            self.tablespaces_and_reference_systems if self._mysql else self.two_phase_alter,
        ]
        self._random.shuffle(steps)
        for step in steps:
            self._database = self._random.choice(DATABASES)
            step(focus)
            if self._random.random() < 0.1:
                self.source.sql("FLUSH BINARY LOGS")
            after_step()

    def transactions(self, focus: Filter) -> None:
        """Write transactions that are allowed, hidden or mixed, some with many rows events in a statement."""
        for table in self._pair(focus):
            self._run(self._insert(table))
        for _ in range(3):
            tables = self._random.choices(self._pair(focus) + self._pair(focus), k=self._random.randint(2, 5))
            self._run("BEGIN", *(self._insert(one, rows=self._random.choice((1, 3, 400))) for one in tables), "COMMIT")

    def multi_table_changes(self, focus: Filter) -> None:
        """Update and delete in two tables at once, and then write to a third, which a missing STMT_END would lose."""
        for first, second in self._both_orders(focus):
            key = self._key()
            joined = f"{first} AS a STRAIGHT_JOIN {second} AS b ON a.id = {key} AND b.id = {key}"
            update = f"UPDATE {joined} SET a.v = 'new {marker(first)}', b.v = 'new {marker(second)}'"
            self._run(
                *("BEGIN", self._insert(first, key), self._insert(second, key), update),
                *(*map(self._insert, self._pair(focus)), "COMMIT"),
                f"DELETE a, b FROM {joined}"
                if self._random.random() < 0.5
                else f"UPDATE {joined} SET a.n = 1, b.n = 2",
            )

    def triggers(self, focus: Filter) -> None:
        for table, target in self._both_orders(focus):
            with self._trigger(table, target, self._random.choice(("BEFORE", "AFTER"))):
                self._run("BEGIN", self._insert(table, rows=3), *map(self._insert, self._pair(focus)), "COMMIT")

    def big_events(self, focus: Filter) -> None:
        """Write an allowed and a hidden event over 16 MiB, each followed in its statement by the other kind."""
        for table, target in self._both_orders(focus):
            value = f"CONCAT('{marker(table)}', REPEAT('x', {MAX_PACKET}), '{marker(table)}')"
            with self._trigger(table, target, "AFTER"):
                big = f"INSERT INTO {table} (id, v) VALUES ({self._key()}, {value})"
                self._run("BEGIN", big, *map(self._insert, self._pair(focus)), "COMMIT")

    def copied_rows(self, focus: Filter) -> None:
        """Run statements that name a table without changing it, which only Rows_query and Annotate_rows show."""
        for target, read in self._both_orders(focus):
            self._run(
                self._copy(target, read),
                f"CREATE TEMPORARY TABLE scratch AS SELECT '{SECRET}' AS v",
                f"INSERT INTO {target} (id, v) SELECT {self._key()}, '{marker(target)}' FROM scratch",
            )

    def savepoints(self, focus: Filter) -> None:
        """Roll back to a savepoint. After a change to a MyISAM table, the undone rows stay in the binlog."""
        for first, second in self._both_orders(focus):
            for myisam in ([], [self._insert(self._random.choice(MYISAM))]):
                self._run(
                    *("BEGIN", *myisam, self._insert(first), "SAVEPOINT one", self._insert(second)),
                    *(self._insert(first), "ROLLBACK TO one", "SAVEPOINT two", self._insert(second), "COMMIT"),
                )

    def xa(self, focus: Filter) -> None:
        allowed, hidden = self._pair(focus)
        for tables in ([allowed], [hidden], [allowed, hidden]):
            for ending in ("COMMIT", "ROLLBACK", "ONE PHASE"):
                name, work = self._xa_work(tables)
                phases = [f"XA PREPARE {name}", f"XA {ending} {name}"]
                self._run(*work, *([f"XA COMMIT {name} ONE PHASE"] if ending == "ONE PHASE" else phases))

    @contextmanager
    def prepared_xa(self, focus: Filter) -> Iterator[None]:
        """Keep an allowed, a hidden and a mixed XA transaction prepared inside the context, and then commit them."""
        allowed, hidden = self._pair(focus)
        with (
            self._prepared([allowed]),
            self._prepared([hidden]),
            self._prepared([hidden, allowed]),
        ):
            yield

    def non_transactional(self, focus: Filter) -> None:
        for table, other in self._both_orders(focus, MYISAM):
            key = self._key()
            self._run(
                self._insert(table, key),
                self._insert(other, key),
                f"UPDATE {table} AS a, {other} AS b SET a.n = 1, b.n = 2 WHERE a.id = {key} AND b.id = {key}",
                *("BEGIN", self._insert(table), *map(self._insert, self._pair(focus)), "ROLLBACK"),
            )

    def statements(self, focus: Filter) -> None:
        """Write in statement format, with User_var, Intvar and Rand events, and in a mix of both formats."""
        for tables in self._both_orders(focus):
            inserts = [
                statement
                for table in tables
                for statement in (
                    f"SET @value = '{marker(table)}', INSERT_ID = {self._key()}",
                    f"INSERT INTO {self._name(table)} (n, v) VALUES (RAND() * 1000000, @value)",
                )
            ]
            first, second = tables
            self._run(_AS_STATEMENTS, "BEGIN", *inserts, "COMMIT", self._insert(first))
            as_rows = f"INSERT INTO {second} (id, v) VALUES ({self._key()}, CONCAT(UUID(), '{marker(second)}'))"
            self._run("SET SESSION binlog_format = MIXED", "BEGIN", self._insert(first), as_rows, "COMMIT")
            if self._may_read(first, second):
                self._run(_AS_STATEMENTS, self._copy(first, second))

    def load_data(self, focus: Filter) -> None:
        """Load files in statement format, which puts their blocks into the binlog."""
        loads = []
        for table in self._random.sample(self._pair(focus), 2):
            file = self.source.directory / f"load-{self._key()}.txt"
            file.write_text("".join(f"{self._key()}\t{'y' * 20_000}{marker(table)}\n" for _ in range(10)))
            loads.append(f"LOAD DATA INFILE '{file}' INTO TABLE {self._name(table)} (id, v)")
        self._run(_AS_STATEMENTS, "BEGIN", *loads, "COMMIT")

    def create_select(self, focus: Filter) -> None:
        if self._mysql_5:  # it refuses the statement while GTIDs are on
            return
        for table, read in zip(self._new_pair(focus), reversed(self._pair(focus)), strict=True):
            self._run(
                f"CREATE TABLE {self._name(table)} {_COLUMNS} COMMENT '{marker(table)}' AS"
                f" SELECT id, n, '{marker(table)}' AS v FROM {read} ORDER BY id LIMIT 3"
            )

    def ddl(self, focus: Filter) -> None:
        """Change tables one at a time, and in lists of allowed and hidden ones."""
        tables = self._random.sample(self._new_pair(focus), 2)
        for table in tables:
            name = self._name(table)
            self._run(
                self._create(table),
                self._insert(table),
                f"TRUNCATE {name}",
                f"/* {marker(table)} */ ALTER TABLE {name} ADD COLUMN w VARCHAR(99) DEFAULT '{marker(table)}'",
                f"CREATE INDEX by_n ON {name} (n) COMMENT '{marker(table)}'",
                self._insert(table),
            )
        renamed = [Table(table.database, f"{table.name}_{self._key()}") for table in tables]
        renames = (f"{self._name(old)} TO {self._name(new)}" for old, new in zip(tables, renamed, strict=True))
        self._run(f"RENAME TABLE {', '.join(renames)}", f"ANALYZE TABLE {', '.join(map(self._name, renamed))}")
        if self._random.random() < 0.7:
            self._run(f"DROP TABLE {', '.join(map(self._name, renamed))}")

    def views(self, focus: Filter) -> None:
        for view in self._new_pair(focus):
            for table in self._pair(focus):
                body = f"SELECT id FROM {self._name(table)} WHERE v <> '{marker(table)}'"
                self._run(f"CREATE VIEW {self._name(view)} AS {body}", f"DROP VIEW {self._name(view)}")

    def dependent_views(self, focus: Filter) -> None:
        """Define views that need a function, an account or another view, and alter, rename and drop them."""
        allowed, hidden = self._pair(focus)
        first = self._new_pair(focus)[0]
        inner, outer, moved, gone = (Table(first.database, f"{first.name}_{number}") for number in range(4))
        name = f"secret_{self._key()}"
        self._run(
            f"CREATE FUNCTION shop.{name}() RETURNS TEXT DETERMINISTIC RETURN '{SECRET}'",
            f"CREATE USER {name}",
            f"GRANT SELECT ON *.* TO {name}",
        )
        for definer, query in (
            ("CURRENT_USER", f"SELECT id FROM {hidden} WHERE v <> '{marker(hidden)}'"),
            ("CURRENT_USER", f"SELECT id, shop.{name}() AS v FROM {allowed}"),
            (name, f"SELECT id FROM {allowed}"),
        ):
            self._run(
                f"CREATE DEFINER = {definer} VIEW {inner} AS {query}",
                f"CREATE VIEW {outer} AS SELECT id FROM {inner}",
                f"RENAME TABLE {outer} TO {moved}",
                f"ALTER DEFINER = CURRENT_USER VIEW {inner} AS SELECT id, n FROM {allowed}",
                f"CREATE VIEW {outer} AS SELECT n FROM {inner}",
                f"ALTER DEFINER = {definer} VIEW {inner} AS {query}",
                f"DROP VIEW {outer}, {moved}",
            )
            with pytest.raises(pymysql.Error):  # MariaDB and MySQL 5 drop the others, and log the error
                self._run(f"DROP VIEW {inner}, {gone}")
            self._run(f"DROP VIEW IF EXISTS {inner}")

    def ordered_triggers(self, focus: Filter) -> None:
        table, hidden = self._pair(focus)
        name = Table(table.database, f"trigger_{self._key()}")
        with self._trigger(table, hidden, "AFTER") as first:
            order = f"{self._random.choice(('FOLLOWS', 'PRECEDES'))} {first.name}"
            self._run(f"CREATE TRIGGER {name} AFTER INSERT ON {table} FOR EACH ROW {order} SET @n = 1")
        self._run(f"DROP TRIGGER {name}")

    def tablespaces_and_reference_systems(self, focus: Filter) -> None:
        """Create tables that need a new general tablespace or spatial reference system (MySQL)."""
        for table in self._new_pair(focus):
            key = self._key()
            self._run(
                f"CREATE TABLESPACE space_{key} ADD DATAFILE 'space_{key}.ibd'",
                f"{self._create(table)} TABLESPACE = space_{key}",
                self._insert(table),
                f"ALTER TABLE {table} TABLESPACE innodb_file_per_table",
                f"ALTER TABLE {table} ADD COLUMN tablespace INT, TABLESPACE `space_{key}`",
                f"ALTER TABLE {table} TABLESPACE innodb_file_per_table",
                f"DROP TABLESPACE space_{key}",
            )
            if not self._mysql_5:
                srid = 2_000_000 + key
                self._run(
                    f"CREATE SPATIAL REFERENCE SYSTEM {srid} NAME 'site {key}' DEFINITION '{_WGS_84}'",
                    f"ALTER TABLE {table} ADD COLUMN place POINT SRID {srid}",
                    f"ALTER TABLE {table} DROP COLUMN place",
                    f"DROP SPATIAL REFERENCE SYSTEM {srid}",
                )

    def checksums(self, focus: Filter) -> None:
        """Write the statements of pt-table-checksum, also for a table of the database mysql."""
        self._run(
            "CREATE DATABASE percona",
            "CREATE TABLE percona.checksums (db CHAR(64), tbl CHAR(64), this_cnt INT, source_crc TEXT)",
        )
        system = Table("mysql", "time_zone")
        for table in (*self._pair(focus), system):
            value = SECRET if table == system else marker(table)
            self._run(
                _AS_STATEMENTS,
                f"REPLACE INTO percona.checksums SELECT '{table.database}', '{table.name}', COUNT(*), '{value}'"
                f" FROM {table}",
                f"UPDATE percona.checksums SET source_crc = '{value}'"
                f" WHERE db = '{table.database}' AND tbl = '{table.name}'",
            )
        self._run("DROP DATABASE percona")

    def latin1_session(self, focus: Filter) -> None:
        """Copy a table to one of the `LEFTOVERS`. The server logs that in UTF-8, but with the session's charset."""
        if self._mysql_5:  # it refuses the statement while GTIDs are on
            return
        table = Table(self._database, f"order_{self._key()}é")
        create = f"CREATE TABLE {table} AS SELECT id, '{marker(table)}' AS v FROM {self._pair(focus)[0]} LIMIT 1"
        with closing(self.source.connect()) as connection, connection.cursor() as cursor:
            connection.set_character_set("latin1")
            cursor.execute(create)

    def repeated_schema_change(self, focus: Filter) -> None:
        """Change a table twice with the statements of pt-online-schema-change. Its old copy is one of `LEFTOVERS`."""
        for table in self._new_pair(focus):
            new, old = (Table(table.database, f"_{table.name}_{end}") for end in ("new", "old"))
            self._run(self._create(table), self._insert(table, rows=3))
            for _ in range(2):
                self._run(
                    f"CREATE TABLE {new} {_COLUMNS}",
                    f"INSERT INTO {new} SELECT * FROM {table}",
                    f"RENAME TABLE {table} TO {old}, {new} TO {table}",
                    f"DROP TABLE {old}",
                )

    def online_schema_change(self, focus: Filter) -> None:
        """Copy a table and swap it with the copy, with the statements of gh-ost."""
        for table in self._new_pair(focus):
            ghost, log, old = (Table(table.database, f"_{table.name}_{end}") for end in ("gho", "ghc", "del"))
            self._run(
                self._create(table),
                self._insert(table, rows=3),
                f"create /* gh-ost */ table {log} {_COLUMNS}",
                f"create /* gh-ost */ table {ghost} like {table}",
                f"alter /* gh-ost */ table {ghost} add column w int default 7",
                f"insert /* gh-ost */ into {log} (v) values ('{marker(table)}')",
                f"insert /* gh-ost */ ignore into {ghost} (id, n, v) (select id, n, v from {table} lock in share mode)",
                f"rename /* gh-ost */ table {table} to {old}, {ghost} to {table}",
                f"drop /* gh-ost */ table if exists {log}",
                f"drop /* gh-ost */ table if exists {old}",
                self._insert(table),
            )

    def two_phase_alter(self, focus: Filter) -> None:
        """Write START ALTER with COMMIT ALTER, and with ROLLBACK ALTER (MariaDB)."""
        two_phases = "SET SESSION binlog_alter_two_phase = ON"
        for table in self._new_pair(focus):
            alter = f"ALTER TABLE {self._name(table)} COMMENT '{marker(table)}', ADD"
            self._run(self._create(table), self._insert(table, rows=2), two_phases, f"{alter} COLUMN w INT DEFAULT 7")
            with pytest.raises(pymysql.err.IntegrityError):
                self._run(two_phases, f"{alter} UNIQUE (w)")

    def databases(self, _focus: Filter) -> None:
        table = Table(f"{self._random.choice(('shop', 'other'))}_{self._key()}", "order_items")
        database = quoted(table.database)
        self._run(
            f"CREATE DATABASE {database}",
            f"ALTER DATABASE {database} CHARACTER SET latin1",
            self._create(table),
            self._insert(table),
            *([f"DROP DATABASE {database}"] if self._random.random() < 0.5 else []),
        )

    def accounts_and_routines(self, _focus: Filter) -> None:
        name = f"secret_{self._key()}"
        self._run(f"CREATE USER {name} IDENTIFIED BY '{SECRET}'")  # MariaDB logs this password, and MySQL its hash
        if self._mysql:
            self._note_hash(name)
        password = f"'{name}'" if self._mysql else f"PASSWORD('{name}')"
        self._run(f"SET PASSWORD FOR {name} = {password}")
        self._note_hash(name)
        self._run(
            f"GRANT SELECT ON shop.* TO {name}",
            "FLUSH PRIVILEGES",
            f"CREATE PROCEDURE {name}() SELECT '{SECRET}'",
            f"CREATE FUNCTION {name}() RETURNS TEXT DETERMINISTIC RETURN '{SECRET}'",
            f"CREATE EVENT {name} ON SCHEDULE EVERY 1 DAY DISABLE DO SELECT '{SECRET}'",
            f"DROP PROCEDURE {name}",
        )

    def _note_hash(self, user: str) -> None:
        stored = self.source.value(f"SELECT HEX(authentication_string) FROM mysql.user WHERE user = '{user}'")
        self.secrets.add(bytes.fromhex(text(stored))[-40:])  # the salt before it is escaped in the binlog

    def _run(self, *statements: str) -> None:
        self.source.sql(f"USE {quoted(self._database)}", *statements)

    def _key(self) -> int:
        return next(self._keys)

    def _name(self, table: Table) -> str:
        """Return the name of a table, without its database if that is the default one."""
        return quoted(table.name) if table.database == self._database else str(table)

    def _pair(self, focus: Filter, tables: Sequence[Table] = INNODB) -> list[Table]:
        """Return an allowed table and a hidden one."""
        return [self._random.choice([one for one in tables if focus.allows(one) == wanted]) for wanted in (True, False)]

    def _new_pair(self, focus: Filter) -> list[Table]:
        return self._pair(focus, scratch_tables(self._key()))

    def _both_orders(self, focus: Filter, tables: Sequence[Table] = INNODB) -> list[list[Table]]:
        return [self._pair(focus, tables), self._pair(focus, tables)[::-1]]

    def _may_read(self, target: Table, read: Table) -> bool:
        """Return whether every filter can pass or drop a statement that changes `target` and reads `read`."""
        return all(one.allows(read) or not one.allows(target) for one in self._filters)

    def _create(self, table: Table) -> str:
        engine = "MyISAM" if table in MYISAM else "InnoDB"
        return f"CREATE TABLE {self._name(table)} {_COLUMNS} ENGINE = {engine} COMMENT '{marker(table)}'"

    def _insert(self, table: Table, key: int = 0, rows: int = 1) -> str:
        values = ", ".join(f"({key or self._key()}, '{marker(table)}')" for _ in range(rows))
        return f"INSERT INTO {self._name(table)} (id, v) VALUES {values}"

    def _copy(self, target: Table, read: Table) -> str:
        selected = f"{self._key()}, COUNT(*), '{marker(target)}' FROM {read} WHERE LEFT(v, 99) = '{marker(read)}'"
        return f"INSERT INTO {self._name(target)} (id, n, v) SELECT {selected}"

    @contextmanager
    def _trigger(self, table: Table, target: Table, timing: str) -> Iterator[Table]:
        name = Table(table.database, f"trigger_{self._key()}")
        body = f"INSERT INTO {target} (id, v) VALUES (NEW.id, '{marker(target)}')"
        self._run(f"CREATE TRIGGER {name} {timing} INSERT ON {table} FOR EACH ROW {body}")
        yield name
        self._run(f"DROP TRIGGER {name}")

    def _xa_work(self, tables: Sequence[Table]) -> tuple[str, list[str]]:
        name = f"'x{self._key()}'"
        return name, [f"XA START {name}", *map(self._insert, tables), f"XA END {name}"]

    @contextmanager
    def _prepared(self, tables: Sequence[Table]) -> Iterator[None]:
        name, work = self._xa_work(tables)
        with closing(self.source.connect(database=self._database)) as connection, connection.cursor() as cursor:
            for statement in (*work, f"XA PREPARE {name}"):
                cursor.execute(statement)
            yield
            cursor.execute(f"XA COMMIT {name}")
