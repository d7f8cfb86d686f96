"""The request and the plan of ``restore --into``. `planner` makes the plan, and `into` carries it out."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import Position
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.dba.settings import (
    Settings,
)
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.copies.roles import resolve
from kingbus_node.jobs.recovery.restore.choose_dump import PartialDump
from kingbus_node.jobs.recovery.restore.cloned import CloneNote
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection
from kingbus_node.util.addresses import Address


class Onward(NamedTuple):
    """The rest of a restore on a spare server, which `RestoreInto.advance` takes beyond its first target."""

    last: Restore
    select: Callable[[Iterable[Statement], ReplayStart], TableSelection | None]  # given a dump's definitions


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """The user's choices. `backup` is an id, a file or `NO_BACKUP`; `managed`, the cluster's own servers."""

    backup: str | None = None
    skip: Sequence[str] = ()
    managed: Collection[Address] = ()
    accept_differences: bool = False
    spare: bool = False  # nobody needs the server's data: it keeps its journal, and each run loads it again
    tables: Sequence[str] = ()  # valid patterns; none for the whole server
    connections: int = 0  # that load the backup; 0 for the default
    source_login: Login | None = None  # for a clone, which brings the source's accounts; None for the session's
    takes_clones: bool = True
    onward: Onward | None = None
    also_reads: Sequence[str] = ()  # objects that the caller needs at the target, to be thawed with the others
    awaits_source: Callable[[], bool] = bool  # asks whether the cluster has no source, and so uses none of `managed`

    def is_awaited(self, server: Address) -> bool:
        """Return whether `server` is one of the cluster's own, and the cluster waits for one of them to be restored."""
        own = resolve(server)
        return any(own & resolve(address) for address in self.managed) and self.awaits_source()


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """The steps of a restore on one server."""

    start: ReplayStart
    end: ExecutedSet
    target: Position  # `end`, or if the source had no GTIDs there, a file and position
    skipped: list[str]  # in MariaDB's case, in the order of the log
    dump: SqlDump | StoredClone | None  # to load after emptying the server
    client: ClientProgram | None  # loads an SQL dump
    is_loaded: bool  # an earlier run has loaded all of `dump`, and has stopped at the comparison
    is_begun: bool  # an earlier run has loaded a part of `dump`, whose complete tables are kept
    tables: TableSelection | None  # None for the whole server
    journal: RestoreJournal | None  # of an unfinished restore
    note: CloneNote | None  # of a clone that has yet to be settled
    variables: Variables  # as they are now
    settings: Settings  # to change
    fragile: bool  # see `RestoreJournal.fragile`
    is_done: bool  # the server is at the target, and nothing is left to do
    system_zone: str | None  # the UTC offset that replayed statements get in place of the time zone SYSTEM
    foreign: Sequence[TableName]  # what somebody else has created since an earlier run; this plan deletes none of it
    request: RestoreRequest

    @property
    def lacks_data(self) -> bool:
        """Whether the server gets the source's GTIDs without all of its data."""
        return self.tables is not None or isinstance(self.dump, PartialDump)

    @property
    def has_replayed(self) -> bool:
        """Whether the server is at the target once it has `dump`, or if there is none, as it is."""
        return has_reached(self.start.at or self.start.position, self.target)
