"""The status and settings of the source, as the admin API reports them."""

import time

from kingbus_node.api.problem_parts import ProblemParts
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
    # The reader runs only on the leader. Elsewhere, `current` has the defaults, which all mean that nothing is known.
    current = status if is_leader else SourceStatus(status.state, status.endpoint)
    other_acknowledgers = _other_acknowledgers(status, state)
    return Source(
        endpoint=str(status.endpoint),
        state=_source_state(status, state, is_leader=is_leader),
        error=current.error,
        error_parts=None if current.problem is None else ProblemParts.of(current.problem),
        semi_sync=current.semi_sync,
        lag_seconds=current.lag_seconds,
        file=None if state.file is None else state.file.source_name,
        position=None if state.file is None else state.file.end_pos,
        cause=current.cause.value if current.cause else None,
        version=status.version,
        missing=current.missing,
        waits=_waits_as_wanted(status, state),
        clock_ahead=None if current.clock is None else round(time.time() - current.clock, 3),
        commit_wait_seconds=_seconds_without_acknowledgement(status.commits),
        commits_wait_for=None if status.commits is None else status.commits.stall,
        commit_stall_seconds=_stalled_seconds(status.commits),
        warnings=row_logging_warnings(stored_variables(state.metadata)) + status.group_warnings,
        standby_session=status.has_reserve,
        doubt=current.doubt,
        other_acknowledgers=other_acknowledgers,
        acknowledgers_missing=current.acknowledgers_missing if other_acknowledgers else 0,
        retention=_retention_view(current.retention) if current.retention else None,
        missing_transactions=current.missing_transactions,
    )


def _is_semi_sync_allowed(state: LogState) -> bool:
    return state.metadata.settings.configured.get("semi_sync") is True


def _other_acknowledgers(status: SourceStatus, state: LogState) -> int:
    """Return the number of the source's other semi-sync replicas, if Kingbus leaves the acknowledging to them."""
    if status.semi_sync or not _is_semi_sync_allowed(state):
        return 0
    return state.metadata.other_acknowledgers


def _waits_as_wanted(status: SourceStatus, state: LogState) -> bool:
    """Return False if the source should wait for this cluster's acknowledgements, and is seen not to."""
    if status.semi_sync:
        return status.source_waits
    is_wanted = state.metadata.semi_sync and _is_semi_sync_allowed(state) and not _other_acknowledgers(status, state)
    return not (is_wanted and status.state is SourceState.CONNECTED)


def _seconds_without_acknowledgement(commits: CommitProgress | None) -> float | None:
    """Return how long the source's commits have waited for an acknowledgement, or None if that is unknown."""
    if commits is None:
        return None
    return commits.seconds if commits.waits_for is WaitsFor.ACKNOWLEDGEMENT else 0.0


def _stalled_seconds(commits: CommitProgress | None) -> float | None:
    """Return how long the source's commits have been stalled for any cause, or None if that is unknown."""
    if commits is None:
        return None
    return commits.seconds if commits.stall else 0.0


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
