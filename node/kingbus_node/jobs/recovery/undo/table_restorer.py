"""Bring back what TRUNCATE and DROP have taken besides rows: tables, their triggers, and AUTO_INCREMENT counters.

1. A dropped table is created under a staging name, and the undo writes its rows there.
2. It gets its triggers. One RENAME then shows all such tables, and is the record in the binlog that they are back.
3. Until then nothing counts: a run that fails drops the staging tables, and a run that finds some starts over.
4. A table that exists gets its former counter before its first row, so that no application takes a lost key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

from kingbus_node.binlog.filtering.tables import shadowed_tables
from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.undo.choice import Choice
from kingbus_node.jobs.recovery.undo.ddl import MARK, accept_definitions, run_ddl
from kingbus_node.jobs.recovery.undo.lost_tables import LostTable, counter_of
from kingbus_node.jobs.recovery.undo.mistake import Mistake


class TableRestorer:
    """The DDL that is left of an undo. Methods raise OperationError and ServerError."""

    def __init__(self, session: DbaSession, mistake: Mistake, pending: list[LostTable], choice: Choice) -> None:
        """Compare the tables with the source, and change nothing. Also raises CannotUndoError."""
        self._session = session
        self._mistake = mistake
        self._pending = pending
        self._absent = [lost for lost in pending if lost.removal.drops and self._check_dropped(lost)]
        self.staged = {lost.name: lost.staging for lost in self._absent}
        for name in self.staged if choice.columns or choice.kept else ():  # their patterns miss a staging table
            if mistake.counts()[name, ChangeKind.UPDATE]:
                raise OperationError(
                    f"columns of {name} cannot be chosen while it is dropped. Undo the DROP alone, and then "
                    "run this command again"
                )
        self._counters: dict[TableName, int] = {}
        for lost in pending:
            self._counters[lost.name] = max(counter_of(lost.create), self._counters.get(lost.name, 1))
        self._low = [name for name, counter in self._counters.items() if self._is_below(name, counter)]
        for name in self._low:
            self._check_privileges(name, "ALTER")

    @property
    def tables(self) -> list[str]:
        """The tables that get their definition or their counter back."""
        return sorted(map(str, [*self.staged, *self._low]))

    def _check_dropped(self, lost: LostTable) -> bool:
        """Return whether a dropped table has to be created."""
        name = lost.name
        was = lost.definition
        refuse = lost.original.transaction.cannot_undo
        if was.kind != "BASE TABLE":
            raise refuse(Obstacle.TABLE_TYPE, f"dropped {name}, whose type was {was.kind}")
        if was.engine != "InnoDB":
            raise refuse(Obstacle.NON_TRANSACTIONAL, f"dropped {name}, which was {was.engine}, not InnoDB")
        changers = [part.original for part in self._mistake.parts if part.table == name]
        changers += [other.original for other in self._mistake.lost if other.name == name]
        if later := next((one for one in changers if one.start.order > lost.original.start.order), None):
            reason = f"dropped {name}, and {later.name} changed another table of that name. Undo them separately"
            raise refuse(Obstacle.TABLE_CHANGED, reason)
        if (present := read_table(self._session, name)) is not None:
            if present.columns != was.columns:
                reason = (
                    f"dropped {name}, which exists again with other columns. Rename that, and run the command again"
                )
                raise refuse(Obstacle.TABLE_CHANGED, reason)
            return False
        self._check_privileges(name, "CREATE", "DROP", "ALTER", *(["TRIGGER"] if lost.triggers else []))
        for trigger, table in self._present_triggers(lost).items():
            if table != lost.staging.table:
                reason = f"dropped the trigger {trigger}, whose name is now in use on {table}. Drop that trigger first"
                raise refuse(Obstacle.TABLE_CHANGED, reason)
        return True

    def _check_privileges(self, table: TableName, *privileges: str) -> None:
        grants = self._session.grants
        if missing := [name for name in privileges if not grants.has(name, f"{table.database}.*")]:
            raise OperationError(
                f"{self._session.login.user} needs {', '.join(missing)} to bring {table} back. Use another account, or "
                f"as an administrator run: {grants.statement(missing)};",
                Reason.PRIVILEGES,
            )

    def _present_triggers(self, lost: LostTable) -> dict[str, str]:
        """Return the tables that now have triggers with the names of a lost table's."""
        query = "SELECT TRIGGER_NAME, EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = "
        names = {trigger.name for trigger in lost.triggers}
        rows = self._session.query(query + quote(str(lost.name.database))) if names else ()
        return {str(name): str(table) for name, table in rows if name in names}

    def _is_below(self, table: TableName, counter: int) -> bool:
        if counter == 1 or read_table(self._session, table) is None:
            return False
        (shown,) = self._session.table(f"SHOW CREATE TABLE {quote_table(table)}")
        create = CreateTable(shown["Create Table"] or "", {})
        return "auto_increment" in create.words and counter_of(create) < counter

    def _collation(self, database: str | None) -> str:
        """Return '' for a database that does not exist."""
        query = "SELECT DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = "
        return self._session.value(query + quote(str(database)))

    def describe(self) -> Iterator[str]:
        """Yield what returns besides rows, and what does not."""
        for lost in self._pending:
            name = lost.name
            triggers = lost.triggers
            if lost in self._absent:
                also = f", with {len(triggers)} {'trigger' if len(triggers) == 1 else 'triggers'}" if triggers else ""
                yield f"{name} will be created again{also}. While it is being filled, its name is {lost.staging}."
                if name not in shadowed_tables(lost.staging):
                    yield "Warning: that name is cut short, so a table filter that names the table must list it too."
                collation = self._collation(name.database)
                if collation and any(trigger.database_collation != collation for trigger in triggers):
                    yield f"Warning: the variables in its triggers get the database's present collation, {collation}."
            elif lost.removal.drops:
                yield f"{name} was created again. It gets the old rows, and keeps its new definition."
                present = self._present_triggers(lost)
                if missing := [trigger.name for trigger in triggers if present.get(trigger.name) != name.table]:
                    yield (
                        f"Warning: it lacks the old table's triggers {', '.join(missing)}. To get the old table back "
                        "whole, rename the new one first. `kingbus restore --table` also has the triggers."
                    )
            elif lost.removal.drops_partitions:
                yield f"The dropped partitions of {name} are not created again. Their rows go to its other partitions."
        if self.staged and self._session.observer.dry_run:
            yield "A dry run creates no table, so it neither shows these rows nor checks them for conflicts."
        for name in self._low:
            yield f"AUTO_INCREMENT of {name} goes back up to {self._counters[name]}."
        for database in {lost.name.database for lost in self._pending if lost.removal.tables[0].table is None}:
            yield f"The views, routines and events of {database} are not restored. To get them, restore a server."

    @contextmanager
    def staging(self) -> Iterator[None]:
        """Run the block with the mistake's rows bound for empty staging tables. Drop those if it fails."""
        session = self._session
        databases = list[str]()
        if not self.staged:
            yield
            return
        accept_definitions(session)
        try:
            self._drop_staging()
            for lost in self._absent:
                if (database := str(lost.name.database)) not in databases and not self._collation(database):
                    run_ddl(session, f"create the database {database}", lost.create_database)
                    databases.append(database)
                run_ddl(session, f"create {lost.name}", lost.create_staging(self.staged), _use(lost.name))
            _redirect(self._mistake, self.staged)
            yield
        except Exception:
            with suppress(ServerError, OperationError):  # the next run drops them
                self._drop_staging()
                for database in map(quote_name, databases):
                    if not session.query(f"SHOW TABLES FROM {database}"):
                        run_ddl(session, f"drop {database}", f"DROP {MARK} DATABASE {database}")
            raise

    def _drop_staging(self, *, only_unused: bool = False) -> None:
        for lost in self._pending:
            if not (only_unused and lost in self._absent) and read_table(self._session, lost.staging) is not None:
                run_ddl(
                    self._session, f"drop {lost.staging}", f"DROP TABLE {quote_table(lost.staging)}", _use(lost.name)
                )

    def before_rows(self) -> None:
        """Raise the counters."""
        self._drop_staging(only_unused=True)  # an application has created the table since a run was killed
        for name, counter in self._counters.items():
            if self._is_below(table := self.staged.get(name, name), counter):
                statement = f"ALTER {MARK} TABLE {quote_table(table)} AUTO_INCREMENT = {counter}"
                run_ddl(self._session, f"raise AUTO_INCREMENT of {name}", statement, _use(name))

    def finish(self) -> None:
        """Complete the staging tables, and give them their names."""
        self.before_rows()  # there may have been none
        for lost in self._absent:
            for name, settings, statement, _ in lost.triggers:
                run_ddl(self._session, f"create the trigger {name}", statement, _use(lost.name), settings)
        if pairs := ", ".join(f"{quote_table(lost.staging)} TO {quote_table(lost.name)}" for lost in self._absent):
            run_ddl(self._session, "rename the staging tables", f"RENAME {MARK} TABLE {pairs}")


def _redirect(mistake: Mistake, staged: Mapping[TableName, TableName]) -> None:
    """Make the changes of some tables those of their staging tables."""

    def moved(mapped: MappedTable) -> MappedTable:
        return mapped.renamed(staged.get(mapped.map.name, mapped.map.name))

    mistake.maps = {moved(mapped): number for mapped, number in mistake.maps.items()}
    for part in mistake.parts:
        part.table = staged.get(part.table, part.table)
    for original in mistake.originals:
        transaction = original.transaction
        counts = original.transaction.counts.items()
        original.parts = {part.table: part for part in original.parts.values()}
        transaction.maps = dict.fromkeys(map(moved, transaction.maps))
        transaction.counts = Counter({(staged.get(name, name), kind): rows for (name, kind), rows in counts})


def _use(table: TableName) -> str:
    """Return the USE for DDL on a table, by which servers apply their own replication filters."""
    return f"USE {quote_name(str(table.database))}"
