"""Pure functions that decide from one `Observation` which server the leader compares with the source, and how far."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt
from kingbus_node.cluster.proofs import altered_since, find_proof
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Receiver
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.proof import ComparisonAttempt
from kingbus_node.store.metadata import Basis
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text

_FIRST_RETRY: Final = 2.0  # seconds, like the next
_LAST_RETRY: Final = 3600.0


class Need(IntEnum):
    """Why a server is compared. The first is the most urgent."""

    ALTERED_TABLES = auto()
    NO_PROOF = auto()
    DOUBT = auto()
    SCHEDULE = auto()


@dataclass(frozen=True, slots=True)
class DueComparison:
    server: Address
    identity: str
    need: Need
    tables: Sequence[TableName] = ()  # none for everything


def due_comparisons(seen: Observation, now: float) -> list[DueComparison]:
    """Return the comparisons that could begin at the Unix time `now`, the most urgent one first."""
    due = (due_comparison(seen, endpoint, now) for endpoint in seen.polls)
    return sorted(filter(None, due), key=lambda one: (seen.is_reads_only(one.server), one.need))


def due_comparison(seen: Observation, endpoint: Address, now: float) -> DueComparison | None:
    status = seen.status(endpoint)
    if status is None or not (
        seen.origin.has_tables and may_compare(seen, endpoint) and _is_settled(seen, endpoint, status)
    ):
        return None
    metadata = seen.metadata
    identity = status.identity.key
    interval = seen.config.source.failover.compare_every
    proof = find_proof(metadata, endpoint, identity)
    if is_different(seen, status):  # that is known, unless a person has repaired or accepted it
        names = metadata.differences.get(str(endpoint))
        if names and {*names} <= {*seen.config.source.failover.accept_differences}:
            return DueComparison(endpoint, identity, Need.NO_PROOF)
        last = metadata.comparisons.get(str(endpoint))
        return DueComparison(endpoint, identity, Need.SCHEDULE) if last and now >= last.time + interval else None
    if find_doubt(metadata, identity) or status.marks:
        return DueComparison(endpoint, identity, Need.DOUBT)
    if proof is None:
        return DueComparison(endpoint, identity, Need.NO_PROOF)
    if altered := altered_since(metadata, proof):
        is_known = all(one.table for one in altered)
        tables = [TableName(one.database, one.table) for one in altered] if is_known else []
        return DueComparison(endpoint, identity, Need.ALTERED_TABLES, tables)
    if proof.basis is Basis.UPGRADE or now >= proof.time + interval:
        return DueComparison(endpoint, identity, Need.SCHEDULE)
    return None


def is_different(seen: Observation, status: PolledServer) -> bool:
    """Return whether a comparison has found that a server differs from the source."""
    return Mark.DIFFERS in status.marks or find_doubt(seen.metadata, status.identity.key) is Doubt.DIFFERS


def may_compare(seen: Observation, endpoint: Address) -> bool:
    """Return whether a comparison may go on. It takes locks on both servers, so it gives way to any change of them.
    It can take hours, so it outlasts a failed poll.
    """
    metadata = seen.metadata
    if not seen.is_managed or metadata.promotion is not None or metadata.awaits_source or metadata.by_position:
        return False
    status = seen.poll(endpoint).status
    if endpoint == seen.source or status is None or status.is_drained or status.unfinished or status.is_held:
        return False
    if seen.is_standby:
        return True
    source = seen.poll(seen.source).status
    return source is not None and not (source.is_drained or seen.why_not_source() or seen.why_source_doubted())


def _is_settled(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    """Return whether a server follows the log, and nothing is known that a comparison would only confirm."""
    upstream = status.upstream
    if status.dialect.flavor is not seen.state.flavor:
        return False
    if upstream is None or upstream.receiver is not Receiver.CONNECTED or not seen.replicates_here(status):
        return False
    if seen.poll(endpoint).is_behind or seen.errant_gtids(status):
        return False
    return not (seen.why_filtered(endpoint, status) or seen.sign_of_drift(endpoint, status))


def after_failure(last: ComparisonAttempt, error: Text, seconds: float, now: float) -> ComparisonAttempt:
    """Return the record of an attempt that has failed after `seconds`. The pause is at least as long, so that the
    source is read for half of the time at most. `now` is a `time.monotonic`.
    """
    pause = min(_FIRST_RETRY * 2 ** min(last.failures, 16), _LAST_RETRY)
    return ComparisonAttempt(error=error, failures=last.failures + 1, retry_at=now + max(pause, seconds))
