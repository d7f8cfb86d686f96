"""Finds the tables that an interrupted load has completed, and removes the rest of its work.

The backup's fingerprints decide, and no record of the load: a server that has crashed may have lost rows that it had
confirmed. A table that still lacks an index has another definition, and so is loaded again.
"""

import contextlib
from collections.abc import Callable, Collection, Iterator
from typing import Final

from kingbus_node.dbserver.dba.databases import DROP_TIMEOUT, drop_databases
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.fingerprints.compare import Findings
from kingbus_node.dbserver.fingerprints.model import WHOLE_TABLE, Fingerprints, Kind, ObjectName, RowSum
from kingbus_node.dbserver.fingerprints.programs import read_programs
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.tables import Catalog, for_each_table

_CONNECTIONS: Final = 4


def find_whole_tables(session: DbaSession, expected: Fingerprints) -> set[ObjectName]:
    """Return the tables that are as `expected`, in an engine with transactions: in any other, the indexes of the right
    rows may be disabled or damaged. Raises ServerError and OperationError.
    """
    whole: set[ObjectName] = set()

    def tick(done: int, total: int) -> None:
        session.observer.progress("Checking the loaded tables", done, total, "tables")
        session.keep_alive()

    def start(name: ObjectName) -> Callable[[], None]:
        """Start to sum up a table's rows, and return the function that waits for that and judges the table."""
        stored = expected.objects[name]
        findings = Findings(expected.dialect, snapshot.dialect)
        try:
            table = catalog.open(name)
        except QueryError:  # a crash can leave a table unreadable
            return lambda: None
        findings.compare_definitions(name, stored.definition, table.digests)
        if findings.result().differences or not (stored.chunks and table.has_snapshots):
            return lambda: None
        # The stored ranges apply only if the table is divided by the same key as in the backup.
        ranges = [chunk.range for chunk in stored.chunks] if stored.key == table.key_digest else [WHOLE_TABLE]
        sums = [*map(table.start, ranges)]

        def finish() -> None:
            # A table that cannot be read does not count as whole, and is loaded again.
            with contextlib.suppress(QueryError):
                if RowSum.total([*map(table.wait, sums)]) == stored.total:
                    whole.add(name)

        return finish

    with Snapshot(lambda: session.login.connect(session.address), connections=_CONNECTIONS, tick=tick) as snapshot:
        snapshot.begin()
        # A dump changes a database's collation while it creates some programs. If the load has stopped there, the
        # database is not as expected, and none of its tables is kept.
        databases = read_programs(snapshot, lambda name: name.kind is Kind.DATABASE)
        right = {name.database for name, found in databases if found == expected.objects.get(name)}
        catalog = Catalog(snapshot, lambda name: name.database in right and name in expected.objects, expected.dialect)
        for_each_table([snapshot], catalog.types, start)
    return whole


def drop_all_but(session: DbaSession, tables: Collection[ObjectName]) -> None:
    """Empty the server, except for some tables, and the routines and events beside them, which a dump replaces. Raises
    ServerError and OperationError.
    """
    databases = {name.database for name in tables}
    drop_databases(session, but=databases)
    for database in sorted(databases):
        for kind, name in _other_objects(session, database, tables):
            session.observer.check_interrupt()
            session.run(f"DROP {kind} IF EXISTS {quote_name(database)}.{quote_name(name)}", timeout=DROP_TIMEOUT)


def _other_objects(session: DbaSession, database: str, kept: Collection[ObjectName]) -> Iterator[tuple[str, str]]:
    """Yield the kind and name of each trigger and view in a database, and of each table that is not `kept`."""
    triggers = f"SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {quote(database)}"
    for (trigger,) in session.query(triggers):
        yield "TRIGGER", str(trigger)
    for name, kind in session.query(f"SHOW FULL TABLES FROM {quote_name(database)}"):
        if ObjectName.of_table(database, str(name)) not in kept:
            yield "VIEW" if kind == "VIEW" else "TABLE", str(name)
