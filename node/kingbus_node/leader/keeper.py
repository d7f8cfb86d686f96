"""Retention on the leader: looks, decides by the policy, proposes the entry that all nodes purge by.

What is to go is decided there alone and told by an entry of the log, so every node drops the same source files at the
same place of the log, and GTID_PURGED is the same everywhere. On the other nodes the same object has one thing to do:
where the disk is full that entry may never arrive, so what the leader has purged goes without it.

No single clock decides that something is old, for a clock can be wrong by days: a machine that was just started, or
resumed. What is old by this machine's clock goes only if it is old by the source's, too, which is asked at that moment:
what it said earlier proves nothing, as it may have been wrong then, and this one now. Without an answer that is old
which this node, leading, has seen lie unchanged for so long: no clock has to be right for that.

What the policy condemns waits for the archive, or without one for readers that are away. But neither may ever stop the
cluster: before the disks are so full that they take no more, as much of it goes as is needed.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.reign import Reign
from kingbus_node.config import StorageSettings
from kingbus_node.leader import away
from kingbus_node.leader.purging import (
    NothingGoes,
    PurgePlan,
    Purger,
)
from kingbus_node.leader.retention import (
    NOTHING,
    Decision,
    RetentionPolicy,
    SegmentUse,
    decide,
)
from kingbus_node.raft.errors import ChangeRefusedError, ConsensusError
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.space import DiskSpace

logger = logging.getLogger(__name__)

INTERVAL: Final = 1.0
_PATIENCE: Final = 30.0
TIGHT: Final = 1.5
"""Times ``storage.min_free_bytes``: with less room nobody is waited for who is not connected."""
_SILENCE: Final = 10.0
"""Seconds after which binlogs go for want of room although it is not known whether they are in the archive."""
CLOCK_INTERVAL: Final = 60.0
"""Seconds after which the source is asked for its time although nothing is to go: whoever looks at the metrics, and
KingbusClockWrong, which waits for longer, go by its last answer.
"""


def policy_of(settings: StorageSettings) -> RetentionPolicy:
    """The policy that a node's configuration sets."""
    keep = settings.retention
    return RetentionPolicy(
        keep.max_age, keep.max_bytes, keep.keep_for_replicas, settings.min_free_bytes, keep.keep_for_replicas_for
    )


class PurgeUnfinishedError(ConsensusError):
    """A purge was proposed, but not committed in time. It may still come to pass."""


def _nobody() -> Iterable[int]:
    return ()


def _enough_room() -> int:
    return 0


NO_ARCHIVE: Final = -1
"""What is not archived has no archive to wait for."""


def _no_archive() -> int | None:
    return NO_ARCHIVE


class RetentionKeeper:
    """See the module. `start` it with the node and `stop` it before consensus is closed; the rest from any thread."""

    def __init__(
        self,
        log: Log,
        cluster: Cluster,
        policy: RetentionPolicy,
        *,
        source_clock: Callable[[], float | None],
        replica_floors: Callable[[], Iterable[int]] = _nobody,
        purged: Callable[[], int] = _enough_room,
        archived: Callable[[], int | None] = _no_archive,
        on_hole: Callable[[str], None] = logger.error,
        readers_away: Callable[[], Sequence[away.Away]] = tuple,
        ask_for_readers: Callable[[], object] = _nobody,
        room: Callable[[], int | None] = lambda: None,
        in_archive: Callable[[int], bool] = lambda _: True,
        interval: float = INTERVAL,
    ) -> None:
        """
        :param source_clock: asks for the time that the source's clock shows now, in Unix seconds; None: no answer
        :param replica_floors: for each replica that is connected to any node, the oldest entry that it still needs:
            the one that it was sent last
        :param purged: asked on a follower: 0, or if it is to have no more than the leader, the first entry of that
        :param archived: the last entry that is in the archive with all before it, None: not known; or `NO_ARCHIVE`
        :param on_hole: is told, in words for people, when something is purged that is not in the archive
        :param readers_away: those that have left, as far as this node has heard
        :param ask_for_readers: has this node hear what the others know of those
        :param room: bytes of log for which a majority of the disks has room; None: not known. It asks the others
        :param in_archive: asks the store whether it still has an entry. It may raise LaterError
        :param interval: seconds between looks
        """
        self._log = log
        self._cluster = cluster
        self._policy = policy
        self._source_clock = source_clock
        self._floors = replica_floors
        self._purged = purged
        self._archived = archived
        self._on_hole = on_hole
        self._away = readers_away
        self._ask_for_readers = ask_for_readers
        self._room = room
        self._in_archive = in_archive
        self.losing: list[away.Losing] = []
        """On the leader: the readers whose binlogs will go soon."""
        self._known = time.monotonic()  # when it was known how far the archive is
        self._interval = interval
        self._space = DiskSpace(log.directory, policy.min_free_bytes)
        self._purger = Purger(log)
        self._seen: dict[tuple[int, int], float] = {}  # segments by first entry and size: since when
        self._one_at_a_time = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="retention", daemon=True)

    def start(self) -> None:
        """Begins to look."""
        self._thread.start()

    def stop(self) -> None:
        """Looks no more."""
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join()

    def run_once(self) -> Decision:
        """Looks, and purges what the policy says if this node leads. ConsensusError, StoreError, OSError."""
        if not self._cluster.is_leader:
            self.losing, self._known = [], time.monotonic()
            self._log.make_room(self._purged())
            return NOTHING
        reign = self._cluster.reign()
        with self._one_at_a_time:
            policy, now = self._policy, time.time()
            segments, free_bytes = self._purger.survey(now), self._space.free_bytes()
            self._watch(segments)
            archived = self._archived()
            self.losing = away.losing(self._away(), segments, policy) if archived == NO_ARCHIVE else []
            if archived is not None:
                self._known = time.monotonic()
            if archived == NO_ARCHIVE:  # while somebody is waited for, nobody is asked
                decision = self._sparing(segments, free_bytes, ())
            else:
                decision = decide(segments, policy, free_bytes, ())
            if decision.cut is None:
                return decision
            if policy.max_age is not None:
                theirs = self._source_clock()
                segments = self._watched(segments) if theirs is None else self._purger.survey(min(now, theirs))
            if archived != NO_ARCHIVE:
                return self._leave_to_archive(reign, segments, free_bytes, archived)
            decision = self._sparing(segments, free_bytes, ())
            if decision.cut is not None:  # only now, for other nodes are asked as well
                floors = list(self._floors())
                self._ask_for_readers()
                decision = self._sparing(segments, free_bytes, floors)
            if decision.cut is None:
                return decision
            if decision.forced is not None:
                logger.warning(
                    "the disk is low on space: purging what a connected replica still needs, from entry %d on",
                    decision.forced,
                )
            self._carry_out(reign, self._purger.order(decision.cut), decision.reason)
        return decision

    def _sparing(self, segments: Sequence[SegmentUse], free_bytes: int, connected: Sequence[int]) -> Decision:
        """Without an archive: what may go beside replicas that need those entries, and the readers that are away."""
        absent = away.floors(self._away(), segments, self._policy)
        if absent and decide(segments, self._policy, free_bytes, absent).held is not None:
            absent = [max(*absent, self._needed(segments, free_bytes))]
        return decide(segments, self._policy, free_bytes, [*connected, *absent])

    def _needed(self, segments: Sequence[SegmentUse], free_bytes: int) -> int:
        """The entry before which all has to go for the disks to have room; 0 while they have."""
        return decide(segments, RetentionPolicy(max_bytes=self._fitting(segments, free_bytes)), free_bytes, ()).cut or 0

    def _fitting(self, segments: Sequence[SegmentUse], free_bytes: int) -> int:
        """Bytes of log for which this disk has room, and a majority of all."""
        own, others = sum(one.bytes for one in segments) + free_bytes, self._room()
        own -= int(TIGHT * self._policy.min_free_bytes)
        return own if others is None else min(own, others)

    def _leave_to_archive(
        self, reign: Reign, segments: Sequence[SegmentUse], free_bytes: int, archived: int | None
    ) -> Decision:
        """What is condemned and stored leaves this disk, and replicas read it from there."""
        decision = decide(segments, self._policy, free_bytes, ())
        if decision.cut is None:
            return decision
        if archived is not None:
            self._log.make_room(min(decision.cut, archived))  # with what was stored last, to compare it
        elif time.monotonic() - self._known < _SILENCE:
            return decision
        if decision.cut <= (archived or 0) + 1:
            return decision
        cut = min(decision.cut, self._needed(self._purger.survey(), self._space.free_bytes()))
        if cut > (archived or 0) + 1:
            order = self._purger.order(cut)
            self._carry_out(reign, order, "the disk is low on space")
            self._on_hole(f"the disk was full, so binlogs before {order.oldest.name} were purged, stored or not")
        return decision

    def give_up(self, name: str) -> None:
        """Purges the files before that one, whoever waits for them: they are nowhere. Errors as of `purge`."""
        reign = self._all_known()
        order = Purger(self._log).to_file(name)
        with self._one_at_a_time:
            if isinstance(order, PurgePlan) and order.oldest.id > self._log.state.oldest_file:
                self._carry_out(reign, order, "the archive has them no more")

    def _watch(self, segments: Sequence[SegmentUse]) -> None:
        now = time.monotonic()
        self._seen = {
            (one.first_index, one.bytes): self._seen.get((one.first_index, one.bytes), now) for one in segments
        }

    def _watched(self, segments: Sequence[SegmentUse]) -> list[SegmentUse]:
        """As old as this node, leading, has seen them lie unchanged: no clock has to be right for that."""
        now = time.monotonic()
        return [replace(one, age=min(one.age, now - self._seen[one.first_index, one.bytes])) for one in segments]

    def purge(self, to: str | None, before: float | None, *, dry_run: bool = False) -> PurgeOutcome | None:
        """PURGE BINARY LOGS: the files before the one named `to`, or those whose last event is older than `before`
        (Unix seconds), but for those that a connected replica reads. `dry_run`: only tells what would go.

        None: nothing went. UnknownLogError, NotLeaderError and other ConsensusErrors, StoreError.
        """
        reign = self._all_known()
        with self._one_at_a_time:
            floors = self._floors()
            found = self._purger.to_file(to, floors) if to is not None else self._purger.before(before or 0.0, floors)
            return self._asked_for(reign, found, dry_run=dry_run)

    def free_disk(self, to: str | None, before: float | None, *, dry_run: bool = False) -> int:
        """Delete this disk's copy of the files that `purge` selects, and return the bytes freed.

        The files are still served, from the archive, so replicas hold nothing back. Followers see where the leader's
        disk begins and delete the same. Raises ChangeRefusedError, and the errors of `purge`.
        """
        self._all_known()
        with self._one_at_a_time:
            plan = self._purger.to_file(to) if to is not None else self._purger.before(before or 0.0)
            first, archived = self._log.retained_index, self._archived() or 0
            if not isinstance(plan, PurgePlan) or plan.oldest.start_index <= first:
                return 0
            if plan.oldest.start_index > archived + 1:
                raise ChangeRefusedError(
                    f"a file before {plan.oldest.name} is not in the archive yet, so nothing was deleted: see "
                    "`kingbus archive status`"
                )
            cut = min(plan.oldest.start_index, archived)  # the writer compares the last stored entry with the archive
            segments = pairwise(self._log.segment_files())
            freed = sum(one.size + one.index_size for one, following in segments if following.first_index <= cut)
            if freed and not self._in_archive(first):
                raise ChangeRefusedError(
                    "the oldest binlogs on the disk are no longer in the archive, so nothing was deleted: purge them "
                    "without --keep-archived, and check the bucket's lifecycle rule"
                )
            if freed and not dry_run:
                logger.info("deleting the local copy of the archived binlogs before %s", plan.oldest.name)
                self._log.make_room(cut)
            return freed

    def _all_known(self) -> Reign:
        """A new leader may not know yet of the latest files, whose names were read on another node."""
        reign = self._cluster.reign()
        reign.catch_up(time.monotonic() + _PATIENCE)
        return reign

    def _asked_for(self, reign: Reign, order: PurgePlan | NothingGoes | None, *, dry_run: bool) -> PurgeOutcome | None:
        if order is None:
            return None
        if isinstance(order, NothingGoes):
            return PurgeOutcome(order.oldest.name, 0, order.held, readers=order.readers)
        self._check_stored(order.oldest)
        if not dry_run:
            self._carry_out(reign, order, "as it was asked for")
        return PurgeOutcome(order.oldest.name, order.files, order.held, order.readers)

    def _check_stored(self, oldest: FileInfo) -> None:
        """PurgeUnfinishedError if files before that one wait for the archive. Nothing does while the disk is full. And
        where the archive is lost, or not wanted any more, those may go whose beginning has left the disk.
        """
        archived = self._archived()
        if archived == NO_ARCHIVE or oldest.start_index <= (archived or 0) + 1:
            return
        segments = self._purger.survey()
        if self._fitting(segments, self._space.free_bytes()) < sum(one.bytes for one in segments):
            return
        known = CatalogueReader(self._log.directory)
        whole = known.starting_from(self._log.first_index, self._log.state.oldest_file, oldest.id - 1)
        if archived or whole:
            what = f"a file before {oldest.name}" if archived or whole is None else f"{whole.name} or a later file"
            raise PurgeUnfinishedError(f"{what} is not in the archive yet: see `kingbus archive status`")

    def _carry_out(self, reign: Reign, order: PurgePlan, why: str) -> None:
        """Returns once it is committed."""
        logger.info("purging %d binlogs up to %s: %s", order.files, order.oldest.name, why)
        index = reign.propose([order.entry])
        deadline = time.monotonic() + _PATIENCE
        while not reign.wait_committed(index, min(deadline, time.monotonic() + 1)):
            if time.monotonic() < deadline and not self._stopping.is_set():
                continue
            raise PurgeUnfinishedError(f"the purge up to {order.oldest.name} was not committed within {_PATIENCE:g} s")

    def _run(self) -> None:
        trouble, asked = "", time.monotonic()
        while not self._stopping.wait(self._interval):
            if self._cluster.is_leader and time.monotonic() - asked >= CLOCK_INTERVAL:
                self._source_clock()
                asked = time.monotonic()
            try:
                self.run_once()
                trouble = ""
            except (ConsensusError, StoreError, OSError) as error:
                if str(error) != trouble:
                    logger.warning("retention could not be looked after: %s", error)
                trouble = str(error)
