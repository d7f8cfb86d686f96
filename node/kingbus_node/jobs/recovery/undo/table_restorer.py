"""Bring back what TRUNCATE and DROP have taken besides rows: tables, their triggers, and AUTO_INCREMENT counters.

1. A dropped table is created under a staging name, and the undo writes its rows there.
2. It gets its triggers. One RENAME then shows all such tables, and is the record in the binlog that they are back.
3. Until then nothing counts: a run that fails drops the staging tables, and a run that finds some starts over.
4. A table that exists gets its former counter before its first row, so that no application takes a lost key.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from enum import Enum, auto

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
from kingbus_node.util.listing import counted
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention, shell_words


class _TableState(Enum):
    """The state in which the source now has a table that the mistake has dropped or emptied."""

    EMPTIED = auto()  # by TRUNCATE, or by dropping partitions. The table itself has stayed
    MISSING = auto()  # it was dropped, and has to be created
    CREATED_AGAIN = auto()  # it was dropped, and someone has created a table with the same name and columns


class TableRestorer:
    """Runs the DDL that is left of an undo. Methods raise OperationError and ServerError.

    :ivar staged: for each table that has to be created, the name under which it is filled
    """

    def __init__(self, session: DbaSession, mistake: Mistake, pending: list[LostTable], choice: Choice) -> None:
        """Compare the `pending` tables with the source, and change nothing. Also raises CannotUndoError.

        Those are the tables that the mistake has dropped or emptied, and that no earlier run has finished.
        """
        self._session = session
        self._mistake = mistake
        self._states = {lost: self._read_state(lost) for lost in pending}
        self._missing = [lost for lost, state in self._states.items() if state is _TableState.MISSING]
        self.staged = {lost.name: lost.staging for lost in self._missing}
        self._check_choice(choice)
        self._counters: dict[TableName, int] = {}  # the highest AUTO_INCREMENT that each table has had
        for lost in pending:
            self._counters[lost.name] = max(counter_of(lost.create), self._counters.get(lost.name, 1))
        self._low_counters = [name for name, counter in self._counters.items() if self._is_below(name, counter)]
        for name in self._low_counters:
            self._check_privileges(name, "ALTER")

    @property
    def tables(self) -> list[str]:
        """The tables that get their definition or their counter back."""
        return sorted(map(str, [*self.staged, *self._low_counters]))

    def _read_state(self, lost: LostTable) -> _TableState:
        """Return the state of a table on the source. Raises CannotUndoError if a dropped one cannot come back."""
        if not lost.removal.drops:
            return _TableState.EMPTIED
        self._check_dropped(lost)
        present = read_table(self._session, lost.name)
        if present is None:
            self._check_creation(lost)
            return _TableState.MISSING
        if present.columns != lost.definition.columns:
            raise lost.original.transaction.cannot_undo(
                Obstacle.TABLE_CHANGED,
                f"dropped {lost.name}, which exists again with other columns",
                advice="Rename that, and run the command again",
            )
        return _TableState.CREATED_AGAIN

    def _check_dropped(self, lost: LostTable) -> None:
        """Refuse a dropped table that was no InnoDB base table, or whose name the mistake uses again after the DROP."""
        name = lost.name
        was = lost.definition
        refuse = lost.original.transaction.cannot_undo
        if was.kind != "BASE TABLE":
            raise refuse(Obstacle.TABLE_TYPE, f"dropped {name}, whose type was {was.kind}")
        if was.engine != "InnoDB":
            raise refuse(Obstacle.NON_TRANSACTIONAL, f"dropped {name}, which was {was.engine}, not InnoDB")
        changers = [part.original for part in self._mistake.parts if part.table == name]
        changers += [other.original for other in self._mistake.lost if other.name == name]
        for changer in changers:
            # A later transaction of the mistake has changed a new table with this name. One name cannot get the rows of
            # both tables back.
            if changer.start.order > lost.original.start.order:
                reason = f"dropped {name}, and {changer.name} changed another table of that name"
                raise refuse(Obstacle.TABLE_CHANGED, reason, advice="Undo them separately")

    def _check_creation(self, lost: LostTable) -> None:
        """Refuse if the account may not create a table, or if another table now has a name of one of its triggers."""
        privileges = ["CREATE", "DROP", "ALTER"]
        if lost.triggers:
            privileges.append("TRIGGER")
        self._check_privileges(lost.name, *privileges)
        for trigger, table in self._present_triggers(lost).items():
            if table != lost.staging.table:  # the staging table of an interrupted run will be dropped
                raise lost.original.transaction.cannot_undo(
                    Obstacle.TABLE_CHANGED,
                    f"dropped the trigger {trigger}, whose name is now in use on {table}",
                    advice="Drop that trigger first",
                )

    def _check_choice(self, choice: Choice) -> None:
        """Refuse --column and --keep-column for updates in a dropped table: their patterns miss its staging name."""
        if not choice.columns and not choice.kept:
            return
        for name in self.staged:
            if self._mistake.counts()[name, ChangeKind.UPDATE]:
                raise OperationError(
                    f"columns of {name} cannot be chosen while it is dropped",
                    Reason.CANNOT_UNDO,
                    advice="Undo the DROP alone, and then run this command again",
                )

    def _check_privileges(self, table: TableName, *privileges: str) -> None:
        grants = self._session.grants
        if missing := [name for name in privileges if not grants.has(name, f"{table.database}.*")]:
            raise OperationError(
                f"{self._session.login.user} needs {', '.join(missing)} to bring {table} back",
                Reason.PRIVILEGES,
                advice=f"Use another account, or as an administrator run: {grants.statement(missing)};",
            )

    def _present_triggers(self, lost: LostTable) -> dict[str, str]:
        """Return the existing triggers that have the names of a lost table's, each with the table that it is on."""
        names = {trigger.name for trigger in lost.triggers}
        if not names:
            return {}
        query = "SELECT TRIGGER_NAME, EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = "
        rows = self._session.query(query + quote(str(lost.name.database)))
        return {str(name): str(table) for name, table in rows if name in names}

    def _is_below(self, table: TableName, counter: int) -> bool:
        """Return whether a table exists, and has an AUTO_INCREMENT column whose next value is below `counter`."""
        # A counter of 1 means that the old table had no AUTO_INCREMENT column, or had never used it.
        if counter == 1 or read_table(self._session, table) is None:
            return False
        (shown,) = self._session.table(f"SHOW CREATE TABLE {quote_table(table)}")
        create = CreateTable(shown["Create Table"] or "", {})
        return "auto_increment" in create.words and counter_of(create) < counter

    def _has_database(self, database: str) -> bool:
        return bool(self._collation(database))

    def _collation(self, database: str | None) -> str:
        """Return the default collation of a database, or '' if it does not exist."""
        query = "SELECT DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = "
        return self._session.value(query + quote(str(database)))

    def describe(self) -> Iterator[Text]:
        """Yield lines that tell the user what comes back besides rows, and what does not."""
        for lost, state in self._states.items():
            if state is _TableState.MISSING:
                yield from self._describe_missing(lost)
            elif state is _TableState.CREATED_AGAIN:
                yield from self._describe_created_again(lost)
            elif lost.removal.drops_partitions:
                name = lost.name
                yield f"The dropped partitions of {name} are not created again. Their rows go to its other partitions."
        if self.staged and self._session.observer.dry_run:
            yield "A dry run creates no table, so it neither shows these rows nor checks them for conflicts."
        for name in self._low_counters:
            yield f"AUTO_INCREMENT of {name} goes back up to {self._counters[name]}."

    def refuse_dropped_database(self) -> None:
        """Raise CannotUndoError for a DROP DATABASE, of which only the tables can come back."""
        for lost in self._states:
            if lost.removal.tables[0].table is None:  # as a DROP DATABASE names its database
                pattern = f"{quote_name(str(lost.name.database))}.*"
                raise lost.original.transaction.cannot_undo(
                    Obstacle.DDL,
                    f"dropped the database {lost.name.database}, whose views, routines and events cannot be undone",
                    advice=f"Restore a server. Or to bring back only its tables, add --table {shell_words(pattern)}",
                )

    def _describe_missing(self, lost: LostTable) -> Iterator[Text]:
        """Yield the lines about a dropped table that the undo will create."""
        name = lost.name
        also = f", with {counted(len(lost.triggers), 'trigger')}" if lost.triggers else ""
        yield f"{name} will be created again{also}. While it is being filled, its name is {lost.staging}."
        # Table filters take a staging table for a shadow of its table only if its name contains the whole name.
        if name not in shadowed_tables(lost.staging):
            yield "Warning: that name is cut short, so a table filter that names the table must list it too."
        collation = self._collation(name.database)
        # There is no collation if the database was dropped too. It is then created again with its old one.
        if collation and any(trigger.database_collation != collation for trigger in lost.triggers):
            yield f"Warning: the variables in its triggers get the database's present collation, {collation}."

    def _describe_created_again(self, lost: LostTable) -> Iterator[Text]:
        """Yield the lines about a dropped table that someone else has created again."""
        yield f"{lost.name} was created again. It gets the old rows, and keeps its new definition."
        present = self._present_triggers(lost)
        if missing := [trigger.name for trigger in lost.triggers if present.get(trigger.name) != lost.name.table]:
            yield Message(
                f"Warning: it lacks the old table's triggers {', '.join(missing)}. To get the old table back "
                "whole, rename the new one first. ",
                mention("restore --table"),
                " also has the triggers.",
            )

    @contextmanager
    def staging(self) -> Iterator[None]:
        """Create empty staging tables, and direct the mistake's rows to them. Drop them again if the block fails."""
        session = self._session
        if not self.staged:
            yield
            return
        accept_definitions(session)
        created_databases: list[str] = []
        try:
            self._drop_staging()
            for lost in self._missing:
                database = str(lost.name.database)
                if database not in created_databases and not self._has_database(database):
                    run_ddl(session, f"create the database {database}", lost.create_database)
                    created_databases.append(database)
                run_ddl(session, f"create {lost.name}", lost.create_staging(self.staged), _use(lost.name))
            _redirect(self._mistake, self.staged)
            yield
        except Exception:
            with suppress(ServerError, OperationError):  # the next run drops them
                self._drop_staging()
                for database in map(quote_name, created_databases):
                    # Keep a database in which someone else has created a table meanwhile.
                    if not session.query(f"SHOW TABLES FROM {database}"):
                        run_ddl(session, f"drop {database}", f"DROP {MARK} DATABASE {database}")
            raise

    def _drop_staging(self, *, only_unused: bool = False) -> None:
        """Drop the staging tables that exist. With `only_unused`, keep those that this run is filling."""
        for lost, state in self._states.items():
            if only_unused and state is _TableState.MISSING:
                continue
            if read_table(self._session, lost.staging) is not None:
                statement = f"DROP TABLE {quote_table(lost.staging)}"
                run_ddl(self._session, f"drop {lost.staging}", statement, _use(lost.name))

    def raise_counters(self) -> None:
        """Give the tables their former AUTO_INCREMENT counters. Call this before the first row is written."""
        # A killed run may have left a staging table that is no longer needed, because an application has created the
        # real table since.
        self._drop_staging(only_unused=True)
        for name, counter in self._counters.items():
            table = self.staged.get(name, name)
            if self._is_below(table, counter):
                statement = f"ALTER {MARK} TABLE {quote_table(table)} AUTO_INCREMENT = {counter}"
                run_ddl(self._session, f"raise AUTO_INCREMENT of {name}", statement, _use(name))

    def finish(self) -> None:
        """Create the triggers of the staging tables, and then give all those tables their names in one statement."""
        self.raise_counters()  # there may have been no rows
        for lost in self._missing:
            for name, settings, statement, _ in lost.triggers:
                run_ddl(self._session, f"create the trigger {name}", statement, _use(lost.name), settings)
        if self._missing:
            pairs = ", ".join(f"{quote_table(lost.staging)} TO {quote_table(lost.name)}" for lost in self._missing)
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
