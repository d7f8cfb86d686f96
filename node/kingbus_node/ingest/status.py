"""The status and settings of the source, as the admin API reports them. `admin.descriptions` describes each field."""

from __future__ import annotations

import time

from kingbus_node.api.source import (
    Source,
    SourceRetention,
    SourceSettings,
    StateName,
    WaitsFor,
)
from kingbus_node.dbserver.facts.binlog_retention import BinlogRetention, Expiry
from kingbus_node.source.commit_progress import CommitProgress
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.source.variables import row_logging_warnings
from kingbus_node.store.metadata import StoredSettings
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.store.state import LogState
from kingbus_node.util.adapters import adapter
from kingbus_node.util.typed_json import encode
from kingbus_node.util.units import format_duration, format_size


def source_view(status: SourceStatus, state: LogState, *, is_leader: bool) -> Source:
    """Return the state of replication and the committed position. A non-leader omits values from its past terms."""
    is_allowed = state.metadata.settings.configured.get("semi_sync") is True
    others = state.metadata.other_acknowledgers if is_allowed and not status.semi_sync else 0
    wanted = state.metadata.semi_sync and is_allowed and not others
    connected = status.state is SourceState.CONNECTED
    commits = status.commits or CommitProgress()
    ack_seconds = commits.seconds if commits.waits_for is WaitsFor.ACKNOWLEDGEMENT else 0.0
    return Source(
        endpoint=str(status.endpoint),
        state=_source_state(status, state, is_leader=is_leader),
        error=status.error if is_leader else None,
        semi_sync=status.semi_sync and is_leader,
        lag_seconds=status.lag_seconds if is_leader else None,
        file=None if state.file is None else state.file.source_name,
        position=None if state.file is None else state.file.end_pos,
        cause=status.cause.value if status.cause and is_leader else None,
        version=status.version,
        missing=status.missing if is_leader else None,
        waits=status.source_waits if status.semi_sync else not (wanted and connected),
        clock_ahead=None if status.clock is None or not is_leader else round(time.time() - status.clock, 3),
        commit_wait_seconds=None if status.commits is None else ack_seconds,
        commits_wait_for=commits.stall,
        commit_stall_seconds=None if status.commits is None else commits.seconds if commits.stall else 0.0,
        warnings=row_logging_warnings(stored_variables(state.metadata)) + status.group_warnings,
        standby_session=status.has_standby,
        doubt=status.doubt if is_leader else None,
        other_acknowledgers=others,
        acknowledgers_missing=status.acknowledgers_missing if others and is_leader else 0,
        retention=_retention_view(status.retention) if status.retention and is_leader else None,
        missing_transactions=status.missing_transactions if is_leader else None,
    )


def _retention_view(retention: BinlogRetention) -> SourceRetention:
    if retention.expiry is Expiry.UNKNOWN:
        away = "unknown"
    elif retention.seconds == 0:
        away = "not at all"
    else:
        limits = [] if retention.seconds is None else [format_duration(retention.seconds)]
        if retention.max_bytes is not None:
            limits.append(f"until the source has written {format_size(retention.max_bytes)}")
        away = ", or ".join(limits) or "indefinitely"
    return SourceRetention(
        expiry=retention.expiry.value,
        seconds=retention.seconds,
        max_bytes=retention.max_bytes,
        too_short=retention.is_too_short,
        kept=retention.describe(),
        text=f"{away}: the source keeps its binlogs {retention.describe()}",
        remedy=retention.remedy,
    )


def _source_state(status: SourceStatus, state: LogState, *, is_leader: bool) -> StateName:
    """Return "stopped" only if an administrator stopped replication. Between readers or leaders it is "connecting"."""
    name: StateName = status.state.value
    if is_leader and name != "stopped":
        return name
    return "stopped" if state.metadata.settings.stopped else "connecting"


def settings_view(stored: StoredSettings) -> SourceSettings:
    return adapter(SourceSettings).validate_python(encode(stored))
