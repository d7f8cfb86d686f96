"""The record of changes to a MySQL source's unlogged GTIDs, as when a dump is imported. Each ends a restorable range.

A change is noticed only by a poll, so it happened between the last poll that saw none and the entry that records it.
Nodes need only the current set (`Metadata.unlogged`), which is all that earlier releases read and write.
"""

from typing import Final, NamedTuple

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.store.metadata import Changes, ImportRecord, Metadata
from kingbus_node.store.state import LogState

_KEPT: Final = 8  # every segment and archive object repeats the metadata


class Checkpoint(NamedTuple):
    """A moment at which the unlogged GTIDs had not changed yet."""

    executed: GtidSet  # the log's GTIDs at that moment
    at: int  # Unix milliseconds


class Import(NamedTuple):
    """A change of the unlogged GTIDs. With a new source, they can also shrink or stay the same."""

    before: GtidSet
    after: GtidSet
    since: Checkpoint
    history: int  # `Metadata.reset_file`: GTIDs are comparable only between two resets of the log

    def __str__(self) -> str:
        if gained := self.after - self.before:
            return f"the source gained {gained} without a binlog, as when a dump is imported"
        return f"the new source lacks {self.before - self.after}, which the previous one had gained without a binlog"


def imports_in(metadata: Metadata) -> list[Import]:
    """Return the latest changes, oldest first."""
    parse = GtidSet.parse
    return [
        Import(parse(item.before), parse(item.after), Checkpoint(parse(item.executed), item.at), item.history or 0)
        for item in metadata.imports
    ]


def import_recorded_by(changes: Metadata) -> Import | None:
    """Return the change that a STATE entry records, if any. That of an earlier release has a checkpoint at time 0."""
    if changes.imports:
        last = imports_in(changes)[-1]
        return None if last.before == last.after else last
    return Import(GtidSet(), GtidSet.parse(changes.unlogged), Checkpoint(GtidSet(), 0), 0) if changes.unlogged else None


def unlogged_changes(state: LogState, unlogged: GtidSet, since: Checkpoint) -> Changes:
    """Return the metadata that records `unlogged` as the source's unlogged GTIDs; nothing if the log has it already."""
    metadata = state.metadata
    history = state.metadata.reset_file
    before = state.unlogged
    is_current = before == unlogged
    for last in imports_in(metadata)[-1:]:  # a source switch clears the current set, but not the record
        if last.history == history and state.executed is not None:
            before |= last.after.beyond(state.executed)
    if is_current and before == unlogged:
        return {}
    record = ImportRecord(str(before), str(unlogged), str(since.executed), since.at, history or None)
    return Metadata.unlogged.to(str(unlogged)) | Metadata.imports.to([*metadata.imports, record][-_KEPT:])
