"""The request and the plans of ``restore --into``. `planner` makes a plan, and `into` carries it out.

Every restore ends with a replay of binlogs up to the target. The kinds of plan differ in how the server gets the data
on which that replay begins:

- `LoadDumpPlan` empties the server, and loads an SQL dump.
- `ClonePlan` replaces the server's files with a clone backup, which restarts the server.
- `ReplayOnlyPlan` keeps the data that the server has.
- `NothingToDoPlan` is for a server that is at the target already.

Each has a `dump` and `tables`, which are None where its kind cannot have them.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import ClassVar, NamedTuple

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import Position
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.dba.settings import Settings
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
    """Says that a restore goes on after its target, as ``binlogs undo`` does on its spare server.

    Undo stops before and after each transaction, to compare the rows. `RestoreInto.advance` replays to the next stop.

    :ivar last: the log up to the last stop. The backup, the tables and the settings must fit all of it
    :ivar select: chooses the tables to restore, from a dump's CREATE statements and the start of its replay. It returns
        None for the whole server
    """

    last: Restore
    select: Callable[[Iterable[Statement], ReplayStart], TableSelection | None]


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """Says how a server is to be restored: the user's options, and what the calling job adds to them.

    :ivar backup: ``--backup``: a backup's id, a dump file, or `NO_BACKUP`. With None, the planner chooses
    :ivar skip: ``--skip-gtid``: the transactions to leave out, as typed
    :ivar managed: the cluster's source and candidates, which must not be overwritten
    :ivar accept_differences: ``--accept-differences``
    :ivar accepted_differences: the settings and objects in which the server may differ from the source
    :ivar spare: the server is a scratch server of ``backup verify`` or ``binlogs undo``. It keeps its journal at the
        end, which allows the next run to delete its data
    :ivar tables: ``--table``: valid patterns. Without any, the whole server is restored
    :ivar connections: ``--connections``: how many load a dump; 0 for the default
    :ivar source_login: the login after a clone, which brings the source's accounts; None for the session's own
    :ivar takes_clones: whether a clone backup may be chosen
    :ivar onward: the later targets, if there are any. It needs `spare`
    :ivar also_reads: archive objects that the caller reads at the target. If they are in cold storage, the user is
        asked to thaw them together with those of the restore
    :ivar awaits_source: asks whether the cluster has no source, and so uses none of `managed`; None not to ask
    """

    backup: str | None = None
    skip: Sequence[str] = ()
    managed: Collection[Address] = ()
    accept_differences: bool = False
    accepted_differences: Sequence[str] = ()
    spare: bool = False
    tables: Sequence[str] = ()
    connections: int = 0
    source_login: Login | None = None
    takes_clones: bool = True
    onward: Onward | None = None
    also_reads: Sequence[str] = ()
    awaits_source: Callable[[], bool] | None = None

    def is_awaited(self, server: Address) -> bool:
        """Return whether `server` is one of the cluster's own, and the cluster waits for one of them to be restored."""
        own = resolve(server)
        is_managed = any(own & resolve(address) for address in self.managed)
        return is_managed and self.awaits_source is not None and self.awaits_source()


@dataclass(frozen=True, slots=True)
class ReplayRange:
    """Says which binlogs a restore replays.

    :ivar start: where the server is once it has the backup, or if none is loaded, where it is now
    :ivar end: the source's GTIDs at the target
    :ivar target: `end`, or if the source had no GTIDs there, a binlog file and position
    :ivar skipped: the GTIDs to leave out. MariaDB's are in the order of the log
    :ivar system_zone: the UTC offset that replayed statements get in place of the time zone SYSTEM, because the
        server's system time zone is not the source's; None if they need none
    """

    start: ReplayStart
    end: ExecutedSet
    target: Position
    skipped: list[str]
    system_zone: str | None

    @property
    def is_empty(self) -> bool:
        """Whether the start is at the target, so that there is nothing to replay."""
        return has_reached(self.start.at or self.start.position, self.target)


@dataclass(frozen=True, slots=True)
class UnfinishedRestore:
    """Holds what a restore has recorded on the server. A spare server has this after a successful run, too.

    :ivar journal: how far the restore has come, and the server's original settings
    :ivar clone_note: is there from a clone's restart until the server has its journal and its own accounts again. The
        clone has deleted the stored journal, so `journal` was then rebuilt from this note
    """

    journal: RestoreJournal
    clone_note: CloneNote | None = None


@dataclass(frozen=True, slots=True)
class Preparation:
    """Says in which state the server was found, and which of its global variables change until the restore ends.

    :ivar unfinished: what an earlier run has left, if there was one
    :ivar foreign: the objects that other clients have created since that run. The plan deletes none of them
    :ivar variables: the global variables as they are now
    :ivar working_settings: the changes with which the server accepts all that the source did, and applies it quickly
    :ivar exact_settings: the changes without which the replay could silently give other rows than the source had
    """

    unfinished: UnfinishedRestore | None
    foreign: Sequence[TableName]
    variables: Variables
    working_settings: Settings
    exact_settings: Settings

    @property
    def journal(self) -> RestoreJournal | None:
        """The journal of the unfinished restore, if there is one."""
        return None if self.unfinished is None else self.unfinished.journal

    @property
    def settings(self) -> Settings:
        """All the variables to change, with their new values."""
        return self.working_settings | self.exact_settings


class EarlierLoad(Enum):
    """Says how much of a dump an interrupted run has left on the server. It is derived on each run, and not stored."""

    NONE = auto()  # nothing that can be kept, so all of the dump is loaded
    PARTIAL = auto()  # the tables that prove to be complete are kept, and the others are loaded again
    COMPLETE = auto()  # all is loaded, and only the comparison with the dump's fingerprints is left


@dataclass(frozen=True, slots=True)
class _Plan:
    """The fields that every kind of plan has."""

    request: RestoreRequest
    replay: ReplayRange

    @property
    def start(self) -> ReplayStart:
        """Where the replay starts."""
        return self.replay.start


@dataclass(frozen=True, slots=True)
class LoadDumpPlan(_Plan):
    """Empties the server, loads an SQL dump, compares the two, and replays the binlogs.

    :ivar tables: the tables to restore; None for the whole server, whose accounts are then replaced too
    :ivar dump: from the archive or a file. With `tables`, it has only those
    :ivar client: the mysql or mariadb program that loads it
    """

    preparation: Preparation
    tables: TableSelection | None
    dump: SqlDump
    client: ClientProgram
    earlier_load: EarlierLoad

    @property
    def lacks_data(self) -> bool:
        """Whether the server gets the source's GTIDs without all of its data."""
        return self.tables is not None or isinstance(self.dump, PartialDump)


@dataclass(frozen=True, slots=True)
class ClonePlan(_Plan):
    """Replaces all of the server's files with a clone backup, waits for its restart, and replays the binlogs.

    A clone has no single tables. Its exact GTIDs are known only after the restart, so `start` is the earliest possible
    one. The planner then makes a `ReplayOnlyPlan` for the rest.
    """

    preparation: Preparation
    dump: StoredClone
    tables: ClassVar[None] = None


@dataclass(frozen=True, slots=True)
class ReplayOnlyPlan(_Plan):
    """Replays the binlogs on the server's present data, which an earlier run, a clone or the DBA has put there.

    :ivar tables: the tables that an earlier run with ``--table`` has loaded; None for the whole server
    """

    preparation: Preparation
    tables: TableSelection | None
    dump: ClassVar[None] = None


@dataclass(frozen=True, slots=True)
class NothingToDoPlan(_Plan):
    """Changes nothing, because the server is at the target and no restore is unfinished on it.

    :ivar tables: the tables that an earlier run with ``--table`` has restored; None for the whole server
    """

    tables: TableSelection | None
    dump: ClassVar[None] = None


type ChangingPlan = LoadDumpPlan | ClonePlan | ReplayOnlyPlan
"""The kinds of plan that change the server."""
type RestorePlan = ChangingPlan | NothingToDoPlan


def is_restored(plan: RestorePlan, table: TableName) -> bool:
    """Return whether a plan's replay changes a table, or may change one that an incomplete name stands for.

    A plan without `tables` restores the whole server. A name has None if a statement does not tell that part of it.
    """
    return plan.tables is None or None in table or plan.tables.allowed.allows(table)
