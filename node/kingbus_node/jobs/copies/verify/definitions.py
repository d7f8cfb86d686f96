"""Settles the objects whose definitions were unequal, or that only one server had.

No snapshot holds a definition still, and an object that does not exist cannot be locked. So a difference counts if two
readings in a row show the same definitions, and the source has started no DDL of that kind meanwhile.
"""

import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from pymysql.constants import ER

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.ddl_counters import DdlCounters, read_ddl_counters
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.fingerprints.compare import Findings
from kingbus_node.dbserver.fingerprints.model import Difference, Fingerprint, Kind, ObjectName
from kingbus_node.jobs.copies.verify.servers import Servers
from kingbus_node.jobs.copies.verify.survey import list_other_objects, list_tables
from kingbus_node.jobs.copies.verify.verdict import Finding, Uncompared

_PAUSE: Final = 0.2  # seconds between two readings


@dataclass(frozen=True, slots=True)
class _Reading:
    """The definitions of the suspects on both servers at one time."""

    before: DdlCounters  # the source's, before the reading
    after: DdlCounters
    committing: GtidSet  # on the source. A replica can have these first, if their acknowledgement is late
    expected: dict[ObjectName, Fingerprint]
    actual: dict[ObjectName, Fingerprint]
    errors: dict[ObjectName, str]
    differences: dict[ObjectName, Difference]

    def confirms(self, earlier: _Reading, name: ObjectName) -> bool:
        """Return whether both readings agree on an object, and no DDL on the source can explain its difference."""
        return (
            self._state(name) == earlier._state(name)
            and _counted(self.after, name.kind) == _counted(earlier.before, name.kind)
            and not self.committing.overlaps(earlier.committing)
        )

    def _state(self, name: ObjectName) -> tuple[object, ...]:
        return self.expected.get(name), self.actual.get(name), self.errors.get(name)


def settle_definitions(servers: Servers, suspects: Collection[ObjectName]) -> Iterator[Finding]:
    """Yield a finding for each suspect that is not equal after all. Raises ServerError and OperationError."""
    pending = set(suspects)
    earlier = None
    deadline = time.monotonic() + servers.timeout
    while pending:
        reading = _read(servers, pending)
        pending &= {*reading.differences, *reading.errors}
        confirmed = {name for name in pending if earlier is not None and reading.confirms(earlier, name)}
        if confirmed:  # the source's counters prove nothing if a server has had writes from elsewhere
            servers.check_one_source()
        for name in sorted(confirmed):
            if name in reading.errors:  # a server could not open this table in either reading
                yield Uncompared(name, reading.errors[name])
            else:
                yield reading.differences[name]
        pending -= confirmed
        # However short the timeout is, there are two readings, since one alone confirms nothing.
        if earlier is not None and time.monotonic() > deadline:
            for name in sorted(pending):
                yield Uncompared(name, f"its definition seems to differ, but {servers.source.address} kept running DDL")
            return
        if pending:
            servers.pause(_PAUSE)
        earlier = reading


def _read(servers: Servers, names: Collection[ObjectName]) -> _Reading:
    """Read and compare the definitions of some objects, once both servers have all that the source has now."""
    source = servers.source.session
    before = read_ddl_counters(source)
    servers.begin()
    sides: list[dict[ObjectName, Fingerprint]] = [{}, {}]
    errors = {}
    if any(name.kind is not Kind.TABLE for name in names):
        sides = list_other_objects(servers, names.__contains__)
    if any(name.kind is Kind.TABLE for name in names):
        originals, copies = catalogs = list_tables(servers, names.__contains__)
        on_both = originals.types.keys() & copies.types.keys()
        for found, catalog in zip(sides, catalogs, strict=True):
            for name in catalog.types:
                try:
                    # The others are not opened, which for a MEMORY table can write to the binlog.
                    found[name] = Fingerprint(catalog.open(name).digests if name in on_both else {})
                except QueryError as error:
                    # A table that was dropped after the listing just counts as missing on that server.
                    if error.code not in (ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR):
                        errors[name] = str(error)
    expected, actual = sides
    findings = Findings(*(side.snapshot.dialect for side in servers.sides))
    findings.compare_objects(expected, actual)
    differences = {difference.name: difference for difference in findings.result().differences}
    committing = read_gtids(source).committing
    return _Reading(before, read_ddl_counters(source), committing, expected, actual, errors, differences)


def _counted(counters: DdlCounters, kind: Kind) -> tuple[int, ...]:
    """Return the counters of the statements that can change an object of this kind."""
    match kind:
        case Kind.ACCOUNT:
            return (counters.accounts,)
        case Kind.TABLE:
            return (counters.tables,)
        case Kind.VIEW | Kind.TRIGGER:  # DDL on a table can change these too
            return counters.tables, counters.programs
        case _:
            return (counters.programs,)
