"""Every rule switched off, one at a time: the simulator must notice.

A mutation is a subclass with one method changed, put in the place of the real class by ``Rules``. Nothing in the code
under test knows of it. Each names a seed or a plot that fails with it, and so do the docstrings of the rules.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

from kingbus_node.cluster.leader_term import Reign, Reigns
from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.core import Raft
from kingbus_node.raft.incarnation import Greeting, OwnDisk, Remembered
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.messages import Append, AppendReply, Entry, Kind, Message
from kingbus_node.raft.progress import Mode, Progress
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Storage
from kingbus_node.serve.read_lease import Fence
from kingbus_node.store.durable import HardState

from .disk import Disk
from .source import Reader
from .world import Rules


@dataclass(frozen=True, slots=True)
class Mutation:
    """A rule that is switched off.

    :param rules: the classes to run with
    :param story: a seed that fails, or the name of a plot
    :param expected: how the message of the violation may begin
    """

    rules: Rules
    story: int | str
    expected: tuple[str, ...]


class TruncateWhatMatches(Raft):
    """Correction 2: deletes everything behind the leader's previous entry before looking at what was sent."""

    def _on_append(self, peer: str, message: Append) -> None:
        behind = message.prev_index + 1
        if self.commit_index < behind <= self.storage.last_index and message.prev_index:
            self._truncate_from(behind)
        super()._on_append(peer, message)


class AcknowledgeUnsynced(Raft):
    """Correction 4, the follower's side."""

    def _acknowledged(self) -> int:
        return self._received


class CountUnsynced(Leadership):
    """Correction 4, the leader's side."""

    def _match(self, voter: str) -> int:
        return self._storage.last_index if voter == self._raft.address else super()._match(voter)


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

    def _up_to_date(self, last_index: int, last_term: int) -> bool:
        return True


class CommitOlderTerms(Leadership):
    """Commits entries of earlier terms by counting (3.6.2)."""

    def _of_this_term(self, index: int) -> bool:
        return True


class BelieveOldAnswers(Raft):
    """Counts answers that were given in an earlier term."""

    def _is_current(self, message: Message) -> bool:
        return isinstance(message, AppendReply) or super()._is_current(message)


class StandAtOnce(Raft):
    """Correction 6: elections without asking first."""

    def _before_election(self) -> None:
        self._stand(transferred=False)


class HelpAnybody(Raft):
    """Grants pre-votes and votes although the leader is in touch (4.2.3)."""

    def _has_leader(self) -> bool:
        return False


class LeadAlone(Leadership):
    """Correction 7: never steps down for lack of a majority."""

    def quorum_lost(self) -> bool:
        return False


class SpareTheFull(Leadership):
    """Sends nothing to those who have little room, although too few others are left."""

    def crowded(self) -> bool:
        return False


class NextGoesBack(Progress):
    """Correction 1: the next index goes back to what was acknowledged."""

    def acknowledge(self, match: int, received: int) -> None:
        super().acknowledge(match, received)
        self.next = self.received + 1


class NeverGoesBack(Progress):
    """Correction 3: a rejection does not move the next index back for good."""

    def reject(self, rejected: int, next_index: int) -> None:
        if self.mode is Mode.PROBE:
            self.asked = False


class KeepWhatWasReceived(Progress):
    """Takes what a follower held only in memory to be still there after it was away."""

    def connect(self, last_index: int) -> None:
        received = self.received
        super().connect(last_index)
        self.received = received


class TrustLostDisk(Progress):
    """Takes what a lost disk acknowledged to be on the new one."""

    def replaced(self, incarnation: int) -> None:
        self.incarnation = incarnation


class NoSnapshot(Leadership):
    """Correction 10: nothing for a follower that needs purged entries."""

    def _send_snapshot(self, progress: Progress) -> None:
        return


class CommitWithHeartbeat(Leadership):
    """Correction 11: followers learn of commits when something is sent anyway."""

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
    """Does not make learners of voters that lost their disk."""

    def _tend_members(self) -> None:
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

    def _configured(self, entries: Sequence[Entry]) -> None:
        self._pending = [*getattr(self, "_pending", []), *(e for e in entries if e.kind is Kind.CONFIGURATION)]

    def commit_to(self, index: int) -> None:
        super().commit_to(index)
        pending: list[Entry] = getattr(self, "_pending", [])
        self._pending = [e for e in pending if e.index > self.commit_index]
        super()._configured([e for e in pending if e.index <= self.commit_index])


class KeepTruncatedConfiguration(Raft):
    """A configuration stays in effect when its entry is deleted."""

    def _truncate_from(self, index: int) -> None:
        kept = list(self._configurations)
        super()._truncate_from(index)
        self._configurations = [(min(at, index - 1), configuration) for at, configuration in kept]


class SyncCoversReplaced(Raft):
    """Takes a sync that began before a truncation to cover what came in the place of the deleted entries."""

    def _truncate_from(self, index: int) -> None:
        syncing = self._syncing
        super()._truncate_from(index)
        self._syncing = syncing


class NobodyForgets(OwnDisk):
    """A node that lost its disk goes on under the old one's number, as if nothing had happened."""

    def configured(self, configuration: Configuration) -> None:
        member = configuration.get(self._address)
        if member is not None and member.incarnation:
            self._save(replace(self.identity, incarnation=member.incarnation))
        super().configured(configuration)

    def is_behind(self, remembered: Remembered, term: int) -> bool:
        return False


class TakeAnyDisk(Raft):
    """Counts the vote of a disk that the cluster does not know at that address."""

    def _is_known(self, peer: str) -> bool:
        return True


class BelieveRestoredDisks(OwnDisk):
    """A disk that went back in time goes on as if nothing had happened."""

    def is_behind(self, remembered: Remembered, term: int) -> bool:
        return False


class VoteAtOnce(Raft):
    """A node that was started votes before others could have said that its disk was further."""

    def __init__(self, address: str, storage: Storage, settings: Settings, dice: random.Random, now: float) -> None:
        super().__init__(address, storage, settings, dice, now)
        self._listens_until = now


class IgnoreSuccessors(OwnDisk):
    """A disk that another one has taken the place of goes on with what it holds."""

    def is_retired(self, remembered: Remembered) -> bool:
        return False


class BelieveInLength(Raft):
    """An only voter goes by where the others' membership stands, and not by whether it has heard of them."""

    def _is_beside(self, peer: str, greeting: Greeting) -> bool:
        return self._is_alone and self.configuration_index < greeting.remembered.both_vote_by


class Everybody(tuple[int, ...]):
    """Every number is among them."""

    __slots__ = ()

    def __contains__(self, number: object) -> bool:
        return True


class BelieveAnyLog(Raft):
    """Who is no member by somebody's log takes himself for removed, although that log has never heard of him."""

    def greeting(self, peer: str) -> Greeting:
        said, (index, members) = super().greeting(peer), self._settled
        if not index or members.get(peer) is not None:
            return said
        return replace(said, remembered=replace(said.remembered, retired=Everybody()))


class TellOfTheLastDisk(Raft):
    """A node says how far the last disk was that it has heard of at a place, whichever is there now."""

    def greeting(self, peer: str) -> Greeting:
        said = super().greeting(peer)
        return replace(said, remembered=replace(said.remembered, disks=said.remembered.disks[-1:]))


class CountWhoeverLeft(Raft):
    """The vote of a disk that the cluster does not know counts once its connection is gone."""

    def _on_any_vote(self, peer: str, granted: bool) -> None:
        self._votes[peer] = granted
        self._count_votes()

    def _count_votes(self) -> None:
        if all(self._is_known(peer) for peer in self._votes.keys() & self._greetings.keys()):
            super()._count_votes()


class GreetOnce(OwnDisk):
    """Who was greeted by an empty disk is not told that it belongs to a cluster now."""

    @property
    def label(self) -> tuple[int, str]:
        return 0, ""


class FoundWhenEmpty(Raft):
    """Release 0.1.0, in short: who finds its disk empty and hears of no cluster begins one."""

    def _lost_leader(self) -> None:
        if self.disk.is_new and not any(greeting.cluster for greeting in self._greetings.values()):
            self.begin_cluster(f"founded by {self.address}", self.address, 1, self.now)
        super()._lost_leader()


class FoundAlthoughClaimed(Raft):
    """A cluster may begin on an empty disk that another one counts among its members."""

    def _check_unclaimed(self) -> None:
        return


class KeepTheOldId(OwnDisk):
    """A cluster that begins again is not told apart from the one before."""

    def enter(self, cluster: str) -> None:
        if not self.identity.cluster:
            super().enter(cluster)


class LeadAtOnce(Raft):
    """A node that knows of no other voter leads as soon as it starts."""

    def __init__(self, address: str, storage: Storage, settings: Settings, dice: random.Random, now: float) -> None:
        super().__init__(address, storage, settings, dice, now)
        if self.configuration.voters == (address,):
            self.hurry()


class TellOfTheThirdAtOnce(Raft):
    """The second and the third voter hear that they vote before it is on the first one's disk."""

    @property
    def leaps(self) -> bool:
        return False


class LeaveOpen(Reader):
    """A leader does not cancel what an earlier one left open."""

    def _cancel(self) -> bool:
        return True


class ReadAtOnce(Reader):
    """A leader reads from the source before all that was ever committed is known to it."""

    def _may_begin(self) -> bool:
        return True


class ReadOn(Reader):
    """A reader goes on when its node has lost its leadership and leads again."""

    def look(self) -> None:
        if self.node.alive and self.source.running and self.node.reigns.current is None:
            self.source.world.after(0.01, self.look)
        else:
            self.reign = self.node.reigns.current or self.reign
            super().look()


class BelieveTheIndex(Reign):
    """Whatever is committed at the index of a proposal is taken for the proposal, also after the leadership."""

    def is_committed(self, index: int) -> bool:
        return self._reigns.commit_index >= index


class AskToTakeOver(Raft):
    """A node that the leader hands over to asks for pre-votes, which nobody grants while the leader is there."""

    def _on_timeout_now(self, peer: str) -> None:
        self._before_election()


class SitOutWhenRemoved(Raft):
    """A node that its latest configuration leaves out does not stand for election, committed or not (4.2.2)."""

    def _may_stand(self) -> bool:
        return super()._may_stand() and self.configuration.is_voter(self.address)


class ServeWhenInTouch(Fence):
    """A node serves as soon as it hears of a majority, whatever it still lacks."""

    def look(self) -> None:
        self._level_at = max(self._level_at, self._consensus.contact)


class CountFromNow(Fence):
    """The time without a quorum counts from when a contact was noticed here."""

    def look(self) -> None:
        before = self._level_at
        super().look()
        if self._level_at > before:
            self._level_at = self._clock()


class BelieveNewLeaders(Leadership):
    """Who hears a leader is level with it, before it knows itself what is committed."""

    def _heartbeat(self, progress: Progress) -> None:
        known, self.noop_index = self.noop_index, 0
        super()._heartbeat(progress)
        self.noop_index = known


class AloneInThePast(Raft):
    """A node that copies the log from a time when it was the only voter takes itself for a majority."""

    @property
    def _is_alone(self) -> bool:
        return self.configuration.voters == (self.address,)


class ServeWhatIsKnown(Raft):
    """An only voter that was started serves before it has committed what it holds."""

    def __init__(self, address: str, storage: Storage, settings: Settings, dice: random.Random, now: float) -> None:
        super().__init__(address, storage, settings, dice, now)
        self._found_here = 0


def _raft(raft_class: type[Raft]) -> Rules:
    return Rules(raft_class=raft_class)


def _leadership(leadership: type[Leadership]) -> Rules:
    return Rules(raft_class=type(leadership.__name__, (Raft,), {"leadership_class": leadership}))


def _disk(disk: type[OwnDisk]) -> Rules:
    return _raft(type(disk.__name__, (Raft,), {"disk_class": disk}))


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
    "vote-twice": Mutation(_raft(VoteTwice), 145, SAFETY),
    "vote-for-any-log": Mutation(_raft(VoteForAnyLog), 1, SAFETY),
    "commit-older-terms": Mutation(_leadership(CommitOlderTerms), "older-term", SAFETY),
    "believe-old-answers": Mutation(_raft(BelieveOldAnswers), "old-answer", SAFETY),
    "stand-at-once": Mutation(_raft(StandAtOnce), 2, ("disturbance",)),
    "help-anybody": Mutation(_raft(HelpAnybody), 3, ("disturbance",)),
    "lead-alone": Mutation(_leadership(LeadAlone), 0, ("stale leader",)),
    "spare-the-full": Mutation(_leadership(SpareTheFull), "all-full", ("liveness",)),
    "next-goes-back": Mutation(_progress(NextGoesBack), 0, ("waste",)),
    "never-goes-back": Mutation(_progress(NeverGoesBack), 0, ("liveness",)),
    "keep-what-was-received": Mutation(_progress(KeepWhatWasReceived), "forgotten-memory", ("liveness",)),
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
    "nobody-forgets": Mutation(_disk(NobodyForgets), 7, SAFETY),
    "take-any-disk": Mutation(_raft(TakeAnyDisk), "exchanged-disk", SAFETY),
    "believe-restored-disks": Mutation(_disk(BelieveRestoredDisks), "restored-disk", SAFETY),
    "vote-at-once": Mutation(_raft(VoteAtOnce), "told-too-late", SAFETY),
    "ignore-successors": Mutation(_disk(IgnoreSuccessors), "removed-majority", SAFETY),
    "believe-in-length": Mutation(_raft(BelieveInLength), "second-history", ("liveness",)),
    "believe-any-log": Mutation(_raft(BelieveAnyLog), "second-history", SAFETY),
    "tell-of-the-last-disk": Mutation(_raft(TellOfTheLastDisk), "backup-of-the-disk-before", SAFETY),
    "count-whoever-left": Mutation(_raft(CountWhoeverLeft), "vote-of-a-stranger", SAFETY),
    "greet-once": Mutation(_disk(GreetOnce), "second-order", SAFETY),
    "found-when-empty": Mutation(_raft(FoundWhenEmpty), 3, SAFETY),
    "found-although-claimed": Mutation(_raft(FoundAlthoughClaimed), 6, SAFETY),
    "keep-the-old-id": Mutation(_disk(KeepTheOldId), "majority-lost", SAFETY),
    "lead-at-once": Mutation(_raft(LeadAtOnce), "first-days", SAFETY),
    "tell-of-the-third-at-once": Mutation(_raft(TellOfTheThirdAtOnce), "one-to-three", SAFETY),
    "leave-open": Mutation(Rules(reader_class=LeaveOpen), 3, SAFETY),
    "read-at-once": Mutation(Rules(reader_class=ReadAtOnce), 10, SAFETY),
    "read-on": Mutation(Rules(reader_class=ReadOn), 24, SAFETY),
    "believe-the-index": Mutation(
        Rules(reigns_class=type("Believing", (Reigns,), {"reign_class": BelieveTheIndex})), 7, ("honest answers",)
    ),
    "serve-when-in-touch": Mutation(Rules(fence_class=ServeWhenInTouch), 3, ("late, never wrong",)),
    "count-from-now": Mutation(Rules(fence_class=CountFromNow), 40, ("late, never wrong",)),
    "believe-new-leaders": Mutation(_leadership(BelieveNewLeaders), 47, ("late, never wrong",)),
    "alone-in-the-past": Mutation(_raft(AloneInThePast), "copied-past", ("late, never wrong",)),
    "serve-what-is-known": Mutation(_raft(ServeWhatIsKnown), 5, ("late, never wrong",)),
    "ask-to-take-over": Mutation(_raft(AskToTakeOver), 0, ("liveness",)),
    "sit-out-when-removed": Mutation(_raft(SitOutWhenRemoved), "removed-leader", ("liveness",)),
}
