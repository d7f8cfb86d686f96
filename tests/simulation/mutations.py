"""Mutations: each switches off one rule, and the simulator must detect that.

A mutation is a subclass that overrides one method. ``Rules`` substitutes it for the real class, so the code under test
needs no hooks. Each mutation names a seed or case that fails with it, and so does the docstring of the rule.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

from kingbus_node.cluster.driver import Driver
from kingbus_node.cluster.leader_term import LeaderTerm, LeaderTermTracker
from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.core import Raft
from kingbus_node.raft.incarnation import DataDirectory, Greeting, PeerHistory
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.messages import Append, AppendReply, Entry, Kind, Message
from kingbus_node.raft.pace import Pace, PaceMeter
from kingbus_node.raft.progress import Mode, Progress
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Storage
from kingbus_node.serve.read_lease import ReadLease
from kingbus_node.store.durable import HardState

from .disk import Disk
from .source import Reader
from .world import Rules


@dataclass(frozen=True, slots=True)
class Mutation:
    """A rule that is switched off.

    :param rules: the classes to run with
    :param trigger: a failing seed, or the name of a failing case
    :param expected: the allowed prefixes of the violation message
    """

    rules: Rules
    trigger: int | str
    expected: tuple[str, ...]


class TruncateWhatMatches(Raft):
    """Correction 2: deletes everything after the leader's previous entry before comparing the new entries."""

    def _on_append(self, peer: str, message: Append) -> None:
        behind = message.prev_index + 1
        if self.commit_index < behind <= self.storage.last_index and message.prev_index:
            self._truncate_from(behind)
        super()._on_append(peer, message)


class AcknowledgeUnsynced(Raft):
    """Correction 4: a follower acknowledges entries before it has synced them."""

    def _index_to_acknowledge(self) -> int:
        return self._received


class CountUnsynced(Leadership):
    """Correction 4: the leader counts its own unsynced entries toward the quorum."""

    def _majority_match(self, own: int) -> int:
        return super()._majority_match(self._storage.last_index)


class ForgetVote(Disk):
    """Correction 5: term and vote are written, but not synced."""

    def save_hard_state(self, state: HardState) -> None:
        self._unsynced_state = state
        super().save_hard_state(state)

    def crash(self, power: bool) -> None:
        super().crash(power)
        if power:
            self._hard_state = HardState(max(0, self._hard_state.term - 1), None)


class VoteTwice(Raft):
    """Does not remember the vote at all."""

    def _enter_term(self, term: int, vote: str | None) -> None:
        super()._enter_term(term, None)


class VoteForAnyLog(Raft):
    """Votes without comparing logs (3.6.1)."""

    def _is_up_to_date(self, last_index: int, last_term: int) -> bool:
        return True


class CommitOlderTerms(Leadership):
    """Commits entries of earlier terms by counting (3.6.2)."""

    def _is_of_this_term(self, index: int) -> bool:
        return True


class CountOldResponses(Raft):
    """Counts responses from an earlier term."""

    def _is_current(self, message: Message) -> bool:
        return isinstance(message, AppendReply) or super()._is_current(message)


class SkipPreVote(Raft):
    """Correction 6: campaigns without a pre-vote."""

    def _start_pre_vote(self) -> None:
        self._become_candidate(transferred=False)


class AlwaysVote(Raft):
    """Grants pre-votes and votes while it still hears from the leader (4.2.3)."""

    def _has_leader(self) -> bool:
        return False


class LeadAlone(Leadership):
    """Correction 7: never steps down for lack of a majority."""

    def quorum_lost(self) -> bool:
        return False


class SkipLowSpace(Leadership):
    """Sends nothing to followers that are low on space, even if the quorum needs them."""

    def quorum_lacks_space(self) -> bool:
        return False


class NextGoesBack(Progress):
    """Correction 1: the next index goes back to what was acknowledged."""

    def acknowledge(self, match: int, received: int) -> None:
        super().acknowledge(match, received)
        self.next = self.received + 1


class NeverGoesBack(Progress):
    """Correction 3: a rejection does not move the next index back."""

    def reject(self, rejected: int, next_index: int) -> None:
        if self.mode is Mode.PROBE:
            self.probe_sent = False


class KeepWhatWasReceived(Progress):
    """Assumes that a follower still has its unsynced entries after a reconnect."""

    def connect(self, last_index: int) -> None:
        received = self.received
        super().connect(last_index)
        self.received = received


class TrustLostDisk(Progress):
    """Assumes that a replacement disk has what the lost disk acknowledged."""

    def reset(self, incarnation: int) -> None:
        self.incarnation = incarnation


class NoSnapshot(Leadership):
    """Correction 10: sends no snapshot to a follower that needs purged entries."""

    def _send_snapshot(self, progress: Progress) -> None:
        return


class CommitWithHeartbeat(Leadership):
    """Correction 11: followers learn of a commit only with the next entry or heartbeat."""

    def _send_commit(self, progress: Progress) -> None:
        return


class NoWindow(Leadership):
    """Sends everything at once."""

    def _send_entries(self, progress: Progress) -> None:
        settings = self._raft.settings
        self._raft.settings = replace(settings, window_bytes=1 << 40)
        super()._send_entries(progress)
        self._raft.settings = settings


class LeaveLostDisks(Leadership):
    """Does not demote voters that lost their disk to learners."""

    def _reconcile_members(self) -> None:
        return


class ChangeAnyTime(Leadership):
    """Changes the membership while another change is not committed, or nothing of this term is."""

    def _check_change(self, wanted: Configuration) -> None:
        return


class ChangeBeforeCommit(Leadership):
    """Changes the membership before an entry of this term is committed."""

    @property
    def ready(self) -> bool:
        return True


class ConfigureWhenCommitted(Raft):
    """A configuration counts only once it is committed."""

    def _apply_configurations(self, entries: Sequence[Entry]) -> None:
        self._pending = [*getattr(self, "_pending", []), *(e for e in entries if e.kind is Kind.CONFIGURATION)]

    def commit_to(self, index: int) -> None:
        super().commit_to(index)
        pending: list[Entry] = getattr(self, "_pending", [])
        self._pending = [e for e in pending if e.index > self.commit_index]
        super()._apply_configurations([e for e in pending if e.index <= self.commit_index])


class KeepTruncatedConfiguration(Raft):
    """A configuration stays in effect when its entry is deleted."""

    def _truncate_from(self, index: int) -> None:
        kept = list(self._configurations)
        super()._truncate_from(index)
        self._set_configurations([(min(at, index - 1), configuration) for at, configuration in kept])


class SyncCoversReplaced(Raft):
    """Assumes that a sync which began before a truncation also covers the replacement entries."""

    def _truncate_from(self, index: int) -> None:
        syncing = self._syncing
        super()._truncate_from(index)
        self._syncing = syncing


class NoReincarnate(DataDirectory):
    """A node that lost its disk continues under the old incarnation."""

    def update_admission(self, configuration: Configuration) -> None:
        member = configuration.get(self._address)
        if member is not None and member.incarnation:
            self._save(replace(self.identity, incarnation=member.incarnation))
        super().update_admission(configuration)

    def is_rolled_back(self, history: PeerHistory, term: int) -> bool:
        return False


class AnyDiskVote(Raft):
    """Counts the vote of a peer with an unexpected incarnation."""

    def _has_right_incarnation(self, peer: str) -> bool:
        return True


class IgnoreRollback(DataDirectory):
    """A node ignores that its disk was rolled back."""

    def is_rolled_back(self, history: PeerHistory, term: int) -> bool:
        return False


class VoteAtOnce(Raft):
    """A node votes right after its start, before peers can report that its disk was rolled back."""

    def __init__(self, address: str, storage: Storage, settings: Settings, rng: random.Random, now: float) -> None:
        super().__init__(address, storage, settings, rng, now)
        self._startup_delay_end = now


class IgnoreSuccessors(DataDirectory):
    """A node keeps using a disk that another incarnation has replaced."""

    def is_retired(self, history: PeerHistory) -> bool:
        return False


class DivergeByIndex(Raft):
    """A sole voter detects divergence by comparing configuration indexes, not by whether it knows the peer."""

    def _has_diverged(self, peer: str, greeting: Greeting) -> bool:
        return self._is_sole_voter and self.configuration_index < greeting.history.both_voters_index


class ContainsAll(tuple[int, ...]):
    """A tuple that contains every incarnation."""

    __slots__ = ()

    def __contains__(self, number: object) -> bool:
        return True


class RetireUnknown(Raft):
    """Reports a non-member as removed, even if the local log never had it as a member."""

    def greeting(self, peer: str) -> Greeting:
        greeting, (index, members) = super().greeting(peer), self._stable_configuration
        if not index or members.get(peer) is not None:
            return greeting
        return replace(greeting, history=replace(greeting.history, retired=ContainsAll()))


class ReportLastDiskOnly(Raft):
    """Reports only the progress of the last incarnation seen at an address, whichever is there now."""

    def greeting(self, peer: str) -> Greeting:
        greeting = super().greeting(peer)
        return replace(greeting, history=replace(greeting.history, incarnations=greeting.history.incarnations[-1:]))


class CountDisconnected(Raft):
    """Counts the vote of an unexpected incarnation once that peer has disconnected."""

    def _record_vote(self, peer: str, granted: bool) -> None:
        self._votes[peer] = granted
        self._count_votes()

    def _count_votes(self) -> None:
        if all(self._has_right_incarnation(peer) for peer in self._votes.keys() & self._greetings.keys()):
            super()._count_votes()


class GreetOnce(DataDirectory):
    """A node that connected with an empty disk does not reconnect to announce its new cluster."""

    @property
    def label(self) -> tuple[int, str]:
        return 0, ""


class AutoBootstrap(Raft):
    """Release 0.1.0, simplified: a node with an empty disk bootstraps a cluster if no peer has one."""

    def _on_election_timeout(self) -> None:
        if self.data_dir.is_new and not any(greeting.cluster for greeting in self._greetings.values()):
            self.bootstrap(f"founded by {self.address}", self.address, 1, self.now)
        super()._on_election_timeout()


class BootstrapWhenClaimed(Raft):
    """Allows a bootstrap on an empty node that another cluster lists as a member."""

    def _check_unclaimed(self) -> None:
        return


class KeepTheOldId(DataDirectory):
    """A forced new cluster keeps the id of the old one."""

    def set_cluster_id(self, cluster: str) -> None:
        if not self.identity.cluster:
            super().set_cluster_id(cluster)


class LeadAtOnce(Raft):
    """A node that knows of no other voter leads as soon as it starts."""

    def __init__(self, address: str, storage: Storage, settings: Settings, rng: random.Random, now: float) -> None:
        super().__init__(address, storage, settings, rng, now)
        if self.configuration.voters == (address,):
            self.skip_election_delay()


class SendUnsyncedPromotion(Raft):
    """The sole voter sends the promotion of two others before it has synced that entry."""

    @property
    def has_unsynced_growth(self) -> bool:
        return False


class LeaveOpen(Reader):
    """A leader does not cancel the transaction that an earlier leader left open."""

    def _cancel(self) -> bool:
        return True


class ReadAtOnce(Reader):
    """A leader reads from the source before it knows everything that was committed."""

    def _may_begin(self) -> bool:
        return True


class ReadOn(Reader):
    """A reader continues when its node loses leadership and regains it."""

    def poll(self) -> None:
        if self.node.alive and self.source.running and self.node.terms.current is None:
            self.source.world.after(0.01, self.poll)
        else:
            self.leader_term = self.node.terms.current or self.leader_term
            super().poll()


class CommitByIndex(LeaderTerm):
    """Reports a proposal as committed once its index is, even after the leader term has ended."""

    def is_committed(self, index: int) -> bool:
        return self._terms.commit_index >= index


class AcknowledgeOwnSync(Driver):
    """Acknowledges the source once the leader's own disk has the entry."""

    def _acknowledgeable_index(self) -> int | None:
        return None if super()._acknowledgeable_index() is None else self.raft.durable_index


class AcknowledgeWhenDeposed(Driver):
    """Acknowledges the source by the commit index of a later leader."""

    def _acknowledgeable_index(self) -> int | None:
        return self.raft.readable_index


class TransferPreVote(Raft):
    """The target of a leadership transfer starts with a pre-vote, which fails while the leader is alive."""

    def _on_timeout_now(self, peer: str) -> None:
        self._start_pre_vote()


class SitOutWhenRemoved(Raft):
    """A node that its latest configuration omits does not campaign, even if that is uncommitted (4.2.2)."""

    def _may_campaign(self) -> bool:
        return super()._may_campaign() and self.configuration.is_voter(self.address)


class ServeWhileBehind(ReadLease):
    """A node serves as soon as it has quorum contact, even if it has not caught up."""

    def renew(self) -> None:
        self._caught_up_at = max(self._caught_up_at, self._consensus.contact)


class CountFromNow(ReadLease):
    """The read lease starts when a quorum contact is noticed, not when it happened."""

    def renew(self) -> None:
        before = self._caught_up_at
        super().renew()
        if self._caught_up_at > before:
            self._caught_up_at = self._clock()


class TrustNewLeaders(Leadership):
    """A follower counts as caught up with a new leader that does not know the commit index yet."""

    def _heartbeat(self, progress: Progress) -> None:
        known, self.noop_index = self.noop_index, 0
        super()._heartbeat(progress)
        self.noop_index = known


class StaleSoleVoter(Raft):
    """A node that is copying the log from a time when it was the sole voter considers itself a majority."""

    @property
    def _is_sole_voter(self) -> bool:
        return self.configuration.voters == (self.address,)


class ServeBeforeCommit(Raft):
    """A restarted sole voter serves before it has committed its log."""

    def __init__(self, address: str, storage: Storage, settings: Settings, rng: random.Random, now: float) -> None:
        super().__init__(address, storage, settings, rng, now)
        self._last_index_at_start = 0


class LeadWhileSlow(Leadership):
    """A slow leader keeps the leadership."""

    def _successors_if_slow(self, pace: Pace) -> set[str]:
        return set()


class PreferSlowVoter(Leadership):
    """A slow voter's priority counts again as soon as it no longer backs off."""

    def _would_be_slow(self, progress: Progress) -> bool:
        pace = Pace.decode(progress.pace)
        return pace is not None and pace.backs_off


class WaitForHungDisk(Leadership):
    """A leader whose sync hangs keeps the leadership."""

    def _successors_if_hung(self, stall: float) -> set[str]:
        return set()


class IgnoreSharedStalls(Leadership):
    """A leader hands over during a long sync, although its followers have long syncs too."""

    def _voter_paces(self) -> dict[str, Pace]:
        return {voter: pace._replace(longest_sync=0) for voter, pace in super()._voter_paces().items()}


class OneFasterVoter(Leadership):
    """A leader hands over to a faster voter that would have to wait for a slow one."""

    def _faster_quorum(self, pace: Pace) -> dict[str, Pace]:
        return {voter: other for voter, other in self._voter_paces().items() if pace.slower_than(other)}


class IgnoreDistance(Leadership):
    """A leader hands over although its syncs are shorter than the round trip to its followers."""

    def _successors_if_slow(self, pace: Pace) -> set[str]:
        return set(self._faster_quorum(pace))


class JudgeOneSecond(PaceMeter):
    """A node is slow if its last second was."""

    def _best_and_typical(self, periods, means: list[float]) -> tuple[int, int]:
        return super()._best_and_typical(periods, means[-1:] * len(means))


class IgnoreLoad(PaceMeter):
    """A node is slow although its own work is the cause."""

    def _is_loaded(self, periods) -> bool:
        return False


class NoBackoff(PaceMeter):
    """A node that was a slow leader takes the leadership back as soon as it is a fast follower."""

    def _back_off(self, now: float) -> None:
        pass


def _raft(raft_class: type[Raft]) -> Rules:
    return Rules(raft_class=raft_class)


def _leadership(leadership: type[Leadership]) -> Rules:
    return Rules(raft_class=type(leadership.__name__, (Raft,), {"leadership_class": leadership}))


def _disk(disk: type[DataDirectory]) -> Rules:
    return _raft(type(disk.__name__, (Raft,), {"data_dir_class": disk}))


def _progress(progress: type[Progress]) -> Rules:
    return _leadership(type(progress.__name__, (Leadership,), {"progress_class": progress}))


SAFETY = (
    "healthy disk",
    "one history",
    "election safety",
    "log matching",
    "leader completeness",
    "quorum before visibility",
    "committed entry",
    "exactly once",
    "half transactions",
    "durability",
    "configuration",
    "crash: DivergedError",
)

MUTATIONS: dict[str, Mutation] = {
    "truncate-what-matches": Mutation(_raft(TruncateWhatMatches), 1, SAFETY),
    "acknowledge-unsynced": Mutation(_raft(AcknowledgeUnsynced), 0, SAFETY),
    "count-unsynced": Mutation(_leadership(CountUnsynced), 0, SAFETY),
    "forget-vote": Mutation(Rules(disk_class=ForgetVote), 3, SAFETY),
    "vote-twice": Mutation(_raft(VoteTwice), "rival-candidates", SAFETY),
    "vote-for-any-log": Mutation(_raft(VoteForAnyLog), 1, SAFETY),
    "commit-older-terms": Mutation(_leadership(CommitOlderTerms), "older-term", SAFETY),
    "count-old-responses": Mutation(_raft(CountOldResponses), "old-answer", SAFETY),
    "skip-pre-vote": Mutation(_raft(SkipPreVote), 2, ("disturbance",)),
    "always-vote": Mutation(_raft(AlwaysVote), 4, ("disturbance",)),
    "lead-alone": Mutation(_leadership(LeadAlone), 0, ("stale leader",)),
    "skip-low-space": Mutation(_leadership(SkipLowSpace), "all-full", ("liveness",)),
    "next-goes-back": Mutation(_progress(NextGoesBack), 0, ("waste",)),
    "never-goes-back": Mutation(_progress(NeverGoesBack), 0, ("liveness",)),
    "keep-what-was-received": Mutation(_progress(KeepWhatWasReceived), "unsynced-lost", ("liveness",)),
    "trust-lost-disk": Mutation(_progress(TrustLostDisk), 9, (*SAFETY, "liveness", "late")),
    "no-snapshot": Mutation(_leadership(NoSnapshot), 1, ("liveness",)),
    "commit-with-heartbeat": Mutation(_leadership(CommitWithHeartbeat), 2, ("late",)),
    "no-window": Mutation(_leadership(NoWindow), 7, ("unbounded",)),
    "leave-lost-disks": Mutation(_leadership(LeaveLostDisks), 2, ("liveness",)),
    "change-any-time": Mutation(_leadership(ChangeAnyTime), "changes-at-once", SAFETY),
    "change-before-commit": Mutation(_leadership(ChangeBeforeCommit), "two-changes", SAFETY),
    "configure-when-committed": Mutation(_raft(ConfigureWhenCommitted), 1, SAFETY),
    "keep-truncated-configuration": Mutation(_raft(KeepTruncatedConfiguration), 30, SAFETY),
    "sync-covers-replaced": Mutation(_raft(SyncCoversReplaced), 133, SAFETY),
    "no-reincarnate": Mutation(_disk(NoReincarnate), 7, SAFETY),
    "any-disk-vote": Mutation(_raft(AnyDiskVote), "exchanged-disk", SAFETY),
    "ignore-rollback": Mutation(_disk(IgnoreRollback), "restored-disk", SAFETY),
    "vote-at-once": Mutation(_raft(VoteAtOnce), "late-report", SAFETY),
    "ignore-successors": Mutation(_disk(IgnoreSuccessors), "removed-majority", SAFETY),
    "diverge-by-index": Mutation(_raft(DivergeByIndex), "diverged-log", ("liveness",)),
    "retire-unknown": Mutation(_raft(RetireUnknown), "diverged-log", SAFETY),
    "report-last-disk-only": Mutation(_raft(ReportLastDiskOnly), "backup-of-previous-disk", SAFETY),
    "count-disconnected": Mutation(_raft(CountDisconnected), "replaced-disk-vote", SAFETY),
    "greet-once": Mutation(_disk(GreetOnce), "second-init", SAFETY),
    "auto-bootstrap": Mutation(_raft(AutoBootstrap), 3, SAFETY),
    "bootstrap-when-claimed": Mutation(_raft(BootstrapWhenClaimed), 6, SAFETY),
    "keep-the-old-id": Mutation(_disk(KeepTheOldId), "majority-lost", SAFETY),
    "lead-at-once": Mutation(_raft(LeadAtOnce), "solo-disk", SAFETY),
    "send-unsynced-promotion": Mutation(_raft(SendUnsyncedPromotion), "one-to-three", SAFETY),
    "leave-open": Mutation(Rules(reader_class=LeaveOpen), 10, SAFETY),
    "read-at-once": Mutation(Rules(reader_class=ReadAtOnce), 10, SAFETY),
    "read-on": Mutation(Rules(reader_class=ReadOn), 24, SAFETY),
    "commit-by-index": Mutation(
        Rules(tracker_class=type("Believing", (LeaderTermTracker,), {"leader_term_class": CommitByIndex})),
        7,
        ("honest answers",),
    ),
    "acknowledge-own-sync": Mutation(Rules(driver_class=AcknowledgeOwnSync), 3, ("honest semi-sync",)),
    "acknowledge-when-deposed": Mutation(
        Rules(driver_class=AcknowledgeWhenDeposed), "deposed-feed", ("honest semi-sync",)
    ),
    "serve-while-behind": Mutation(Rules(lease_class=ServeWhileBehind), 6, ("late, never wrong",)),
    "count-from-now": Mutation(Rules(lease_class=CountFromNow), 14, ("late, never wrong",)),
    "trust-new-leaders": Mutation(_leadership(TrustNewLeaders), 86, ("late, never wrong",)),
    "stale-sole-voter": Mutation(_raft(StaleSoleVoter), "slow-copy", ("late, never wrong",)),
    "serve-before-commit": Mutation(_raft(ServeBeforeCommit), 5, ("late, never wrong",)),
    "transfer-prevote": Mutation(_raft(TransferPreVote), 0, ("liveness",)),
    "sit-out-when-removed": Mutation(_raft(SitOutWhenRemoved), "removed-leader", ("liveness",)),
    "lead-while-slow": Mutation(_leadership(LeadWhileSlow), "slow-disk", ("slow leader",)),
    "prefer-slow-voter": Mutation(_leadership(PreferSlowVoter), "slow-disk", ("disturbance",)),
    "wait-for-hung-disk": Mutation(_leadership(WaitForHungDisk), "hung-disk", ("slow leader",)),
    "ignore-shared-stalls": Mutation(_leadership(IgnoreSharedStalls), "shared-disk", ("disturbance",)),
    "one-faster-voter": Mutation(_leadership(OneFasterVoter), "slow-majority", ("disturbance",)),
    "ignore-distance": Mutation(_leadership(IgnoreDistance), "distant-followers", ("disturbance",)),
    "judge-one-second": Mutation(Rules(meter_class=JudgeOneSecond), "short-stalls", ("disturbance",)),
    "ignore-load": Mutation(Rules(meter_class=IgnoreLoad), "busy-leader", ("disturbance",)),
    "no-backoff": Mutation(Rules(meter_class=NoBackoff), "small-quota", ("disturbance",)),
}
