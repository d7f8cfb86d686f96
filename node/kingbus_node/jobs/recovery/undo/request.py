"""The user's choices for an undo, and its result."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kingbus_node.binlog.table_names import TablePattern
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.undo.choice import Choice
from kingbus_node.jobs.recovery.undo.conflicts import (
    SkippedChange,
)
from kingbus_node.jobs.recovery.undo.matches import UndoSearch
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class UndoRequest:
    transactions: Sequence[str]  # GTIDs, sets of them, and FILE:POSITION
    source: Address | None  # where this machine reaches the source, if not at the nodes' address for it
    tables: Sequence[TablePattern]
    save_dir: Path
    batch_rows: int
    skip_conflicts: bool
    accept_cascades: bool
    choice: Choice = field(default_factory=Choice)
    kept_tables: Sequence[TablePattern] = ()
    search: UndoSearch | None = None  # instead of `transactions`
    arguments: Sequence[str] = ()  # as the user gave them, for advice
    spare: Address | None = None  # a server on which a backup gives the rows that the binlog lacks
    spare_defaults_file: Path | None = None  # its login, if that is not the source's
    listen: Address | None = None  # where it reaches this command; None for a free port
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


class SkippableConflictsError(ConflictsError):
    """Conflicts that --skip-conflicts can skip. The message has yet to get its advice."""
