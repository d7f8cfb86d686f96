"""Enforces retention: the leader applies the policy and proposes the purge entry that all nodes follow.

Because the decision is a log entry, every node drops the same binlog files at the same index, and GTID_PURGED is the
same everywhere. A follower with a full disk may never receive that entry, so it also deletes without one what the
leader has purged.

No single clock decides age, because a machine that has just booted or resumed can be wrong by days. A file expires only
if it is also old by the source's clock. That clock is queried at the time, since an earlier reading could itself have
been wrong. If the source does not respond, age is the time for which this leader has seen a segment unchanged.

Expired binlogs are kept until they are archived, even if the disks fill up: only an administrator may leave a gap.
Without an archive, they are kept for disconnected readers, as long as there is space.
"""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final, Protocol

from kingbus_node.api.replicas import ReaderAtRisk
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.config.schema import StorageSettings
from kingbus_node.raft.errors import ChangeRefusedError, ConsensusError
from kingbus_node.retention import disconnected_replicas
from kingbus_node.retention.disks import LOW_SPACE_FACTOR, ClusterDisks
from kingbus_node.retention.known_replicas import KnownReplicas
from kingbus_node.retention.planner import PurgeBlocked, PurgePlan, PurgePlanner
from kingbus_node.retention.policy import NOTHING, Decision, RetentionPolicy, SegmentUse, decide
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.space import DiskSpace
from kingbus_node.util import audit
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

INTERVAL: Final = 1.0
_TIMEOUT: Final = 30.0
_CLOCK_TIMEOUT: Final = 3.0
CLOCK_INTERVAL: Final = 60.0
"""Seconds between queries of the source's clock when nothing is due for purging. They keep the clock metric current,
and must be more frequent than the waiting period of the alert KingbusClockWrong.
"""


NO_ARCHIVE: Final = -1

SourceClock = Callable[[float], float | None]
"""Queries the source's time in Unix seconds. Returns None if it does not respond within that many seconds."""


class Archive(Protocol):
    """The archive, which need not be configured."""

    def archived_index(self) -> int | None:
        """Return the index up to which the archive is complete; None if unknown; or `NO_ARCHIVE`."""

    def is_archived(self, index: int, /) -> bool:
        """Ask the object store whether it still has an entry. May raise RetryLaterError."""


def policy_of(settings: StorageSettings) -> RetentionPolicy:
    keep = settings.retention
    return RetentionPolicy(
        keep.max_age, keep.max_bytes, keep.keep_for_replicas, settings.min_free_bytes, keep.keep_for_replicas_for
    )


class PurgeUnfinishedError(ConsensusError):
    """A purge is waiting for the archive, or was not committed in time and may still take effect."""


class RetentionController(Background):
    """A thread that purges expired binlogs; also runs purge commands. Thread-safe. Stop it before Raft is closed."""

    def __init__(
        self,
        log: Log,
        cluster: Cluster,
        policy: RetentionPolicy,
        *,
        clock: SourceClock,
        readers: KnownReplicas,
        disks: ClusterDisks,
        archive: Archive,
        interval: float = INTERVAL,  # seconds between checks
    ) -> None:
        self._log = log
        self._cluster = cluster
        self.policy = policy  # a reload replaces it
        self._source_clock = clock
        self._readers = readers
        self._disks = disks
        self._archive = archive
        self.at_risk: list[ReaderAtRisk] = []
        """On the leader: the disconnected readers whose binlogs will be purged soon."""
        self._interval = interval
        self._space = DiskSpace(log.directory, policy.min_free_bytes)
        self._planner = PurgePlanner(log)
        self._seen: dict[tuple[int, int], float] = {}  # when each (first index, size) of a segment was first seen
        self._lock = threading.Lock()
        super().__init__("retention")

    def run_once(self) -> Decision:
        """Run one retention check, and purge if this node is the leader. Raises ConsensusError, StoreError, OSError."""
        if not self._cluster.is_leader:
            self.at_risk = []
            self._log.drop_segments_before(self._disks.leader_start())
            return NOTHING
        leader_term = self._cluster.leader_term()
        with self._lock:
            policy = self.policy
            now = time.time()
            segments = self._planner.segments(now)
            free_bytes = self._space.free_bytes()
            self._track_segments(segments)
            archived = self._archive.archived_index()
            self.at_risk = (
                disconnected_replicas.readers_at_risk(self._readers.resumable_readers(), segments, policy)
                if archived == NO_ARCHIVE
                else []
            )
            if archived == NO_ARCHIVE:  # local knowledge first: no RPCs while a reader holds the purge back
                decision = self._decide(segments, free_bytes, ())
            else:
                decision = decide(segments, policy, free_bytes, ())
            if decision.cut is None:
                return decision
            if policy.max_age is not None:
                source_now = self._source_clock(_CLOCK_TIMEOUT)
                segments = (
                    self._observed_ages(segments)
                    if source_now is None
                    else self._planner.segments(min(now, source_now))
                )
            if archived != NO_ARCHIVE:
                return self._evict_archived(segments, free_bytes, archived)
            decision = self._decide(segments, free_bytes, ())
            if decision.cut is not None:  # ask the other nodes only when there is something to purge
                positions = list(self._readers.required_indexes())
                self._readers.fetch_disconnected()
                decision = self._decide(segments, free_bytes, positions)
            if decision.cut is None:
                return decision
            if decision.forced is not None:
                logger.warning(
                    "the disk is low on space: purging what a connected replica still needs, from entry %d on",
                    decision.forced,
                )
            self._commit_purge(leader_term, self._planner.plan_at(decision.cut), decision.reason)
        return decision

    def _decide(self, segments: Sequence[SegmentUse], free_bytes: int, connected: Sequence[int]) -> Decision:
        """Decide what to purge without an archive, sparing the `connected` positions and disconnected readers."""
        absent = disconnected_replicas.required_indexes(self._readers.resumable_readers(), segments, self.policy)
        if absent and decide(segments, self.policy, free_bytes, absent).held is not None:
            absent = [max(*absent, self._cut_for_space(segments, free_bytes))]
        return decide(segments, self.policy, free_bytes, [*connected, *absent])

    def _cut_for_space(self, segments: Sequence[SegmentUse], free_bytes: int) -> int:
        """Return the entry before which everything must be purged to free enough disk space; 0 if there is enough."""
        return (
            decide(segments, RetentionPolicy(max_bytes=self._max_log_size(segments, free_bytes)), free_bytes, ()).cut
            or 0
        )

    def _max_log_size(self, segments: Sequence[SegmentUse], free_bytes: int) -> int:
        """Return how many bytes of log fit both on this disk and on a majority of the disks."""
        own = sum(seg.bytes for seg in segments) + free_bytes
        others = self._disks.capacity()
        own -= int(LOW_SPACE_FACTOR * self.policy.min_free_bytes)
        return own if others is None else min(own, others)

    def _evict_archived(self, segments: Sequence[SegmentUse], free_bytes: int, archived: int | None) -> Decision:
        """Delete the local copy of the expired segments that are archived."""
        decision = decide(segments, self.policy, free_bytes, ())
        if decision.cut is not None and archived is not None:
            self._log.drop_segments_before(min(decision.cut, archived))  # keeps the last archived entry, for comparison
        return decision

    def purge_lost(self, name: str) -> None:
        """Purge the files before `name`, which the archive has lost, even if readers need them. Raises like `purge`."""
        leader_term = self._catch_up()
        plan = PurgePlanner(self._log).plan_to_file(name)
        with self._lock:
            if isinstance(plan, PurgePlan) and plan.oldest.id > self._log.state.oldest_file:
                self._commit_purge(leader_term, plan, "they are no longer in the archive")

    def _track_segments(self, segments: Sequence[SegmentUse]) -> None:
        now = time.monotonic()
        self._seen = {
            (seg.first_index, seg.bytes): self._seen.get((seg.first_index, seg.bytes), now) for seg in segments
        }

    def _observed_ages(self, segments: Sequence[SegmentUse]) -> list[SegmentUse]:
        """Return the segments with each age capped at how long this leader has seen it unchanged, by monotonic time."""
        now = time.monotonic()
        return [replace(seg, age=min(seg.age, now - self._seen[seg.first_index, seg.bytes])) for seg in segments]

    def purge(self, to: str | None, before: float | None, *, dry_run: bool = False) -> PurgeOutcome | None:
        """Purge the files before `to`, or those that ended before Unix time `before`, unless a connected replica needs
        them. Return None if nothing matches. Raises UnknownFileNameError, StoreError or ConsensusError.
        """
        leader_term = self._catch_up()
        with self._lock:
            positions = self._readers.required_indexes()
            found = (
                self._planner.plan_to_file(to, positions)
                if to is not None
                else self._planner.plan_before(before or 0.0, positions)
            )
            return self._run_requested(leader_term, found, dry_run=dry_run)

    def free_disk(self, to: str | None, before: float | None, *, dry_run: bool = False) -> int:
        """Delete this disk's copy of the files that `purge` selects, and return the bytes freed. Followers then do the
        same. Replicas hold nothing back, since the archive serves them. Raises ChangeRefusedError, or like `purge`.
        """
        self._catch_up()
        with self._lock:
            plan = self._planner.plan_to_file(to) if to is not None else self._planner.plan_before(before or 0.0)
            first = self._log.retained_index
            archived = self._archive.archived_index() or 0
            if not isinstance(plan, PurgePlan) or plan.oldest.start_index <= first:
                return 0
            if plan.oldest.start_index > archived + 1:
                raise ChangeRefusedError(
                    f"a file before {plan.oldest.name} is not in the archive yet, so nothing was deleted",
                    advice=Message("see ", suggest("archive status")),
                )
            cut = min(plan.oldest.start_index, archived)  # the writer compares the last stored entry with the archive
            segments = pairwise(self._log.segment_files())
            freed = sum(seg.size + seg.index_size for seg, following in segments if following.first_index <= cut)
            if freed and not self._archive.is_archived(first):
                raise ChangeRefusedError(
                    "the oldest binlogs on the disk are no longer in the archive, so nothing was deleted: purge them "
                    "without --keep-archived, and check the bucket's lifecycle rule"
                )
            if freed and not dry_run:
                logger.info("deleting the local copy of the archived binlogs before %s", plan.oldest.name)
                self._log.drop_segments_before(cut)
            return freed

    def _catch_up(self) -> LeaderTerm:
        """Wait until this leader has applied all commits, so that it knows every file name that another node showed."""
        leader_term = self._cluster.leader_term()
        leader_term.barrier(time.monotonic() + _TIMEOUT)
        return leader_term

    def _run_requested(
        self, leader_term: LeaderTerm, plan: PurgePlan | PurgeBlocked | None, *, dry_run: bool
    ) -> PurgeOutcome | None:
        if plan is None:
            return None
        if isinstance(plan, PurgeBlocked):
            return PurgeOutcome(plan.oldest.name, 0, plan.held, readers=plan.readers)
        self._check_archived(plan.oldest)
        if not dry_run:
            self._commit_purge(leader_term, plan, f"requested by {audit.requester() or 'an administrator'}")
        return PurgeOutcome(plan.oldest.name, plan.files, plan.held, plan.readers)

    def _check_archived(self, oldest: FileInfo) -> None:
        """Raise PurgeUnfinishedError if files before `oldest` are not archived yet, unless the disk is full. If the
        archive is lost or no longer configured, files whose beginning is no longer on the disk may be purged.
        """
        archived = self._archive.archived_index()
        if archived == NO_ARCHIVE or oldest.start_index <= (archived or 0) + 1:
            return
        segments = self._planner.segments()
        if self._max_log_size(segments, self._space.free_bytes()) < sum(seg.bytes for seg in segments):
            return
        known = CatalogueReader(self._log.directory)
        whole = known.first_file_from(self._log.first_index, self._log.state.oldest_file, oldest.id - 1)
        if archived or whole:
            what = f"a file before {oldest.name}" if archived or whole is None else f"{whole.name} or a later file"
            advice = Message("see ", suggest("archive status"))
            raise PurgeUnfinishedError(f"{what} is not in the archive yet", advice=advice)

    def _commit_purge(self, leader_term: LeaderTerm, plan: PurgePlan, reason: str) -> None:
        logger.info("purging %d binlogs up to %s: %s", plan.files, plan.oldest.name, reason)
        index = leader_term.propose([plan.entry])
        deadline = time.monotonic() + _TIMEOUT
        while not leader_term.wait_committed(index, min(deadline, time.monotonic() + 1)):
            if time.monotonic() < deadline and not self._stopping.is_set():
                continue
            raise PurgeUnfinishedError(
                f"the purge up to {plan.oldest.name} was not committed within {_TIMEOUT:g} s: check that the cluster "
                "has a quorum"
            )

    def _run(self) -> None:
        last_error = ""
        queried = time.monotonic()
        while not self._stopping.wait(self._interval):
            if self._cluster.is_leader and time.monotonic() - queried >= CLOCK_INTERVAL:
                self._source_clock(_CLOCK_TIMEOUT)
                queried = time.monotonic()
            try:
                self.run_once()
                last_error = ""
            except (ConsensusError, StoreError, OSError) as error:
                if str(error) != last_error:
                    logger.warning("the retention check failed: %s", error)
                last_error = str(error)
