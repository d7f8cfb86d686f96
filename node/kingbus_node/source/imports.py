"""The record of changes to a MySQL source's unlogged GTIDs, as when a dump is imported. Each ends a restorable range.

A change is noticed only by a poll, so it happened between the last poll that saw none and the entry that records it.
Nodes need only the current set (`KEY_UNLOGGED`), which is all that earlier releases read and write.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.source.metadata import unlogged_gtids
from kingbus_node.store.entry import Json
from kingbus_node.store.state import KEY_IMPORTS, KEY_RESET, KEY_UNLOGGED, LogState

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
    history: Json  # the value of `KEY_RESET`: GTIDs are comparable only between two resets of the log

    def __str__(self) -> str:
        if gained := self.after - self.before:
            return f"the source gained {gained} without a binlog, as when a dump is imported"
        return f"the new source lacks {self.before - self.after}, which the previous one had gained without a binlog"


def imports_in(metadata: Mapping[str, Json]) -> list[Import]:
    """Return the latest changes, oldest first."""
    stored = metadata.get(KEY_IMPORTS)
    found = []
    for item in stored if isinstance(stored, list) else ():
        assert isinstance(item, dict)
        before, after, executed = (GtidSet.parse(str(item[key])) for key in ("before", "after", "executed"))
        found.append(Import(before, after, Checkpoint(executed, int(str(item["at"]))), item["history"]))
    return found


def import_recorded_by(changes: Mapping[str, Json]) -> Import | None:
    """Return the change that a STATE entry records, if any. That of an earlier release has a checkpoint at time 0."""
    if KEY_IMPORTS in changes:
        last = imports_in(changes)[-1]
        return None if last.before == last.after else last
    unlogged = changes.get(KEY_UNLOGGED)
    if not isinstance(unlogged, str):
        return None
    return Import(GtidSet(), GtidSet.parse(unlogged), Checkpoint(GtidSet(), 0), None)


def unlogged_changes(state: LogState, unlogged: GtidSet, since: Checkpoint) -> dict[str, Json]:
    """Return the metadata that records `unlogged` as the source's unlogged GTIDs; nothing if the log has it already."""
    metadata, history = state.metadata, state.metadata.get(KEY_RESET)
    before = unlogged_gtids(state)
    is_current = before == unlogged
    for last in imports_in(metadata)[-1:]:  # a source switch clears the current set, but not the record
        if last.history == history and isinstance(state.executed, GtidSet):
            before |= last.after - state.executed
    if is_current and before == unlogged:
        return {}
    stored = metadata.get(KEY_IMPORTS)
    sets = {"before": str(before), "after": str(unlogged), "executed": str(since.executed)}
    records: list[Json] = [*(stored if isinstance(stored, list) else ()), {**sets, "at": since.at, "history": history}]
    return {KEY_UNLOGGED: str(unlogged) or None, KEY_IMPORTS: records[-_KEPT:]}
