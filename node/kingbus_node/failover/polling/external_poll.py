"""The last poll of a standby's source, as a part of the `Observation`."""

from dataclasses import dataclass, field

from kingbus_node.dbserver.external_source import External
from kingbus_node.failover.polling.applied_lag import AppliedLag


@dataclass(frozen=True, slots=True)
class ExternalPoll:
    """The result of the last poll. Until the first one has ended, it has neither `found` nor `error`."""

    found: External | None = None
    error: str = ""
    quiet_since: float = 0.0  # when a poll first showed the GTIDs of `found`, as `time.monotonic`
    log_lag: AppliedLag = field(default_factory=AppliedLag)  # how far the log is behind it
