"""The leader's side of Raft: replication, commitment, quorum contact, membership changes and leadership transfer.

A ``Leadership`` lasts from an election until the leader steps down. Its state is then discarded on purpose: nextIndex
and matchIndex are reinitialized after each election (3.3). It acts only when ``core.Raft`` calls it.
"""

import logging
from collections.abc import Container, Sequence
from operator import attrgetter
from typing import Protocol

from kingbus_node.raft.configuration import Configuration, MemberRole
from kingbus_node.raft.errors import ChangeRefusedError, ProtocolError, QuorumLossError
from kingbus_node.raft.incarnation import DataDirectory, DurableProgress
from kingbus_node.raft.messages import Append, AppendReply, Entry, Install, Kind, Message, TimeoutNow
from kingbus_node.raft.pace import SLOW_MS, SYNC_FACTOR, Pace, Slowness
from kingbus_node.raft.progress import Mode, Progress
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Proposal, Storage
from kingbus_node.store.errors import CorruptLogError, PurgedError
from kingbus_node.util.standalone import node_label

logger = logging.getLogger(__name__)

_REPLICATE = Mode.REPLICATE
_IS_FULL, _SIZE = attrgetter("full"), attrgetter("size")
_PROMPT_BYTES = 64 << 10
"""With at most this many bytes in flight, the commit index sent with entries needs no separate notification."""
_HUNG_SECONDS = 0.85
"""A sync hangs once the pace meter has seen it run for this long, and for `_HUNG_TIMEOUTS` election timeouts."""
_HUNG_TIMEOUTS = 0.4
_RETRY_TIMEOUTS = 10
"""Election timeouts between a slow leader's attempts to hand over. A failed one stops commits for one timeout."""


class Core(Protocol):
    """The part of ``core.Raft`` that the leader uses."""

    address: str
    storage: Storage
    settings: Settings
    data_dir: DataDirectory
    now: float
    campaign_start: float
    term: int
    commit_index: int
    durable_index: int
    peers: set[str]
    suspended: str | None
    pace: int
    configuration: Configuration
    configuration_index: int

    @property
    def has_unsynced_growth(self) -> bool: ...
    @property
    def is_leader(self) -> bool: ...
    def append_own(self, entries: Sequence[Entry]) -> None: ...
    def commit_to(self, index: int) -> None: ...
    def send(self, peer: str, message: Message) -> None: ...
    def step_down(self) -> None: ...


class Leadership:
    """The leader's volatile state for one term."""

    progress_class: type[Progress] = Progress

    def __init__(self, raft: Core) -> None:
        self._raft = raft
        self._storage = raft.storage
        self.progress: dict[str, Progress] = {}
        self.noop_index = 0
        self.committed = raft.commit_index
        """The commit index as of this leadership. Unlike `Raft.commit_index`, it stays fixed after a step-down."""
        self.transfer_target: str | None = None
        self._transfer_deadline = 0.0
        self._timeout_now_sent = False
        self._must_step_down = False
        self._elected_at = raft.now
        self.deadline = raft.now + raft.settings.heartbeat_interval
        """The time of the next heartbeat, at which ``tick`` is due."""
        self._preferred: tuple[str, float] | None = None
        self._next_hand_over = float("-inf")

    @property
    def ready(self) -> bool:
        """Whether an entry of this term is committed. Only then is the leader's commit index current (6.4)."""
        return self._raft.commit_index >= self.noop_index

    def start(self) -> None:
        """Append the no-op entry of this term. Committing it also commits the entries of earlier terms (6.4)."""
        self._sync_progress()
        index = self._storage.last_index + 1
        self.noop_index = index
        self._append_control(Kind.NOOP, b"")
        self.maybe_commit()

    # Contact with followers

    def connected(self, peer: str, incarnation: int) -> None:
        """Register a new connection to a member. `incarnation` is 0 if the member sent none."""
        if progress := self.progress.get(peer):
            if incarnation and progress.incarnation not in (0, incarnation):
                progress.reset(incarnation)
            progress.connect(self._storage.last_index)

    def disconnected(self, peer: str) -> None:
        if progress := self.progress.get(peer):
            progress.disconnect()

    def on_reply(self, peer: str, reply: AppendReply) -> None:
        """Update a follower's progress and the commit index. Raises ProtocolError for an impossible response."""
        progress = self.progress.get(peer)
        if progress is None:
            return
        if reply.received > self._storage.last_index:
            raise ProtocolError(
                f"{peer} acknowledged entry {reply.received}, but the leader's log ends at {self._storage.last_index}"
            )
        if progress.incarnation not in (0, reply.incarnation):
            progress.reset(reply.incarnation)
        progress.incarnation = reply.incarnation
        progress.admitted = reply.admitted
        progress.contact = max(progress.contact, reply.clock / 1e6)
        if reply.hint_index and not reply.rejected:  # the follower's clock
            progress.last_response = self._raft.now, reply.hint_index / 1e6
            progress.pace = reply.hint_term
        if progress.full and not reply.full:
            progress.connect(self._storage.last_index)
        progress.full = reply.full
        if 0 < reply.rejected <= progress.match:
            # Force a reconnect. The new greeting tells the follower that it has lost state: see ``durable_progress``.
            raise ProtocolError(f"{peer} has lost entry {reply.rejected}, which it had acknowledged")
        if reply.rejected:
            progress.reject(reply.rejected, self._storage.last_at_most(reply.hint_index, reply.hint_term) + 1)
        progress.acknowledge(reply.match, reply.received)
        if progress.match > self._raft.commit_index:
            self.maybe_commit()

    def durable_progress(self, peer: str) -> DurableProgress | None:
        """Return a member's durable progress, or None if it has acknowledged nothing in this term.

        An empty node may not have stored this term yet, and would be mistaken for one restored from a backup.
        """
        progress = self.progress.get(peer)
        if progress is None or not progress.match:
            return None
        committed = min(progress.match, self._raft.commit_index)
        return DurableProgress(progress.incarnation, self._raft.term, committed, progress.match)

    def counts(self, voter: str) -> bool:
        """Return whether the acknowledgements of `voter` count toward a quorum. See ``Progress.counts``."""
        if voter == self._raft.address:
            return True
        progress = self.progress.get(voter)
        return progress is not None and progress.counts

    def quorum_lacks_space(self) -> bool:
        """Return whether too few reachable voters have free space to commit new entries from the source.

        Disks of equal size fill up together, and a leader must still serve replicas and commit a purge. So full
        followers still get the existing entries, and short new ones. Simulation: ``skip-low-space``, case all-full.
        """
        raft = self._raft
        if not self._storage.low_on_space and not any(map(_IS_FULL, self.progress.values())):
            return False
        reachable = [
            voter for voter in raft.configuration.voters if self.counts(voter) and not self._is_unreachable(voter)
        ]
        with_space = [
            v for v in reachable if not (self._storage.low_on_space if v == raft.address else self.progress[v].full)
        ]
        return len(with_space) < min(len(reachable), raft.configuration.quorum)

    def quorum_lost(self) -> bool:
        """Return whether an election timeout has passed without quorum contact. The leader must then step down (6.2).

        Contact is dated by the request, not by its late response. Simulation: ``lead-alone``, seed 0.
        """
        return self._raft.now - self._majority_contact() > self._raft.settings.election_timeout

    def quorum_contact(self) -> float:
        """Return the time of the last quorum contact: when this leader sent what a majority has responded to.

        At first that is its vote request, because the votes may have been queued while this process was paused.
        """
        contact = self._majority_contact()
        return contact if contact > self._elected_at else self._raft.campaign_start

    def _majority_contact(self) -> float:
        """Return the last quorum contact, or the election time if later: a new leader gets a full election timeout."""
        raft = self._raft
        contacts = [raft.now if v == raft.address else self.progress[v].contact for v in raft.configuration.voters]
        return raft.configuration.majority_value(contacts)

    # Timers

    def tick(self) -> None:
        """Check the quorum, send heartbeats, and start any leadership transfer or membership change that is due."""
        raft = self._raft
        if raft.now < self.deadline:
            return
        if self.quorum_lost():
            logger.warning(
                "%s is stepping down as leader: no contact with a quorum for %.3g s",
                node_label(raft.address),
                raft.settings.election_timeout,
            )
            raft.step_down()
            return
        self.deadline = raft.now + raft.settings.heartbeat_interval
        for progress in self.progress.values():
            if progress.connected:
                progress.probe_sent = False
                self._heartbeat(progress)
        self._tick_transfer()
        if raft.is_leader:
            self._reconcile_members()

    # Replication

    def propose(self, proposals: Sequence[Proposal]) -> int:
        self._check_writable()
        first = self._storage.last_index + 1
        term = self._raft.term
        self._raft.append_own([p.to_entry(index, term) for index, p in enumerate(proposals, first)])
        return self._storage.last_index

    def maybe_commit(self) -> None:
        """Commit the last entry that is durable on a majority, if it is of this term (3.6.2, figure 3.7)."""
        raft = self._raft
        index = self._majority_match(raft.durable_index)
        if index > raft.commit_index and self._is_of_this_term(index):
            raft.commit_to(index)
            self.committed = index
            if raft.address not in raft.configuration.voters and raft.commit_index >= raft.configuration_index:
                self._step_down_removed()

    def _is_of_this_term(self, index: int) -> bool:
        """Return whether counting replicas may commit `index`. Simulation: ``commit-older-terms``, case older-term."""
        return self._storage.term_at(index) == self._raft.term

    def _majority_match(self, own: int) -> int:
        """Return the last entry of this leader's log that is durable on a majority. `own` is its own matchIndex.

        The leader writes in parallel with its followers, so it counts itself only once its own write is durable
        (10.2.1), or a committed entry could be lost with the power. Simulation: ``count-unsynced``, seed 0.
        """
        raft = self._raft
        matches = [
            own if voter == raft.address else progress.match if (progress := self.progress[voter]).counts else 0
            for voter in raft.configuration.voters
        ]
        return int(raft.configuration.majority_value(matches))

    def flush(self, *, announce: bool = True) -> None:
        """Send each follower the entries that fit its window, and the commit index if it has advanced.

        Without `announce`, the commit index is sent only with entries: the driver expects another entry soon.
        """
        last = self._storage.last_index
        for progress in self.progress.values():
            if progress.connected:
                if progress.next <= last or progress.full or progress.mode is not _REPLICATE:
                    self._send_entries(progress)
                if announce and progress.commit_sent < self._raft.commit_index:
                    self._send_commit(progress)
        if self.transfer_target is not None:
            self._send_timeout_now()

    def _send_entries(self, progress: Progress) -> None:
        """Pipeline entries up to the window, which bounds memory (10.2.2). Simulation: ``no-window``, seed 7."""
        raft = self._raft
        storage = self._storage
        if progress.full and self._withholds_entries(progress):
            return
        if progress.mode is Mode.PROBE and not progress.probe_sent:
            prev_term = storage.term_at(progress.next - 1)
            if prev_term is None:
                self._send_snapshot(progress)
                return
            progress.probe_sent = True
            raft.send(
                progress.address,
                Append(raft.term, int(raft.now * 1e6), progress.next - 1, prev_term, raft.commit_index),
            )
            progress.commit_sent = raft.commit_index
        last = storage.last_index
        if raft.configuration_index > raft.durable_index and raft.has_unsynced_growth:
            last = raft.configuration_index - 1
        while (
            progress.mode is Mode.REPLICATE
            and progress.next <= last
            and progress.in_flight_bytes < raft.settings.window_bytes
        ):
            prev_term = storage.term_at(progress.next - 1)
            if prev_term is None:
                self._send_snapshot(progress)
                return
            try:
                max_bytes = 1 if progress.full else raft.settings.append_bytes
                entries = tuple(storage.read(progress.next, max_bytes))[: last - progress.next + 1]
            except PurgedError:
                self._send_snapshot(progress)
                return
            except CorruptLogError as error:
                logger.debug("cannot send entries to %s yet: %s", progress.address, error)
                return
            raft.send(
                progress.address,
                Append(raft.term, int(raft.now * 1e6), progress.next - 1, prev_term, raft.commit_index, entries),
            )
            size = sum(map(_SIZE, entries))
            if progress.in_flight_bytes + size <= _PROMPT_BYTES:
                progress.commit_sent = raft.commit_index
            progress.sent(entries[-1].index, size)
            if progress.full:
                progress.last_attempt = raft.now
                return

    def _withholds_entries(self, progress: Progress) -> bool:
        """Return whether to withhold entries from a follower that is low on space.

        Its remaining space is reserved for entries that cannot commit without it. So it gets entries, one at a time,
        only if it is as far along as the majority. An entry that it refused is retried after an election timeout.
        """
        raft = self._raft
        if progress.match < self._majority_match(raft.durable_index) or not self.quorum_lacks_space():
            return True
        if progress.mode is Mode.REPLICATE and progress.received < progress.next - 1:
            if raft.now - progress.last_attempt < raft.settings.election_timeout:
                return True
            progress.last_attempt = raft.now
            progress.retry_refused()
        return False

    def _send_snapshot(self, progress: Progress) -> None:
        """Send a snapshot of the state before the oldest retained entry (chapter 5). The retained entries follow it.

        It holds only the small state derived from the purged entries. Simulation: ``no-snapshot``, seed 1.
        """
        raft = self._raft
        try:
            snapshot = self._storage.snapshot()
        except PurgedError as error:
            logger.debug("cannot send a snapshot to %s yet: %s", progress.address, error)
            return
        configuration = snapshot.configuration or raft.data_dir.initial_members
        progress.next = snapshot.index + 1
        progress.sent_snapshot()
        raft.send(
            progress.address,
            Install(
                raft.term, int(raft.now * 1e6), snapshot.index, snapshot.term, configuration.encode(), snapshot.state
            ),
        )
        logger.info("%s needs purged entries: sent it a snapshot at entry %d", progress.address, snapshot.index)

    def _send_commit(self, progress: Progress) -> None:
        """Send a follower the new commit index at once (3.5). There may be one for every entry, so it gets no reply.

        Waiting would delay its replicas by half a heartbeat interval. Simulation: ``commit-with-heartbeat``, seed 2.
        """
        self._send_empty_append(progress, 0)

    def _heartbeat(self, progress: Progress) -> None:
        """Send a heartbeat. It has no consistency check, so it may overtake entries in flight.

        It carries the last quorum contact, converted to the follower's clock. The follower's last response left at
        `sent` on its clock and arrived at `arrived` on ours, so the result can only be too early. A new leader reports
        no contact until it knows the commit index, or a follower could wrongly consider itself caught up.

        Simulation: ``trust-new-leaders``, seed 86.
        """
        contact = 0.0
        if progress.last_response is not None and self.ready:
            arrived, sent = progress.last_response
            contact = sent - max(0.0, arrived - self.quorum_contact())
        self._send_empty_append(progress, int(self._raft.now * 1e6), max(1, int(contact * 1e6)))

    def _send_empty_append(self, progress: Progress, clock: int, contact: int = 0) -> None:
        raft = self._raft
        progress.commit_sent = raft.commit_index
        raft.send(progress.address, Append(raft.term, clock, 0, contact, raft.commit_index))

    # Membership (chapter 4)

    def propose_configuration(self, wanted: Configuration) -> int:
        """Append the configuration `wanted`, which takes effect at once; return its index. See ``_check_change``."""
        self._check_writable()
        self._check_change(wanted)
        wanted = wanted.retiring_from(self._raft.configuration)
        self._append_control(Kind.CONFIGURATION, wanted.encode())
        self._sync_progress()
        self.maybe_commit()
        return self._storage.last_index

    def _check_change(self, wanted: Configuration) -> None:
        """Allow one change at a time, of one voter, and only after an entry of this term is committed.

        The last condition is not in the dissertation. Without it, two successive leaders could each change one voter
        and end up with disjoint majorities (Ongaro on the raft-dev list, July 2015).

        The exception is growing from one voter to three, because two voters tolerate no failure. The old and the new
        majority need not overlap then, so the leader replicates the entry only once it is durable locally
        (``Raft.has_unsynced_growth``). Until then the new voters cannot act; from then on the leader cannot act alone.

        Simulation: ``change-any-time``, case changes-at-once; ``change-before-commit``, case two-changes;
        ``send-unsynced-promotion``, case one-to-three.
        """
        raft = self._raft
        if not self.ready:
            raise ChangeRefusedError("the new leader has not committed an entry in its term yet: try again shortly")
        if raft.configuration_index > raft.commit_index:
            raise ChangeRefusedError(f"the membership change in entry {raft.configuration_index} is not committed yet")
        before = set(raft.configuration.voters)
        after = set(wanted.voters)
        changed = before ^ after
        if len(changed) > 1 and not (before == {raft.address} and len(after) == 3 and before < after):
            raise ChangeRefusedError(f"only one voter can be added or removed at a time: {', '.join(sorted(changed))}")
        if not wanted.voters:
            raise ChangeRefusedError("a cluster needs at least one voter")
        reachable = [v for v in wanted.voters if self.counts(v) and not self._is_unreachable(v)]
        if any(self.counts(v) for v in before - after) and len(reachable) < wanted.quorum:
            raise QuorumLossError(
                f"removing {', '.join(sorted(before - after))} would lose the quorum: only {len(reachable)} of the "
                f"{len(wanted.voters)} remaining voters are reachable ({', '.join(reachable) or 'none'})"
            )

    def _append_control(self, kind: Kind, body: bytes) -> None:
        raft = self._raft
        raft.append_own([self._storage.control_entry(kind, body, self._storage.last_index + 1, raft.term)])

    def _sync_progress(self) -> None:
        raft = self._raft
        members = {m.address for m in raft.configuration.members} - {raft.address}
        for address in sorted(self.progress.keys() - members):
            del self.progress[address]
        for address in sorted(members - self.progress.keys()):
            progress = self.progress_class(address, next=self._storage.last_index + 1, contact=raft.now)
            self.progress[address] = progress
            if address in raft.peers:
                progress.connect(self._storage.last_index)
        self.progress = dict(sorted(self.progress.items()))  # messages go out in a reproducible order
        for member in raft.configuration.members:
            if member.address != raft.address:
                self.progress[member.address].expected_incarnation = member.incarnation

    def _reconcile_members(self) -> None:
        """Promote joining learners that have caught up, and demote voters that have lost their data.

        Such a voter returns in three changes, each committed before the next:

        1. It is demoted to learner.
        2. Its new incarnation is recorded, which allows it to grant votes. If this were part of step 1, a leader that
           was deposed without knowing could enable a node that has forgotten its promises to the new leader.
        3. It is promoted to voter. If this were part of step 2, a voter that has not received the entry would refuse
           the very vote that a leader needs in order to send it.

        Simulation: ``leave-lost-disks``, seed 2.
        """
        raft = self._raft
        configuration = raft.configuration
        if (
            not self.ready
            or raft.configuration_index > raft.commit_index
            or self.transfer_target
            or not self._storage.writable
        ):
            return
        caught_up = []
        for member in configuration.members:
            progress = self.progress.get(member.address)
            if progress is None or not progress.incarnation or self._is_unresponsive(progress):
                continue
            if progress.incarnation in configuration.retired and not configuration.is_voter(member.address):
                continue  # it is about to take a new incarnation: see ``Raft.take_retired_peers``
            if member.role is MemberRole.VOTER and not self.counts(member.address):
                logger.warning("%s has lost its data: demoting it to learner until it has caught up", member.address)
                self.propose_configuration(configuration.with_role(member.address, MemberRole.JOINING, 0))
                return
            if member.role is not MemberRole.LEARNER and member.incarnation != progress.incarnation:
                self.propose_configuration(configuration.with_role(member.address, member.role, progress.incarnation))
                return
            if member.role is MemberRole.JOINING and progress.admitted:
                progress.update_keeps_up(self._storage.last_index, raft.now, raft.settings.election_timeout)
                if progress.keeps_up:
                    caught_up.append(member)
        needed = 2 if len(configuration.voters) == 1 else 1
        if len(caught_up) >= needed:
            for member in caught_up[:needed]:
                logger.info("%s has caught up: promoting it to voter", member.address)
                configuration = configuration.with_role(member.address, MemberRole.VOTER, member.incarnation)
            self.propose_configuration(configuration)

    def _is_unreachable(self, voter: str) -> bool:
        return voter != self._raft.address and self._is_unresponsive(self.progress[voter])

    def _is_unresponsive(self, progress: Progress) -> bool:
        return not progress.connected or self._raft.now - progress.contact > self._raft.settings.election_timeout

    def _step_down_removed(self) -> None:
        """Step down once this node's removal is committed (4.2.2), and have the best voter campaign at once."""
        raft = self._raft
        self.flush()
        target = self._best_voter(at_once=True)
        if target is not None:
            raft.send(target, TimeoutNow(raft.term))
        raft.step_down()

    # Leadership transfer (3.10)

    def transfer(self, target: str | None) -> str:
        """Start a leadership transfer to `target` (None: the best voter). Proposals are refused meanwhile.

        The target gets TimeoutNow once it has the whole log. Returns its address, or raises ChangeRefusedError if it is
        not eligible. After an election timeout the transfer is aborted; this node stays leader, unless it cannot write.
        """
        raft = self._raft
        chosen = target or self._best_voter()
        if chosen is None:
            raise ChangeRefusedError("cannot transfer leadership: no other eligible voter is connected")
        if chosen == raft.address:
            raise ChangeRefusedError(f"{chosen} is already the leader")
        if not raft.configuration.is_voter(chosen):
            raise ChangeRefusedError(f"{chosen} is not a voter of the cluster")
        progress = self.progress[chosen]
        if self._is_unresponsive(progress):
            raise ChangeRefusedError(f"{chosen} is not connected to the leader")
        if progress.incarnation and not progress.counts:  # a new leader may still be waiting for its first response
            raise ChangeRefusedError(f"{chosen} has an empty data directory: wait until it has caught up")
        self.transfer_target = chosen
        self._transfer_deadline = raft.now + raft.settings.election_timeout
        # Decide now: after a refused write, `writable` is False only briefly, although the disk stays full.
        self._must_step_down = not self._storage.writable
        self._timeout_now_sent = False
        logger.info("%s is transferring leadership to %s", node_label(raft.address), chosen)
        return chosen

    def _best_voter(self, *, at_once: bool = False, among: Container[str] | None = None) -> str | None:
        """Return the address of the best voter to transfer leadership to (longest matching log), or None.

        A witness is chosen only if no other voter has been sent all committed entries. Entries in flight count, because
        a transfer waits for them. With `at_once` it cannot wait, so only a voter with the whole log outranks a witness.
        A slow voter comes after the others of its kind.
        """
        raft = self._raft
        last = self._storage.last_index
        candidates = [
            (
                member.priority >= 0
                and (p.match >= last if at_once else p.mode is Mode.REPLICATE and p.next > raft.commit_index),
                self.slowness(p.address) is None,
                min(p.match, last),
                member.priority,
                p.address,
            )
            for member in raft.configuration.members
            if member.role is MemberRole.VOTER
            and (among is None or member.address in among)
            and (p := self.progress.get(member.address))
            and self.counts(member.address)
            and not p.full
            and not self._is_unresponsive(p)
        ]
        return max(candidates)[-1] if candidates else None

    def _send_timeout_now(self) -> None:
        progress = self.progress.get(self.transfer_target or "")
        if progress and progress.counts and not self._timeout_now_sent and progress.match == self._storage.last_index:
            self._timeout_now_sent = True
            self._raft.send(progress.address, TimeoutNow(self._raft.term))

    def _tick_transfer(self) -> None:
        raft = self._raft
        if self.transfer_target is not None and raft.now >= self._transfer_deadline:
            logger.warning("leadership transfer to %s timed out", self.transfer_target)
            self.transfer_target = None
            if raft.suspended is not None or self._must_step_down:
                raft.step_down()
                return
        if self.transfer_target is None and (raft.suspended is not None or self._storage.low_on_space):
            if self._best_voter() is not None:
                self.transfer(None)
            elif raft.suspended is not None:
                raft.step_down()
        elif self.transfer_target is None and self.ready:
            self._transfer_by_priority()

    def _transfer_by_priority(self) -> None:
        """Transfer leadership to a voter of higher priority that has kept up for `priority_timeouts` timeouts."""
        raft = self._raft
        own = raft.configuration.get(raft.address)
        better = [
            (m.priority, m.address)
            for m in raft.configuration.members
            if m.role is MemberRole.VOTER
            and own is not None
            and m.priority > own.priority
            and m.address not in raft.settings.not_preferred
            and self.counts(m.address)
            and not self.avoids_leading(p := self.progress[m.address])
            and not self._is_unresponsive(p)
            and p.match >= raft.commit_index
        ]
        if not better:
            self._preferred = None
            return
        best = max(better)[1]
        if self._preferred is None or self._preferred[0] != best:
            self._preferred = (best, raft.now)
        elif raft.now - self._preferred[1] >= raft.settings.priority_timeouts * raft.settings.election_timeout:
            self._preferred = None
            self.transfer(best)

    def avoids_leading(self, progress: Progress) -> bool:
        """Return whether a follower would soon give the leadership up again, so that no preference should bring it."""
        return progress.full or self._would_be_slow(progress)

    # Slow nodes: see ``pace``

    def hand_over_if_slow(self, pace: Pace, stall: float) -> bool:
        """Start a transfer if a quorum would commit much faster without this node, and return whether it has started.

        `stall` is the seconds for which its current sync has run. Simulation: ``lead-while-slow``, case slow-disk.
        """
        raft = self._raft
        for progress in self.progress.values():
            if progress.last_response is not None:
                progress.round_trip = min(progress.round_trip, progress.last_response[0] - progress.contact)
        if self.transfer_target is not None or raft.now < self._next_hand_over:
            return False
        if successors := self._successors_if_hung(stall):
            reason = f"a sync has been running for {stall:.1f} s"
        elif successors := self._successors_if_slow(pace):
            reason = f"its syncs take {pace.typical_sync} ms, and its timers fire {pace.typical_delay} ms late"
        else:
            return False
        target = self._best_voter(among=successors - raft.settings.not_preferred)
        if target is None:
            return False
        logger.warning("%s is much slower than its followers: %s", node_label(raft.address), reason)
        self._next_hand_over = raft.now + _RETRY_TIMEOUTS * raft.settings.election_timeout
        self.transfer(target)
        return True

    def slowness(self, member: str) -> Slowness | None:
        """Return why a member is much slower than a quorum of the other voters, or None if it is not."""
        pace = self._pace_of(member)
        if pace is None:
            return None
        return next((pace.slower_than(other) for other in self._faster_quorum(pace).values()), None)

    def _faster_quorum(self, pace: Pace) -> dict[str, Pace]:
        """Return the voters that are much faster than `pace`, if they are a quorum. Otherwise every leader would have
        to wait for a slow node. Simulation: ``one-faster-voter``, case slow-majority.
        """
        if not pace.is_settled or max(pace.best_sync, pace.best_delay) < SLOW_MS:
            return {}
        faster = {voter: other for voter, other in self._voter_paces().items() if pace.slower_than(other)}
        return faster if len(faster) >= self._raft.configuration.quorum else {}

    def _successors_if_slow(self, pace: Pace) -> set[str]:
        """Return the voters that should lead instead of this node, if it is slow.

        A distant voter would add its round trip to commits that wait for one already. One that backs off may have the
        same CPU quota as this node. Simulation: ``ignore-distance``, case distant-followers.
        """
        return {
            voter
            for voter, other in self._faster_quorum(pace).items()
            if 2 * self.progress[voter].round_trip < max(pace.best_sync, pace.best_delay) / 1000
            and not (other.backs_off and pace.slower_than(other) is Slowness.CPU)
        }

    def _successors_if_hung(self, stall: float) -> set[str]:
        """Return the voters that have synced what this node's hung sync has not, if they are a quorum.

        They must have had no long sync of their own lately, or the cause may be storage that all nodes share.
        Simulation: ``wait-for-hung-disk``, case hung-disk; ``ignore-shared-stalls``, case shared-disk.
        """
        raft = self._raft
        if stall < max(_HUNG_SECONDS, _HUNG_TIMEOUTS * raft.settings.election_timeout):
            return set()
        ahead = {
            voter
            for voter, other in self._voter_paces().items()
            if voter != raft.address
            and self.progress[voter].match > raft.durable_index
            and SYNC_FACTOR * other.longest_sync / 1000 <= stall
        }
        return ahead if len(ahead) >= raft.configuration.quorum else set()

    def _would_be_slow(self, progress: Progress) -> bool:
        """Return whether a follower's pace cancels its priority. Simulation: ``prefer-slow-voter``, case slow-disk."""
        pace = Pace.decode(progress.pace)
        own = Pace.decode(self._raft.pace)
        return pace is not None and own is not None and (pace.backs_off or pace.slower_than(own) is not None)

    def _voter_paces(self) -> dict[str, Pace]:
        """Return the paces of the voters that could be part of a quorum now."""
        voters = (v for v in self._raft.configuration.voters if self.counts(v) and not self._is_unreachable(v))
        return {voter: pace for voter in voters if (pace := self._pace_of(voter)) is not None}

    def _pace_of(self, member: str) -> Pace | None:
        """Return a member's pace, or None if it reports none or takes no entries. It may respond very late."""
        if member == self._raft.address:
            return Pace.decode(self._raft.pace)
        progress = self.progress[member]
        return Pace.decode(progress.pace) if progress.connected and not progress.full else None

    # Helpers

    def _check_writable(self) -> None:
        if self.transfer_target is not None:
            raise ChangeRefusedError(f"leadership is being transferred to {self.transfer_target}: try again shortly")
        if self._raft.suspended is not None or not self._storage.writable:
            raise ChangeRefusedError(f"the leader cannot write: {self._raft.suspended or 'its disk is full'}")
