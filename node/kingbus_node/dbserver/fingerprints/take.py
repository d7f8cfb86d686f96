"""Takes the fingerprints of a snapshot. Functions raise ServerError, and what the snapshot's tick raises."""

from __future__ import annotations

from collections.abc import Callable

from kingbus_node.dbserver.fingerprints.accounts import read_accounts
from kingbus_node.dbserver.fingerprints.model import Fingerprint, Fingerprints, ObjectName, Scope, everything
from kingbus_node.dbserver.fingerprints.programs import read_programs
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.tables import Catalog, for_each_table


def take_fingerprints(snapshot: Snapshot, scope: Scope = everything) -> Fingerprints:
    objects = read_other_objects(snapshot, scope)
    catalog = Catalog(snapshot, scope, snapshot.dialect)

    def start(name: ObjectName) -> Callable[[], None]:
        table = catalog.open(name)
        started = list(table.start_chunks()) if table.has_rows else []
        return lambda: objects.update({name: table.fingerprint(table.finish(started))})

    for_each_table([snapshot], catalog.types, start)
    return Fingerprints(snapshot.dialect, objects)


def read_other_objects(snapshot: Snapshot, scope: Scope) -> dict[ObjectName, Fingerprint]:
    """Return the fingerprints of all but tables. No snapshot holds them still, so callers read them first."""
    return dict([*read_accounts(snapshot, scope), *read_programs(snapshot, scope)])
