"""The changes to the cluster metadata that a dump proposes together with its first events."""

from __future__ import annotations

import logging

from kingbus_node.binlog.executed import ExecutedSet, executed_set
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.source.checks import (
    SourceInfo,
)
from kingbus_node.source.metadata import KEY_SEMI_SYNC, source_identity, source_metadata, unlogged_after_switch
from kingbus_node.source.resume import Plan
from kingbus_node.source.settings import Switch
from kingbus_node.store.entry import Json
from kingbus_node.store.state import (
    KEY_ACCEPTED_PURGED,
    KEY_DISCARDED,
    KEY_FLAVOR,
    KEY_PURGED,
    KEY_RESET,
    KEY_SETTINGS,
    KEY_SOURCE,
    KEY_UNLOGGED,
    LogState,
    accepted_purged,
)

logger = logging.getLogger(__name__)


def metadata_changes(state: LogState, info: SourceInfo, plan: Plan, switch: Switch | None) -> dict[str, Json]:
    """Return the changes to the cluster metadata that describe this source."""
    changes: dict[str, Json] = {}
    if state.flavor is None:
        changes[KEY_FLAVOR] = info.flavor.value
    if switch is not None:
        changes[KEY_SETTINGS] = dict(switch.settings)
    if info.semi_sync and not info.semi_sync_dormant and state.metadata.get(KEY_SEMI_SYNC) is not True:
        changes[KEY_SEMI_SYNC] = True
    reset_log = switch is not None and switch.reset_log
    stored = source_metadata(info, state, switched=switch is not None, reset_log=reset_log)
    if state.metadata.get(KEY_SOURCE) != stored:
        changes[KEY_SOURCE] = dict(stored)
        unlogged = state.metadata.get(KEY_UNLOGGED)
        if isinstance(unlogged, str) and source_identity(state) != info.identity:
            changes[KEY_UNLOGGED] = None  # they belonged to the previous source
        elif isinstance(unlogged, dict) and (left := unlogged_after_switch(unlogged, info)) != unlogged:
            changes[KEY_UNLOGGED] = dict(left) or None
    if switch is not None and (switch.reset_log or KEY_DISCARDED in state.metadata):
        changes[KEY_DISCARDED] = _discarded_gtids(state, info, switch)
    if reset_log:
        logger.warning("resetting the log, as requested with --reset-log: all its transactions are discarded")
        changes |= {KEY_RESET: state.file_id + 1, KEY_ACCEPTED_PURGED: None, KEY_UNLOGGED: None}
    if plan.base is not None and not plan.base_in_file:
        changes[KEY_PURGED] = plan.base.to_json()
        if plan.last_file is not None:
            logger.warning("marking %s as executed and purged, as requested with --accept-purged", plan.base)
            changes[KEY_ACCEPTED_PURGED] = _with_gap(state, plan.base)
    return changes


def _discarded_gtids(state: LogState, info: SourceInfo, switch: Switch) -> str | None:
    """Return the GTIDs that log resets discarded and the source lacks. None for MariaDB, which needs no such record."""
    if not isinstance(state.executed, GtidSet) or not isinstance(info.executed, GtidSet):
        return None
    before = GtidSet.parse(str(state.metadata.get(KEY_DISCARDED) or ""))
    return str((before | state.executed if switch.reset_log else before) - info.executed)


def _with_gap(state: LogState, base: ExecutedSet) -> dict[str, Json]:
    """Return the GTID gaps accepted with --accept-purged, by file id, with `base` as the gap before the next file."""
    gaps = accepted_purged(base.flavor, state.metadata)
    gap = gaps.setdefault(state.file_id + 1, executed_set(base.flavor))  # a switch may end before its first file
    gap.apply_delta(base.encode())
    return {str(file): gtids.to_json() for file, gtids in gaps.items()}
