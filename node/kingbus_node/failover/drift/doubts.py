"""Keeps the log's evidence on the rows of each managed server: its proof, and any sign that it lacks rows.

A poll shows a replication filter only while it is set, but the rows that it has skipped stay missing. So the leader
records each sign (`Observation.sign_of_drift`), and only a comparison or a rebuild removes that record. The one
exception is a transaction that has failed, and that this leader then sees applied (`failed_transactions`).

Whether a restart can have lost rows depends on the settings before it. So the log holds the start time of each server
that runs with such settings, and any leader that finds another start time knows of the risk.
"""

import logging
import math
from collections.abc import Sequence
from functools import partial
from typing import Final

from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt, replica_id, with_doubt, without_doubt
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.proofs import find_proof, read_proofs
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.drift.failed_transactions import FailureWatch
from kingbus_node.failover.drift.missing_databases import MissingDatabases
from kingbus_node.failover.external.lost_region import rewound_servers, without_unrewound
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.parallel_hazards import open_statements
from kingbus_node.failover.proof import ComparisonAttempt
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.store.metadata import Basis, Changes, LastComparison, Metadata, Proof
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

_IMPORT_TIMEOUT: Final = 2.0  # seconds


class DoubtRecorder:
    """One thread calls `reset`, and then `record_signs` in a loop. Any thread may call `record_comparison`."""

    def __init__(self, topology: Topology, ingest: IngestManager) -> None:
        self._topology = topology
        self._ingest = ingest
        self._missing_databases = MissingDatabases()
        self._signs_at: dict[str, float] = {}  # the `LastPoll.at` of the last recorded sign, by identity
        self._failures = FailureWatch(topology)
        self._altered = 0, math.inf  # the `AlteredTables.count`, and when this leader first saw it

    def reset(self) -> None:
        self._failures.reset()

    def record_signs(self, leader_term: LeaderTerm) -> None:
        seen = self._topology.observe()
        self._failures.follow(leader_term, seen)
        if (count := seen.metadata.altered_tables.count) != self._altered[0]:
            self._altered = count, runtime.monotonic()
        # Each poll counts once, so that one from before a rebuild or a comparison does not renew the doubt.
        signs = {
            endpoint: (poll.status.identity.key, doubt)
            for endpoint, poll in seen.polls.items()
            if poll.status is not None
            and poll.at != self._signs_at.get(poll.status.identity.key)
            and (doubt := seen.sign_of_drift(endpoint, poll.status))
        }

        replicas = {endpoint: poll.current for endpoint, poll in seen.polls.items() if endpoint != seen.source}

        def change(old: Metadata) -> Changes:
            changes = Metadata.lossy_boots.to(lossy_boots(seen, old))
            changes |= _lasting_signs(seen)
            changes |= Metadata.open_statements.to(open_statements(seen.metadata, replicas))
            changes |= Metadata.proofs.to(valid_proofs(seen, old, int(runtime.time())))
            changes |= without_doubt(old, old.source.identity)
            if rewound := rewound_servers(seen):
                changes |= without_unrewound(old, rewound)
            for identity, doubt in signs.values():
                changes |= with_doubt(old | changes, identity, doubt)
            return changes

        metadata = self._topology.metadata
        if metadata.difference(change(metadata)):
            self._topology.record(leader_term, change)
        for endpoint, (identity, doubt) in signs.items():
            self._signs_at[identity] = seen.poll(endpoint).at
            if find_doubt(seen.metadata, identity) is not find_doubt(self._topology.metadata, identity):
                logger.warning("%s %s", endpoint, doubt.describe(endpoint, seen.source))
        if any(doubt is Doubt.IMPORT for _, doubt in signs.values()):
            self._record_import(seen)
        self._record_missing_databases(leader_term, seen)

    def _record_missing_databases(self, leader_term: LeaderTerm, seen: Observation) -> None:
        for endpoint, names in self._missing_databases.find(seen).items():
            identity = str(seen.poll(endpoint).identity_key)
            self._topology.record(leader_term, partial(with_doubt, identity=identity, doubt=Doubt.DIFFERS))
            logger.warning("%s has the source's GTIDs, but lacks these databases: %s", endpoint, list_some(names))

    def _record_import(self, seen: Observation) -> None:
        """Get an import into the log now. Until it is there, the rebuild that status advises refuses the source."""
        if seen.unlogged_gtids() - seen.state.unlogged and not (seen.poll(seen.source).is_overdue or seen.is_stalled):
            self._ingest.ask_source("untold", _IMPORT_TIMEOUT)

    def record_comparison(
        self,
        leader_term: LeaderTerm,
        identity: str,
        seconds: float,
        *,
        equal: bool,
        clears_mark: bool,
        uncopied_accounts: Sequence[str] | None = None,
        altered: int | None = None,
        differences: Sequence[str] = (),
    ) -> None:
        """Record a comparison with the source, which began `seconds` ago. Raises CommandRejected.

        `altered`: the `AlteredTables.count` at that time, if the caller knows it. `differences`: likewise, the names
        of some objects that differ.
        """
        started = runtime.monotonic() - seconds
        count, counted_at = self._altered
        covered = altered if altered is not None else count if counted_at < started else 0
        seen = self._topology.observe_for_promotion() if self._topology.is_managed else self._topology.observe()
        endpoint = next((at for at, poll in seen.polls.items() if poll.identity_key == identity), None)
        is_candidate = endpoint not in (None, seen.source) and seen.is_managed
        if not is_candidate and not find_doubt(seen.metadata, identity):  # a retired server keeps its doubt
            raise CommandRejected(f"the leader knows no candidate with the identity {identity}", Rejection.NOT_FOUND)
        if text := seen.why_source_doubted():
            raise CommandRejected(f"the comparison says nothing about the candidate: {text}")
        if equal and clears_mark and self._signs_at.get(identity, -math.inf) > started:
            raise CommandRejected(
                "it could still skip rows during the comparison, for example because of a replication filter",
                advice=Message("Remove the cause that ", suggest("source primary"), " names, and compare it again"),
            )

        def change(old: Metadata) -> Changes:
            now = int(runtime.time())
            changes: Changes = {}
            if is_candidate:
                changes |= Metadata.comparisons.to({**old.comparisons, str(endpoint): LastComparison(identity, now)})
                named = {**old.differences, str(endpoint): differences}
                changes |= Metadata.differences.to({server: names for server, names in named.items() if names})
            if is_candidate and equal:
                changes |= _with_proof(seen, old, str(endpoint), Proof(identity, Basis.COMPARISON, now, covered))
            if uncopied_accounts is not None and old.settings.standby:
                changes |= Metadata.uncopied_accounts.to(uncopied_accounts)
            if not equal:
                return changes | with_doubt(old, identity, Doubt.DIFFERS)
            if str(endpoint) in old.unrewound.servers:
                changes |= without_unrewound(old, [str(endpoint)])
            return changes | without_doubt(old, identity) if clears_mark else changes

        self._topology.record(leader_term, change)
        if endpoint is not None and not seen.attempt(endpoint).is_running:  # the leader's own failures are outdated
            self._topology.note_comparison(endpoint, ComparisonAttempt())

    def record_equal_tables(self, leader_term: LeaderTerm, endpoint: Address, identity: str, altered: int) -> None:
        """Record that a server's tables are equal, which were altered up to the `AlteredTables.count` `altered`."""

        def change(old: Metadata) -> Changes:
            if (proof := find_proof(old, endpoint, identity)) is None:
                return {}
            return Metadata.proofs.to({**read_proofs(old), str(endpoint): proof._replace(altered=altered)})

        self._topology.record(leader_term, change)


def valid_proofs(seen: Observation, old: Metadata, now: int) -> dict[str, Proof]:
    """Return the new value of `Metadata.proofs`: those that still hold, and the source's."""
    if old.awaits_source:  # they are from the archive, and about servers that may be gone
        return {}
    in_doubt = {replica for replica, cause in old.filtered_replicas if cause != Doubt.FAILED_TRANSACTION}
    proofs = {}
    for server, stored in read_proofs(old).items():
        endpoint = Address.parse(server)
        status = seen.poll(endpoint).current
        proof = stored._replace(identity=stored.identity or seen.poll(endpoint).identity_key or "")
        is_empty = status is not None and endpoint != seen.source and _is_empty(status, seen)
        if replica_id(proof.identity) not in in_doubt and not is_empty:
            proofs[server] = proof
    source = old.source.key
    if old.settings.standby or seen.poll(seen.source).identity_key != source:  # a switch changes them in turn
        return proofs
    own = proofs.get(str(seen.source))
    if own is None or own.identity != source or find_doubt(old, source):
        # Nothing ties this source to the server with which the others were compared.
        own = Proof(source, Basis.SOURCE, now)
        proofs = {}
    return proofs | {str(seen.source): own._replace(altered=old.altered_tables.count)}


def _is_empty(status: PolledServer, seen: Observation) -> bool:
    """Return whether a server has lost its data. A MariaDB keeps its identity then."""
    has_gtids = status.gtids.executed or status.gtids.applied
    return bool(seen.state.executed) and not (has_gtids or status.upstream or status.unfinished)


def _with_proof(seen: Observation, old: Metadata, server: str, proof: Proof) -> Changes:
    """Return the change for a server that equals the source. That proves the source for the time after its own."""
    proofs = valid_proofs(seen, old, proof.time)
    if (earlier := proofs.get(server)) is not None and earlier.identity == proof.identity:
        proof = proof._replace(altered=max(proof.altered, earlier.altered))
    if not old.settings.standby and (own := proofs.get(str(seen.source))) is not None:
        proofs[str(seen.source)] = own._replace(basis=Basis.SOURCE, time=proof.time)
    return Metadata.proofs.to(proofs | {server: proof})


def after_rejoin(old: Metadata, endpoint: Address, identity: str, *, is_rebuilt: bool) -> Changes:
    """Return the change for a server that has rejoined. If it has run with the source's server_id, it was recorded by
    its address. Now that it has an identity of its own, that record becomes a doubt like the others.
    """
    if str(endpoint) not in old.skipped:
        return {}
    changes = Metadata.skipped.to([at for at in old.skipped if at != str(endpoint)])
    return changes if is_rebuilt else changes | with_doubt(old, identity, Doubt.SAME_SERVER_ID)


def lossy_boots(seen: Observation, old: Metadata) -> dict[str, int]:
    """Return the new value of `Metadata.lossy_boots`. The restart after a drain is no crash."""
    boots = dict(old.lossy_boots)
    for endpoint, poll in seen.polls.items():
        is_source = endpoint == seen.source or poll.identity_key == old.source.key  # a switch changes them in turn
        # The source cannot have a doubt. It keeps its earlier start time, which becomes one when it is replaced.
        if (status := poll.status) is None or (is_source and seen.has_lossy_restart(endpoint, status)):
            continue
        boots.pop(str(endpoint), None)
        # A source that loses the end of its binlog lacks GTIDs of the log, which every poll shows.
        is_at_risk = status.has_lossy_flush or not (status.syncs_binlog or is_source)
        may_skip_cascades = status.may_skip_cascades and status.parallel.has_workers  # also after a drain
        if ((is_at_risk and not status.is_drained) or may_skip_cascades) and not status.unfinished:
            boots[str(endpoint)] = status.boot
    return boots


def without_lossy_boot(old: Metadata, server: Address) -> Changes:
    return Metadata.lossy_boots.to({name: boot for name, boot in old.lossy_boots.items() if name != str(server)})


def _lasting_signs(seen: Observation) -> Changes:
    """Return the change that remembers the signs that later polls still show, so that they renew no settled doubt."""
    repeated = dict(seen.metadata.repeated_gtids)
    skips = dict(seen.metadata.quick_skips)
    for endpoint, poll in seen.polls.items():
        if poll.status is None:
            continue
        if poll.status.repeated_gtid:
            repeated[str(endpoint)] = poll.status.repeated_gtid
        if poll.status.quick_skip:
            skips[str(endpoint)] = poll.status.quick_skip
    return Metadata.repeated_gtids.to(repeated) | Metadata.quick_skips.to(skips)
