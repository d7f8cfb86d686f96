"""The user's choices for an undo, and its result."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kingbus_node.binlog.table_names import TablePattern
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.undo.choice import Choice
from kingbus_node.jobs.recovery.undo.conflicts import SkippedChange
from kingbus_node.jobs.recovery.undo.matches import UndoSearch
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text


@dataclass(frozen=True, slots=True)
class SpareServer:
    """An empty server on which a backup is restored, to get the rows that the binlog lacks.

    :ivar defaults_file: its login, if that is not the source's
    :ivar listen: where it fetches binlogs from this command; None for a free port
    """

    address: Address
    defaults_file: Path | None = None
    listen: Address | None = None


@dataclass(frozen=True, slots=True)
class UndoRequest:
    """The options of ``kingbus binlogs undo``.

    :ivar transactions: GTIDs, sets of them and FILE:POSITION, or else a search that finds the transactions
    :ivar source: where this machine reaches the source, if not at the nodes' address for it
    :ivar tables: the tables whose changes are to be undone; all if there is no pattern
    :ivar save_dir: the directory for the list of conflicting rows
    :ivar accept_cascades: undo the logged rows even if a foreign key may have changed others, which then stay changed
    :ivar kept_tables: the tables that are never changed
    :ivar arguments: the command's arguments as the user gave them, which a suggested command repeats
    """

    transactions: Sequence[str] | UndoSearch
    source: Address | None
    tables: Sequence[TablePattern]
    save_dir: Path
    batch_rows: int
    skip_conflicts: bool
    accept_cascades: bool
    choice: Choice = field(default_factory=Choice)
    kept_tables: Sequence[TablePattern] = ()
    arguments: Sequence[str] = ()
    spare: SpareServer | None = None
    cache_dir: Path | None = None


@dataclass(slots=True)
class UndoResult:
    """The outcome so far. Rows are counted once for each of their changes, but `conflicts` counts each row once."""

    source: Address
    transactions: int = 0
    rows: int = 0
    rows_undone_before: int = 0
    rows_already_restored: int = 0  # by someone else
    rows_deleted_since: int = 0
    undone_by: str = ""  # the last transaction of an earlier run
    taken_back_by: list[str] = field(default_factory=list)  # the transactions that have undone earlier runs
    tables: Sequence[str] = ()  # that have got their definition or their AUTO_INCREMENT counter back
    batches: int = 0
    conflicts: int = 0
    conflict_rows: list[SkippedChange] = field(default_factory=list)  # the first ones
    conflict_columns: dict[str, int] = field(default_factory=dict)  # the rows in which each was changed again
    suggested_options: list[str] = field(default_factory=list)  # that resolve conflicts, and leave no damage
    saved_to: Path | None = None
    is_finished: bool = True  # nothing was left to undo
    failure: CannotUndoError | ConflictsError | None = None


class ConflictsError(OperationError):
    """Rows were changed again after the mistake, and the user has not agreed to skip them."""

    def __init__(self, summary: Text, *, advice: Text = "") -> None:
        super().__init__(summary, Reason.CANNOT_UNDO, advice=advice)


class SkippableConflictsError(ConflictsError):
    """Conflicts that --skip-conflicts can skip. It has no advice yet, because the best option has to be worked out."""
