"""The ways in which a server gets its data before it becomes a replica. Each is a type.

`replica_planner` chooses one of the six in `ReplicaPlan`, and `replica` carries it out. The other two, `FinishClone`
and `DumpAfterFailedClone`, are the work that is left once a clone has ended.
"""

from dataclasses import dataclass
from enum import Enum, auto

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.donor import StreamedDump
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.physical_copy import ReplicaJournal
from kingbus_node.jobs.copies.sql_dump import SqlDump
from kingbus_node.util.problems import Text


class Purpose(Enum):
    """The reason why a plan is made."""

    ADD = auto()  # ``replicas add``, which deletes no data except that of its own earlier run
    EARLY_CHECK = auto()  # the checks of ADD, for a server that may yet be emptied and get another server_id
    REBUILD = auto()  # ``source rejoin --rebuild``, which deletes all data

    @property
    def command(self) -> Command:
        """The command that the server's journal names."""
        return Command.REBUILD if self is Purpose.REBUILD else Command.ADD


@dataclass(frozen=True, slots=True)
class Plan:
    """The fields that every plan has.

    :ivar record: the journal with which this run begins. The steps update it, and save it on the server
    :ivar gtids: the GTIDs that the copy has at least. A copy of a running server may have later ones too
    """

    record: ReplicaJournal
    gtids: ExecutedSet


@dataclass(frozen=True, slots=True)
class ContinueWithCopy(Plan):
    """Keep the whole copy that an interrupted run has left, and do only the steps that it has not done."""


@dataclass(frozen=True, slots=True)
class KeepPhysicalCopy(Plan):
    """Keep the data that the user has put on the server, as with a volume snapshot."""


@dataclass(frozen=True, slots=True)
class LoadBackup(Plan):
    """Load an SQL dump from the archive."""

    dump: SqlDump
    binlog_position: FilePosition | None  # that of the dump if the source has no GTIDs, and otherwise None


@dataclass(frozen=True, slots=True)
class StreamDump(Plan):
    """Dump a running server, the `donor`, and load that dump while it is being taken."""

    donor: DbaSession
    dump: StreamedDump
    why_not_clone: Text  # empty if the user does not expect a clone


@dataclass(frozen=True, slots=True)
class CloneBackup(Plan):
    """Clone a backup from the archive, which this process sends to the server."""

    clone: StoredClone


@dataclass(frozen=True, slots=True)
class CloneServer(Plan):
    """Clone a running server, the `donor`."""

    donor: DbaSession


@dataclass(frozen=True, slots=True)
class FinishClone(Plan):
    """Finish a server that this run has cloned, and that has restarted with the copy."""

    donor: DbaSession | None  # None for the clone of a backup
    own_parts: OwnParts  # the server's own accounts and plugins, which the clone has deleted


@dataclass(frozen=True, slots=True)
class DumpAfterFailedClone(StreamDump):
    """Stream a dump of the donor that this run has failed to clone."""


DumpPlan = LoadBackup | StreamDump
ClonePlan = CloneBackup | CloneServer
type ReplicaPlan = ContinueWithCopy | KeepPhysicalCopy | DumpPlan | ClonePlan
"""The plans with which a run can begin."""
type FinalPlan = ContinueWithCopy | KeepPhysicalCopy | DumpPlan | FinishClone
"""The plans in which no clone is still to be made."""


def binlog_position(plan: Plan) -> FilePosition | None:
    """Return the binlog file and position of the plan's dump, or None if it has no dump or goes by GTID.

    For a streamed dump, that is only a placeholder until the dump has ended.
    """
    match plan:
        case LoadBackup():
            return plan.binlog_position
        case StreamDump():
            return plan.dump.at
        case _:
            return None
