"""The user's choices for an undo."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kingbus_node.binlog.table_names import TablePattern
from kingbus_node.jobs.recovery.undo.choice import Choice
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
    search: UndoSearch | None = None  # instead of `transactions`
    arguments: Sequence[str] = ()  # as the user gave them, for advice
    spare: Address | None = None  # a server on which a backup gives the rows that the binlog lacks
    spare_defaults_file: Path | None = None  # its login, if that is not the source's
    listen: Address | None = None  # where it reaches this command; None for a free port
    cache_dir: Path | None = None
