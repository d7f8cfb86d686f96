"""Puts a dump together, in the layout of mysqldump's, which people and earlier releases know."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from enum import Enum, auto
from functools import partial
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.account_rows import GRANT_TABLES
from kingbus_node.dbserver.dba.databases import list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.managed_copy import ManagedCopy
from kingbus_node.dbserver.dba.sql_dump.definitions import ExactDefinitions
from kingbus_node.dbserver.dba.sql_dump.programs import (
    Program,
    UnreadableProgramError,
    list_programs,
    write_program,
    write_stand_in,
)
from kingbus_node.dbserver.dba.sql_dump.readers import Read
from kingbus_node.dbserver.dba.sql_dump.rows import RowWriter
from kingbus_node.dbserver.dba.sql_dump.session import LOAD_SETTINGS, DumpSession, to_bytes
from kingbus_node.dbserver.dba.sql_dump.tables import Table, read_table
from kingbus_node.dbserver.dba.sql_dump.time_zones import zone_condition
from kingbus_node.dbserver.dba.sql_dump.views import View, read_views, spread_staleness, write_views
from kingbus_node.dbserver.dialect import Options, quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.object_names import ObjectNames
from kingbus_node.dbserver.gaps import Gap
from kingbus_node.dbserver.provider_objects import is_provider_object, table_pattern
from kingbus_node.util.problems import Text

_SYSTEM: Final = "mysql"
_OWN_STATE: Final = (
    *("general_log", "slow_log", "innodb_index_stats", "innodb_table_stats", "transaction_registry"),
    *("gtid_executed", "gtid_slave_pos", "slave_master_info", "slave_relay_log_info", "slave_worker_info"),
    *("ndb_apply_status", "ndb_schema", "wsrep_"),
)
"""How the names of the system tables begin that describe one server and not its data. A copy keeps its own."""
_OF_RELEASE: Final = (
    *(table.name for table in GRANT_TABLES),
    *("plugin", "component", "func", "servers", "proc", "host", "engine_cost", "server_cost", "ndb_binlog_index"),
    *("column_stats", "index_stats", "table_stats"),
)
_PREFIXES_OF_RELEASE: Final = ("help_", "replication_", "kingbus_")
"""With `_OF_RELEASE`, the system tables that change with the version, or belong to a server's setup."""
_EVENTS: Final = "event"
"""The system table that CREATE EVENT fills. Its times are in UTC, so copied rows would move the events of the time zone
SYSTEM to another hour on a machine in another zone.
"""
_ZONE_TABLES: Final = "time_zone"  # how their names begin
_STOCK_ENGINES: Final = ("innodb", "myisam", "aria", "memory", "csv")
_SYSTEM_TABLESPACE: Final = " /*!50100 TABLESPACE `mysql` */"  # a stock server allows it only for its own tables
_ACCEPT_ALL: Final = (
    "SET autocommit = 1, foreign_key_checks = 0, unique_checks = 0, sql_notes = 0, innodb_strict_mode = 0;\n"
)
_MYSQL_ACCEPT_ALL: Final = (
    "SET explicit_defaults_for_timestamp = 1;\n"
    "/*!80013 SET sql_require_primary_key = 0 */;\n"
    "/*!80030 SET sql_generate_invisible_primary_key = 0 */;\n"
    "/*!80400 SET restrict_fk_on_non_standard_key = 0 */;\n"
)
_MARIADB_ACCEPT_ALL: Final = (
    "SET check_constraint_checks = 0;\n/*M!101001 SET explicit_defaults_for_timestamp = 1 */;\n"
)


class SystemTables(Enum):
    """The part of the database mysql that a dump has."""

    ALL = auto()
    DATA = auto()  # the time zones, and the tables of providers and users. The server that loads it keeps the others
    NONE = auto()  # the account cannot read it


class DumpScript:
    """The SQL for all that a session's snapshot has. Methods raise OperationError and ServerError.

    `row_counts`, `warnings`, `gaps` and `omissions` are complete once `pieces` and its reads have ended.
    """

    def __init__(
        self,
        session: DumpSession,
        connect: Callable[[], DumpSession],
        managed: ManagedCopy | None,
        names: ObjectNames,
        split: Callable[[Table, str], Iterator[str]],
        system_tables: SystemTables = SystemTables.ALL,
    ) -> None:
        """List the tables and views. `connect` opens another session on the same server. `managed`: the record so far,
        if the server is known to be a provider's. The provider's objects show that too. `names`: the objects that
        existed at the snapshot. `split` takes a table and its `RowWriter.row_length`, and yields the conditions for
        `RowWriter.part`.
        """
        self._session = session
        self._managed = managed
        self._names = names
        self._split = split
        self._system_tables = system_tables
        self._counting = threading.Lock()
        self.row_counts: dict[tuple[str, str], int] = {}
        self.warnings: list[Text] = []
        self.omissions: list[str] = []  # sentences about a provider's objects, which the dump also records
        self.gaps: list[Gap] = []
        self._definitions = ExactDefinitions(session, connect, self.gaps.append)
        databases = (name for name in list_databases(session) if names.may_have("database", name))
        self._user_databases = [name for name in databases if name != "ndbinfo"]
        self._system_databases = [] if system_tables is SystemTables.NONE else [_SYSTEM]
        self._databases = [*self._user_databases, *self._system_databases]
        self._tables: dict[str, list[str]] = {name: [] for name in self._databases}
        self._sequences: list[tuple[str, str]] = []
        self._views: list[View] = []
        for database in self._databases:
            self._list_objects(database)
        self._views = spread_staleness(self._views)
        self.warnings += (view.warning for view in self._views if view.is_stale)
        self._histograms = _read_histograms(session)
        self._updates_statistics = session.value("SELECT @@GLOBAL.innodb_stats_auto_recalc") in ("1", "ON")

    def _list_objects(self, database: str) -> None:
        """Add those of a database's views, sequences and tables that belong into the dump."""
        listed = [
            (name, kind)
            for name, kind in self._session.texts(f"SHOW FULL TABLES FROM {quote_name(database)}")
            if self._names.may_have("table", database, name)
            if not is_provider_object(database, name) or self._admit_provider_table(name, is_view=kind == "VIEW")
        ]
        if database != _SYSTEM or self._system_tables is SystemTables.ALL:  # such as MariaDB's mysql.user
            self._views += read_views(self._session, database, [name for name, kind in listed if kind == "VIEW"])
        for name, kind in listed:
            is_left_out = database == _SYSTEM and not self._has_system_table(name)
            if kind == "SEQUENCE":
                self._sequences.append((database, name))
            elif kind != "VIEW" and not is_left_out:
                self._tables[database].append(name)

    def _has_system_table(self, name: str) -> bool:
        if name.startswith(_OWN_STATE) or name == _EVENTS:
            return False
        return self._system_tables is SystemTables.ALL or not (
            name in _OF_RELEASE or name.startswith(_PREFIXES_OF_RELEASE)
        )

    def pieces(self, gtids: ExecutedSet, position: FilePosition | None) -> Iterator[bytes | Read]:
        """Yield the dump of a snapshot with these `gtids`. With a `position`, it names that and sets no GTIDs."""
        yield from map(to_bytes, self._head(gtids, position))
        if self._system_tables is SystemTables.ALL:
            yield from map(to_bytes, self._missing_system_tables())
        for database, name in self._sequences:  # first, because a table's default may use any of them
            yield to_bytes(f"USE {quote_name(database)};\n")
            yield from self._table(database, name)
        for database in self._user_databases:
            yield from self._tables_of(database)
        for database in self._system_databases:  # an event may have a named time zone
            yield from self._tables_of(database, lambda name: name.startswith(_ZONE_TABLES))
        yield from map(to_bytes, self._programs())  # after the rows, which must not fire the triggers
        # Creating a routine can change the grant tables, and may not work with those of another version.
        for database in self._system_databases:
            yield from self._tables_of(database, lambda name: not name.startswith(_ZONE_TABLES))
        yield from map(to_bytes, write_views(self._session, self._views, self._databases))
        if self._managed is not None:
            self.omissions += self._managed.notes()
            yield from (to_bytes(f"{statement};\n") for statement in self._managed.statements())
        yield f"\n-- Dump completed on {time.strftime('%Y-%m-%d %H:%M:%S', time.gmtime())}\n".encode()

    def _record(self) -> ManagedCopy:
        self._managed = self._managed or ManagedCopy()
        return self._managed

    def _admit_provider_table(self, name: str, *, is_view: bool) -> bool:
        """Return whether the dump is to have a provider's table, which the provider's heartbeats and the like need.
        Record one that it lacks, or that no snapshot holds still.
        """
        record = self._record()
        full_name = f"{_SYSTEM}.{name}"
        engine = ""
        if is_view:
            record.left_out.add(f"view {full_name}")
            return False
        with contextlib.suppress(QueryError):  # a provider's server may refuse it, whatever the account's privileges
            self._session.query(f"SELECT * FROM {_SYSTEM}.{quote_name(name)} LIMIT 1")
            engine = read_table(self._session, _SYSTEM, name).definition.engine
        self._session.release_tables()
        if engine != "innodb":
            record.ignored.add(table_pattern(full_name))
        if engine not in _STOCK_ENGINES:
            record.left_out.add(f"table {full_name}")
        return engine in _STOCK_ENGINES

    def _providers_program(self, program: Program) -> Iterator[str]:
        """Leave out a provider's program, which may use what only its servers have, or be a trigger on a system table.
        Yield the SQL for a routine's stand-in.
        """
        is_routine = program.kind in ("PROCEDURE", "FUNCTION")
        if is_routine and "proc" in self._tables[_SYSTEM]:  # that table brings it
            return
        self._record().left_out.add(f"{program.kind.lower()} {program.database}.{program.name}")
        if is_routine:
            yield write_stand_in(program)

    def _head(self, gtids: ExecutedSet, position: FilePosition | None) -> Iterator[str]:
        session = self._session
        dialect = self._session.dialect
        host = " ".join(session.value("SELECT @@hostname").split())
        yield f"-- {dialect.product} dump by Kingbus\n--\n-- Host: {host}    Database: \n-- {'-' * 54}\n"
        yield f"-- Server version\t{dialect.version_text}\n\n"
        if position is not None:
            options: Options = {"LOG_FILE": position.file, "LOG_POS": position.offset}
            yield f"-- {dialect.change_source(options).replace(' = ', '=')};\n"
        if dialect.is_mariadb:
            yield f"-- SET GLOBAL gtid_slave_pos='{gtids}';\n"
        elif position is None:
            yield f"SET @@SESSION.SQL_LOG_BIN= 0;\nSET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '{gtids}';\n"
        yield LOAD_SETTINGS + _ACCEPT_ALL + (_MARIADB_ACCEPT_ALL if dialect.is_mariadb else _MYSQL_ACCEPT_ALL)
        for database in self._databases:
            yield f"{session.texts(f'SHOW CREATE DATABASE IF NOT EXISTS {quote_name(database)}')[0][1]};\n"

    def _missing_system_tables(self) -> Iterator[str]:
        """Create the system table that an interrupted load has left dropped. Creating a routine may need it."""
        session = self._session
        shown = {name for name, _ in session.texts(f"SHOW FULL TABLES FROM {_SYSTEM}")}
        yield f"USE {_SYSTEM};\n"
        # The dumps of the servers' own tools also drop these two.
        own = (name for name in self._tables[_SYSTEM] if not is_provider_object(_SYSTEM, name))
        for name in [*own, *sorted(shown & {_EVENTS, "gtid_slave_pos"})]:
            statement = session.texts(f"SHOW CREATE TABLE {_SYSTEM}.{quote_name(name)}")[0][1]
            yield f"{statement.replace('CREATE TABLE', 'CREATE TABLE IF NOT EXISTS', 1)};\n"
        session.release_tables()

    def _tables_of(self, database: str, is_wanted: Callable[[str], bool] = bool) -> Iterator[bytes | Read]:
        name = quote_name(database)
        yield to_bytes(f"\n--\n-- Current Database: {' '.join(name.splitlines())}\n--\n\nUSE {name};\n")
        for table in filter(is_wanted, self._tables[database]):
            yield from self._table(database, table)

    def _table(self, database: str, name: str) -> Iterator[bytes | Read]:
        with _reading(database, name):
            table = read_table(self._session, database, name)
            self._session.held.current = table.full_name
            statement = self._definitions.statement(table)
            self._session.release_tables()  # the output may stall at the next statement
            if is_provider_object(database, name):
                statement = statement.replace(f"\n){_SYSTEM_TABLESPACE}", "\n)", 1)
            comment = f"\n--\n-- Table structure for table {' '.join(quote_name(name).splitlines())}\n--\n\n"
            yield to_bytes(f"{comment}DROP TABLE IF EXISTS {quote_name(name)};\n{statement};\n")
            if table.definition.is_versioned and not self._session.dialect.can_load_history:
                text = f"the dump has the current rows of {table}, but not its history (that needs MariaDB 10.11)"
                self.gaps.append(Gap(text, database, name))
            if table.columns:
                yield from self._rows(table, zone_condition(table, statement))

    def _rows(self, table: Table, condition: str) -> Iterator[bytes | Read]:
        name = quote_name(table.name)
        before = ""
        after = ""
        engine = "sequence" if table.definition.is_sequence else table.definition.engine
        if engine in ("myisam", "aria") and table.database != _SYSTEM:
            before = f"ALTER TABLE {name} DISABLE KEYS;\n"
            after = f"ALTER TABLE {name} ENABLE KEYS;\n"
        elif engine == "innodb":
            if self._session.dialect.loads_in_bulk:
                before = "BEGIN;\n"
                after = "COMMIT;\n"
            if not self._updates_statistics or table.definition.option("stats_auto_recalc") == ["0"]:
                after += f"ANALYZE TABLE {name};\n"
        self._session.held.current = table.full_name
        writer = RowWriter(self._session, table)
        self._session.release_tables()
        yield to_bytes(before)
        for keys in [""] if condition else self._split(table, writer.row_length):
            yield partial(self._read_range, table, writer, keys, condition)
        yield to_bytes(after + self._histograms.get((table.database, table.name), ""))

    def _read_range(
        self, table: Table, whole: RowWriter, keys: str, condition: str, session: DumpSession
    ) -> Iterator[bytes | None]:
        name = (table.database, table.name)
        writer = whole.part(session, keys)
        with _reading(*name):
            session.held.current = table.full_name
            yield from writer.statements(condition)
            session.release_tables()
        with self._counting:
            self.row_counts[name] = self.row_counts.get(name, 0) + writer.count
        if writer.unmatched:
            self.warnings.append(
                f"No time zone gives {writer.unmatched} rows of {table} the values that their generated columns have, "
                "so a copy will differ. Update those rows, or use a physical tool."
            )

    def _programs(self) -> Iterator[str]:
        session = self._session
        collations = session.texts("SELECT SCHEMA_NAME, DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA")
        collation_of = {row[0]: row[1] for row in collations if row[0] in self._tables}
        for program in list_programs(session):
            database = program.database
            if database not in collation_of or not self._names.may_have(program.kind, database, program.name):
                continue
            yield f"\nUSE {quote_name(database)};\n"
            if (database, program.kind) == (_SYSTEM, "TRIGGER") or is_provider_object(database, program.name):
                yield from self._providers_program(program)
                continue
            try:
                yield from write_program(session, program, collation_of[database])
            except UnreadableProgramError as error:
                self.warnings.append(str(error))
            session.release_tables()


@contextlib.contextmanager
def _reading(database: str, name: str) -> Iterator[None]:
    try:
        yield
    except QueryError as error:
        raise OperationError(f"cannot read the table {database}.{name}", Reason.COPY, cause=error) from error


def _read_histograms(session: DumpSession) -> dict[tuple[str, str], str]:
    """Return the statements that build each table's histograms again."""
    statements: dict[tuple[str, str], str] = {}
    if session.dialect.has_column_statistics:
        for database, table, column, buckets, is_automatic in session.texts(
            "SELECT SCHEMA_NAME, TABLE_NAME, COLUMN_NAME, HISTOGRAM ->> '$.\"number-of-buckets-specified\"', "
            "HISTOGRAM ->> '$.\"auto-update\"' FROM information_schema.COLUMN_STATISTICS"
        ):
            statements[database, table] = statements.get((database, table), "") + (
                f"/*!80002 ANALYZE TABLE {quote_name(table)} UPDATE HISTOGRAM ON {quote_name(column)} "
                f"WITH {buckets} BUCKETS{' AUTO UPDATE' if is_automatic == 'true' else ''} */;\n"
            )
    return statements
