"""Takes the fingerprints of a snapshot. Functions raise ServerError, and what the snapshot's tick raises."""

from collections.abc import Callable

from kingbus_node.dbserver.fingerprints.accounts import read_accounts
from kingbus_node.dbserver.fingerprints.model import Fingerprint, Fingerprints, ObjectName, Scope, everything
from kingbus_node.dbserver.fingerprints.programs import read_programs
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.spelling import AS_STORED, Spelling
from kingbus_node.dbserver.fingerprints.tables import Catalog, for_each_table


def take_fingerprints(
    snapshot: Snapshot,
    scope: Scope = everything,
    on_table: Callable[[ObjectName, Fingerprint], None] = lambda *_: None,
    *,
    with_accounts: bool = True,
) -> Fingerprints:
    """`on_table` is called for each table that has been read."""
    objects = read_other_objects(snapshot, scope, with_accounts=with_accounts)
    catalog = Catalog(snapshot, scope, snapshot.dialect)

    def start(name: ObjectName) -> Callable[[], None]:
        table = catalog.open(name)
        started = list(table.start_chunks()) if table.has_rows else []

        def finish() -> None:
            objects[name] = table.fingerprint(table.finish(started))
            on_table(name, objects[name])

        return finish

    for_each_table([snapshot], catalog.types, start)
    return Fingerprints(snapshot.dialect, objects)


def read_other_objects(
    snapshot: Snapshot, scope: Scope, *, with_accounts: bool = True, spelling: Spelling = AS_STORED
) -> dict[ObjectName, Fingerprint]:
    """Return the fingerprints of all but tables. No snapshot holds them still, so callers read them first."""
    accounts = read_accounts(snapshot, scope, spelling.lone_privileges) if with_accounts else ()
    return dict([*accounts, *read_programs(snapshot, scope, spelling)])
