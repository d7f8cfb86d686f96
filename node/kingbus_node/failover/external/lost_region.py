"""Pure functions for a cluster that hands over to one that has already taken over without it, as after a lost region.

Its log may then have errant transactions: ones that the other cluster lacks. They must never reach that cluster, and
must not stay in the log, whose readers would miss the gap. So with the user's consent, the log is reset:

1. It begins again at the last transactions that both clusters have. From the same entry on, the servers' errant
   transactions are exactly the discarded ones, and readers that have any of those are refused.
2. A rewound server uses the discarded GTIDs again once it is the source, which hides them on all others. So the reset
   lists every server in `Metadata.unrewound`. A server leaves that list when it is seen without them before the next
   takeover, or when a comparison finds it equal. Until then it takes no reads, and is not promoted.
"""

from collections.abc import Collection

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.comparison.rewinding import LogHistory
from kingbus_node.dbserver.external_source import External, ExternalCluster
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.polling.monitor import unapplied_gtids
from kingbus_node.store.cluster_role import Role, has_own_source_in_log
from kingbus_node.store.metadata import Changes, Metadata, Unrewound
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


def has_taken_over(seen: Observation, found: External | None) -> bool:
    """Return whether `found` is a cluster with a source of its own, which reads nothing more from this one."""
    if not isinstance(found, ExternalCluster) or found.gtids.executed.flavor is not seen.state.flavor:
        return False
    return found.role.role is Role.PRIMARY and seen.metadata.cluster_uuid not in found.chain


def errant_in_log(seen: Observation, found: External | None) -> str:
    """Return the transactions of this cluster's own sources that the other one has taken over without, or ''."""
    executed = seen.state.executed
    if found is None or not executed or not has_taken_over(seen, found):
        return ""
    if seen.is_standby and not has_own_source_in_log(seen.metadata):  # it may be ahead of the poll
        return ""
    if not compare(found.gtids, seen.state).shares_history():
        return ""
    return compare(executed, _common_gtids(seen, executed, found)).describe_errant()


def restart_gtids(seen: Observation, found: External) -> ExecutedSet:
    """Return the GTIDs after which the log begins again."""
    assert seen.state.executed is not None
    return _common_gtids(seen, seen.state.executed, found)


def _common_gtids(seen: Observation, executed: ExecutedSet, found: External) -> ExecutedSet:
    # The other cluster need not know every MariaDB that has been a source before the last common transaction.
    common = compare(executed, found.gtids.executed).without_errant().executed
    return LogHistory.of(seen.state).with_copy(common).executed


def discard_advice() -> Message:
    return Message("To give them up, run ", suggest("source hand-over", "--accept-loss"))


def still_applying(seen: Observation) -> list[Address]:
    """Return the replicas that have yet to apply a part of the log, which a reset would take from them."""
    executed = seen.state.executed
    return [
        endpoint
        for endpoint, poll in seen.polls.items()
        if executed and (status := poll.current) and seen.replicates_here(status) and unapplied_gtids(status, executed)
    ]


def with_unrewound(seen: Observation) -> Changes:
    """Return the change that goes with the reset."""
    last = seen.metadata.last_promotion
    servers = [*dict.fromkeys([*seen.metadata.unrewound.servers, *map(str, seen.config.source.servers)])]
    hidden = [*seen.metadata.unrewound.servers]  # an earlier reset's GTIDs may have been used again since
    return Metadata.unrewound.to(Unrewound(0 if last is None else last.number, servers, hidden))


def rewound_servers(seen: Observation) -> list[str]:
    """Return the servers of `Metadata.unrewound` whose GTIDs prove that they have no discarded transaction."""
    unrewound = seen.metadata.unrewound
    last = seen.metadata.last_promotion
    if not seen.is_standby or last is None or last.number != unrewound.hand_over:
        return []
    return [
        name
        for name in unrewound.servers
        if name not in unrewound.hidden
        and (status := seen.status(Address.parse(name))) is not None
        and seen.replicates_here(status)
        and not (status.unfinished or seen.errant_gtids(status))
    ]


def without_unrewound(old: Metadata, names: Collection[str]) -> Changes:
    number, servers, hidden = old.unrewound
    left = [name for name in servers if name not in names]
    kept = Unrewound(number, left, [name for name in hidden if name in left])
    return Metadata.unrewound.to(kept if left else Unrewound(0, (), ()))
