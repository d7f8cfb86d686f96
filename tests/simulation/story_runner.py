"""The runner of ``stories/*.txt``: small Raft scenarios that are both documentation and tests.

A line that starts with ``>`` is a command. Below it are the messages that the real code then sends, and the nodes
whose state changed; `make docs` regenerates those lines. Elections happen only on command. Heartbeats and repeated
messages are left out.

::

    > cluster n1 n2 n3           create a cluster, led by the first node
    > machines n1 n2 n3          create nodes with empty disks
    > begin cluster at n1        bootstrap a cluster on an empty node
    > add n2 n3, remove n3       change the membership at the leader
    > write a b                  write at the newest leader; or: write a at n1. Use each text only once
    > stand n2                   campaign, as if no node had heard from a leader recently
    > hand over to n2            transfer leadership
    > cut n1 from n2 n3, heal    hold back messages in both directions; deliver them
    > kill n1, power off n1, start n1
    > empty disk for n3, copy disk of n3, old disk for n3
    > wait 5                     let 5 seconds pass
"""

from collections.abc import Iterator, Sequence
from pathlib import Path

from kingbus_node.raft.configuration import Configuration, MemberRole
from kingbus_node.raft.messages import (
    Append,
    AppendReply,
    Entry,
    Install,
    Kind,
    Message,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)

from .cases import ScriptedWorld
from .disk import Image, bytes_of
from .world import Node, Rules, role_of

STORIES = sorted((Path(__file__).parent / "stories").glob("*.txt"))
_STEP_SECONDS = 0.5
"""Seconds to run after each command, enough for all messages that it causes."""


def parse_story(text: str) -> Iterator[tuple[str, bool]]:
    """Yield a story's commands (with True) and comments (with False), skipping the generated lines."""
    for line in text.splitlines():
        if line.startswith(">"):
            yield line, True
        elif line.startswith("#"):
            yield line, False


class StoryRunner:
    """The runner of one story on the Kingbus Raft core."""

    def __init__(self, rules: Rules | None = None) -> None:
        self._rules = rules or Rules()
        self.world: ScriptedWorld
        self._states: dict[str, str] = {}
        self._messages: list[str] = []
        self._last_acks: dict[tuple[str, str], str] = {}  # the last acknowledgement between each pair of nodes
        self._refusals: list[str] = []
        self._copies: dict[str, Image] = {}

    def run(self, text: str) -> str:
        """Run a story, and return its text with a regenerated transcript."""
        written: list[str] = []
        for line, is_command in parse_story(text):
            if not is_command:
                written.append(line)
                continue
            written += ["", line]
            self._execute(line[1:].split())
            written += [
                *self._messages,
                *(f"  refused: {refusal}" for refusal in self._refusals),
                *self._state_changes(),
            ]
            self._messages.clear()
            self._refusals.clear()
        written += ["", "In the end:", *(f"{_name(address):4}{state}" for address, state in self._states.items())]
        return "\n".join(written) + "\n"

    def _execute(self, words: Sequence[str]) -> None:
        """Execute one command."""
        match words:
            case ["cluster" | "machines" as what, *names]:
                self.world = ScriptedWorld(len(names), self._rules, bootstrap=what == "machines", empty=True)
                self.world.on_arrival = self._record_message
                self.world.on_refusal = self._refusals.append
                if what == "cluster":
                    self._campaign(names[0])
                    self.world.run(_STEP_SECONDS)
                    self._messages.clear()
            case ["begin", "cluster", "at", name]:
                self.world.bootstrap(_address(name))
            case ["add", *names]:
                for name in names:
                    if _address(name) not in self.world.disks:
                        self.world.add_machine(_address(name))
                        self.world.start(_address(name))
                        self.world.run(_STEP_SECONDS)
                    self.world.join(self._leader(), _address(name))
                    self.world.run(_STEP_SECONDS)
            case ["remove", name]:
                self.world.remove(self._leader(), _address(name))
            case ["write", *texts, "at", name]:
                self._write(self.world.nodes[_address(name)], texts)
            case ["write", *texts]:
                self._write(self._leader(), texts)
            case ["stand", name]:
                self._campaign(name)
            case ["hand", "over", "to", name]:
                leader = self._leader()
                self.world.act(leader, lambda: leader.raft.transfer(_address(name), self.world.clock(leader)))
            case ["cut", name, "from", *others]:
                self.world.hold(_address(name), *map(_address, others))
                for other in others:
                    self.world.hold(_address(other), _address(name))
            case ["heal"]:
                self.world.network.heal()
            case ["kill", name]:
                self.world.kill(_address(name), power=False)
            case ["power", "off", name]:
                self.world.kill(_address(name), power=True)
            case ["start", name]:
                self.world.start(_address(name))
            case ["empty", "disk", "for", name]:
                self.world.change_disk(_address(name))
            case ["copy", "disk", "of", name]:
                self._copies[name] = self.world.disks[_address(name)].image()
            case ["old", "disk", "for", name]:
                self.world.change_disk(_address(name), self._copies[name])
            case ["wait", seconds]:
                self.world.run(float(seconds))
            case _:
                raise ValueError(f"unknown story command {' '.join(words)!r}: see {__name__}")
        self.world.run(_STEP_SECONDS)

    def _leader(self) -> Node:
        leader = self.world.leader()
        if leader is None:
            raise ValueError("there is no leader")
        return leader

    def _campaign(self, name: str) -> None:
        self.world.campaign(_address(name))

    def _write(self, node: Node, texts: Sequence[str]) -> None:
        def write() -> int:
            return [self.world.offer(node, node.terms.leader_term(), f"={text}".encode()) for text in texts][-1]

        self.world.act(node, write)

    # The transcript

    def _record_message(self, sender: str, receiver: str, message: Message) -> None:
        text = self._describe(message, sender, receiver)
        if isinstance(message, AppendReply) and not message.rejected:
            if self._last_acks.get((sender, receiver)) == text:
                return
            self._last_acks[sender, receiver] = text
        line = f"  {_name(sender)} to {_name(receiver)}: {text}"
        if text and line not in self._messages:
            self._messages.append(line)

    def _describe(self, message: Message, sender: str, receiver: str) -> str:
        match message:
            case PreVote():
                return f"would you vote for me in term {message.term}?"
            case Vote():
                return f"vote for me in term {message.term}"
            case PreVoteReply() | VoteReply():
                yes = "yes" if isinstance(message, VoteReply) else "yes, I would"
                return yes if message.granted else self._vote_refusal(sender, receiver)
            case TimeoutNow():
                return "stand for election"
            case Install():
                return f"begin behind entry {message.index}"
            case Append() if message.entries:
                return f"add {' '.join(map(_title, message.entries))}"
            case Append() if message.prev_index:
                return f"do you have {self._entry(sender, message.prev_index)}?"
            case Append() if not message.clock:
                return f"{self._entry(sender, message.commit)} is committed"
            case AppendReply() if message.term > self.world.nodes[receiver].raft.term:
                return f"your term is over, this is {message.term}"
            case AppendReply() if message.rejected:
                return "no, I have not"
            case AppendReply() if message.match:
                return f"I have {self._entry(sender, message.match)} on my disk"
        return ""

    def _vote_refusal(self, voter: str, candidate: str) -> str:
        """Describe why a vote was refused."""
        raft, disks = self.world.nodes[voter].raft, self.world.disks
        if raft._has_leader():
            return "no, I lead" if raft.is_leader else f"no, I follow {_name(raft.leader or '')}"
        mine, yours = (disks[address].entry(disks[address].last_index) for address in (voter, candidate))
        if mine is not None and (yours is None or (mine.term, mine.index) > (yours.term, yours.index)):
            return f"no, I have {_title(mine)}"
        return "no"

    def _entry(self, address: str, index: int) -> str:
        entry = self.world.disks[address].entry(index)
        return f"entry {index}" if entry is None else _title(entry)

    def _state_changes(self) -> list[str]:
        """Return a line for each node whose state has changed."""
        now = {address: self._state(address) for address in sorted(self.world.disks)}
        changes = [f"{_name(address):4}{state}" for address, state in now.items() if self._states.get(address) != state]
        self._states = now
        return changes

    def _state(self, address: str) -> str:
        node, disk = self.world.nodes.get(address), self.world.disks[address]
        if node is None:
            return "is off"
        raft = node.raft
        held = [entry for index in range(disk.first_index, disk.last_index + 1) if (entry := disk.entry(index))]
        committed = [_title(entry) for entry in held if entry.index <= raft.readable_index and entry.kind is Kind.DATA]
        rest = [_title(entry) for entry in held if entry.index > raft.readable_index and entry.kind is Kind.DATA]
        if raft.is_leader:
            what = f"leads in term {raft.term}"
        elif not disk.identity().cluster:
            what = "belongs to no cluster"
        elif raft.leader:
            what = f"follows {_name(raft.leader)}"
        else:
            what = "has no leader"
        role = role_of(raft, address)
        if raft.data_dir.identity.cluster and (role is not MemberRole.VOTER or not raft.data_dir.admitted):
            what += ", without a vote"
        log = f": {' '.join(committed)}" if committed else ""
        return f"{what}{log}" + (f", not committed: {' '.join(rest)}" if rest else "")


def _address(name: str) -> str:
    return f"{name}:1"


def _name(address: str) -> str:
    return address.partition(":")[0]


def _title(entry: Entry) -> str:
    if entry.kind is Kind.NOOP:
        return f"(term {entry.term} begins)"
    if entry.kind is Kind.DATA:
        return bytes_of(entry).decode().removeprefix("=")
    members = Configuration.decode(bytes_of(entry)).members
    voters = [_name(member.address) for member in members if member.role is MemberRole.VOTER]
    learners = [_name(member.address) for member in members if member.role is not MemberRole.VOTER]
    return f"({' '.join(voters)} vote{', without ' + ' '.join(learners) if learners else ''})"
