"""The changes to the cluster metadata that a dump proposes together with its first events."""

import logging

from kingbus_node.binlog.executed import ExecutedSet, executed_set
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.metadata import source_identity, source_metadata
from kingbus_node.source.resume import DumpPlan
from kingbus_node.source.settings import Switch
from kingbus_node.store.metadata import Changes, ForgottenDomain, Metadata
from kingbus_node.store.state import (
    KEY_FLAVOR,
    KEY_PURGED,
    LogState,
    accepted_purged,
)

logger = logging.getLogger(__name__)


def metadata_changes(state: LogState, info: SourceInfo, plan: DumpPlan, switch: Switch | None) -> Changes:
    """Return the changes to the cluster metadata that describe this source."""
    metadata = state.metadata
    changes: Changes = {KEY_FLAVOR: info.flavor.value} if state.flavor is None else {}
    if switch is not None:
        changes |= switch.changes | Metadata.settings.to(switch.settings)
    if info.semi_sync and not info.semi_sync_dormant and not metadata.semi_sync:
        changes |= Metadata.semi_sync.to(True)
    reset_log = switch is not None and switch.reset_log
    changes |= metadata.difference(Metadata.gtid_mode.to(info.gtid_mode))
    switched = switch is not None and plan.position is None  # by position, only the server's address has changed
    source = source_metadata(info, state, switched=switched, reset_log=reset_log)
    if metadata.source != source:
        changes |= Metadata.source.to(source)
        if metadata.unlogged and source_identity(state) != info.identity:
            changes |= Metadata.unlogged.to("")  # they belonged to the previous source
        elif (left := _still_forgotten(metadata, info)) != metadata.forgotten_domains:
            changes |= Metadata.forgotten_domains.to(left)
    if switch is not None and (switch.reset_log or metadata.discarded is not None):
        changes |= Metadata.discarded.to(_discarded_gtids(state, info, switch))
    if reset_log:
        logger.warning("resetting the log, as an administrator has requested: all its transactions are discarded")
        changes |= (
            Metadata.reset_file.to(state.file_id + 1) | Metadata.accepted_purged.to({}) | Metadata.unlogged.to("")
        )
        changes |= metadata.difference(Metadata.gtids_after_anonymous.to(None) | Metadata.rows_only.to(None))
    if plan.base is not None and not plan.base_in_file:
        changes[KEY_PURGED] = plan.base.to_json()
        if plan.last_file is not None:
            logger.warning("marking %s as executed and purged, as requested with --accept-purged", plan.base)
            changes |= Metadata.accepted_purged.to(_with_gap(state, plan.base))
    return changes


def _still_forgotten(metadata: Metadata, info: SourceInfo) -> dict[str, ForgottenDomain]:
    """Return the forgotten MariaDB domains that still apply after a source switch. The new source may have a domain
    that a forced switch abandoned. Replicas of the old source lack that domain, and must now receive it.
    """
    if not metadata.forgotten_domains:
        return {}
    has = MariadbState.expect(info.gtids.executed).position()
    return {key: item for key, item in metadata.forgotten_domains.items() if not (item.abandoned and int(key) in has)}


def _discarded_gtids(state: LogState, info: SourceInfo, switch: Switch) -> str | None:
    """Return the GTIDs that log resets discarded and the source lacks. None for MariaDB, which needs no such record."""
    if not isinstance(state.executed, GtidSet):
        return None
    before = GtidSet.parse(state.metadata.discarded or "")
    return str((before | state.executed if switch.reset_log else before).beyond(info.gtids.executed))


def _with_gap(state: LogState, base: ExecutedSet) -> dict[str, str]:
    """Return the GTID gaps accepted with --accept-purged, by file id, with `base` as the gap before the next file."""
    gaps = accepted_purged(base.flavor, state.metadata)
    gap = gaps.setdefault(state.file_id + 1, executed_set(base.flavor))  # a switch may end before its first file
    gap.apply_delta(base.encode())
    return {str(file): gtids.to_json() for file, gtids in gaps.items()}
