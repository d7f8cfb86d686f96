"""Run the same stories on pysyncobj instead of the Kingbus Raft core: ``python -m tests.simulation --core pysyncobj``.

This is the evidence for docs/decisions/0010, which explains why Kingbus does not use that library. Run it again for
each new release. The library is unmodified and runs in virtual time; only its clock and sockets are replaced. Its
journals are real files. It never syncs, so a power failure keeps only what the kernel has written back: here, nothing
from the last 30 seconds.

A command that pysyncobj has no equivalent for (restored disks, explicit bootstrap) ends the story.
"""

import logging
import pickle
import shutil
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import pysyncobj.syncobj
from pysyncobj import SyncObj, SyncObjConf, replicated
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from .story_runner import parse_story

_TICK: Final = 0.02
_STEP_SECONDS: Final = 1.0
_NEVER: Final = 1e9
_WRITEBACK_SECONDS: Final = 30.0
"""Seconds after which Linux writes back dirty pages (``vm.dirty_expire_centisecs``)."""


def texts_in(entries: Iterable[tuple[bytes, int, int]]) -> list[str]:
    """Return the texts in these entries, skipping the library's internal entries."""
    commands = (command for command, _, _ in entries if command[:1] == b"\0")
    return [pickle.loads(command[1:])[1][0] for command in commands]  # noqa: S301 - pickled by this process


class Notes(SyncObj):  # type: ignore[misc]
    """The replicated state: a list of texts."""

    def __init__(self, *arguments: object, **options: object) -> None:
        self.notes: list[str] = []
        super().__init__(*arguments, **options)

    @replicated  # type: ignore[untyped-decorator]
    def add(self, text: str) -> None:
        self.notes.append(text)

    def held(self) -> list[str]:
        """Return all texts in the log, committed or not."""
        return texts_in(self._SyncObj__raftLog[:])

    def campaign(self) -> None:
        """Make the election timeout expire."""
        self._SyncObj__raftElectionDeadline = 0


class Wire(Transport):  # type: ignore[misc]
    """A pysyncobj transport over the simulated network."""

    ready = True

    def __init__(self, runner: PysyncobjRunner, name: str) -> None:
        super().__init__(None, None, [])
        self.runner, self.name = runner, name

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        """Queue a message for the next tick."""
        self.runner.send(self.name, node.id, message)
        return True

    def destroy(self) -> None:
        """Do nothing: there is no socket to close."""


class PysyncobjRunner:
    """The runner of one story on pysyncobj."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.violations: list[str] = []
        self._directory = Path(tempfile.mkdtemp(prefix="kingbus-peer-"))
        self._nodes: dict[str, Notes] = {}
        self._wires: dict[str, Wire] = {}
        self._names: list[str] = []
        self._cut: set[tuple[str, str]] = set()
        self._in_flight: list[tuple[str, str, dict[str, Any]]] = []
        self._committed: list[str] = []
        self._leaders: dict[int, str] = {}
        self._wanted = ""  # the node that the story expects to lead
        self._settled = False  # whether that node has become leader
        self._on_disk: dict[str, list[tuple[float, Path]]] = {}  # timestamped copies of each node's files
        self._states: dict[str, str] = {}
        self._messages: list[str] = []

    def run(self, text: str) -> str:
        """Return the transcript of a story, up to the first unsupported command."""
        clock, pysyncobj.syncobj.monotonicTime = pysyncobj.syncobj.monotonicTime, lambda: self.now
        level = logging.root.manager.disable
        logging.disable(logging.CRITICAL)
        written: list[str] = []
        try:
            for line, is_command in parse_story(text):
                written += ["", line] if is_command else [line]
                if is_command and not self._execute(line[1:].split()):
                    written.append("  (pysyncobj does not support this)")
                    break
                written += [*self._messages, *self._state_changes()] if is_command else []
                self._messages.clear()
            else:
                self._end()
        finally:
            logging.disable(level)
            pysyncobj.syncobj.monotonicTime = clock
            for node in self._nodes.values():
                node.destroy()
            shutil.rmtree(self._directory)
        return "\n".join([*written, *(f"VIOLATION: {item}" for item in self.violations)]) + "\n"

    def _execute(self, words: Sequence[str]) -> bool:
        match words:
            case ["cluster", *names]:
                self._names = names
                for name in names:
                    self._start(name)
                self._campaign(names[0])
                self._messages.clear()
            case ["write", *texts, "at", name]:
                self._write(name, texts)
            case ["write", *texts]:
                leaders = [name for name, node in self._nodes.items() if node._isLeader()]
                if not leaders:
                    self._messages.append("  refused: nobody leads")
                    return True
                self._write(max(leaders, key=lambda name: self._nodes[name]._getTerm()), texts)
            case ["stand", name]:
                self._campaign(name)
            case ["hand", "over", "to", name]:
                self._wanted, self._settled = name, False
                leader = next(node for node in self._nodes.values() if node._isLeader())
                leader.transferLeadership(Node(name))
            case ["cut", name, "from", *others]:
                self._cut |= {pair for other in others for pair in ((name, other), (other, name))}
            case ["heal"]:
                self._cut.clear()
            case ["kill", name]:
                self._stop(name)
            case ["power", "off", name]:
                self._stop(name)
                kept = [copy for time, copy in self._on_disk[name] if time <= self.now - _WRITEBACK_SECONDS]
                shutil.rmtree(self._directory / name)
                shutil.copytree(kept[-1] if kept else self._on_disk[name][0][1], self._directory / name)
            case ["start", name]:
                self._start(name)
            case ["wait", seconds]:
                self._run(float(seconds))
            case _:
                return False
        self._run(_STEP_SECONDS)
        return True

    def _start(self, name: str) -> None:
        directory = self._directory / name
        directory.mkdir(exist_ok=True)
        self._wires[name] = wire = Wire(self, name)
        others = [Node(other) for other in self._names if other != name]
        conf = SyncObjConf(
            autoTick=False, journalFile=str(directory / "journal"), raftMinTimeout=_NEVER, raftMaxTimeout=2 * _NEVER,
            connectionTimeout=2 * _NEVER,
        )  # fmt: skip
        self._nodes[name] = Notes(Node(name), others, conf=conf, transport=wire)
        self._copy(name)
        for other in self._nodes.keys() - {name}:
            wire._onNodeConnected(Node(other))
            self._wires[other]._onNodeConnected(Node(name))

    def _copy(self, name: str) -> None:
        """Save a copy of the node's files, which a later power failure may revert to."""
        copies = self._on_disk.setdefault(name, [])
        target = self._directory / f"{name}-{len(copies)}"
        shutil.copytree(self._directory / name, target)
        copies.append((self.now, target))

    def _stop(self, name: str) -> None:
        self._nodes.pop(name).destroy()
        self._in_flight = [item for item in self._in_flight if name not in item[:2]]
        for other in self._nodes:
            self._wires[other]._onNodeDisconnected(Node(name))

    def _campaign(self, name: str) -> None:
        if 2 * self._reached(name) > len(self._names):  # otherwise it is not expected to win
            self._wanted, self._settled = name, False
        self._nodes[name].campaign()

    def _reached(self, name: str) -> int:
        """Return how many nodes this one can reach, including itself."""
        return sum((name, other) not in self._cut for other in self._nodes)

    def _write(self, name: str, texts: Sequence[str]) -> None:
        for text in texts:
            self._nodes[name].add(text)

    # Time

    def send(self, sender: str, receiver: str, message: dict[str, Any]) -> None:
        if receiver in self._nodes:
            self._in_flight.append((sender, receiver, message))

    def _run(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now += _TICK
            for name in list(self._nodes):
                self._nodes[name].doTick(0)
            due = [item for item in self._in_flight if item[:2] not in self._cut]
            self._in_flight = [
                item for item in self._in_flight if item[:2] in self._cut
            ]  # delivered when the partition heals
            for sender, receiver, message in due:
                self._record_message(sender, receiver, message)
                self._wires[receiver]._onMessageReceived(Node(sender), message)
            self._check()
        for name in self._nodes:
            self._copy(name)

    def _record_message(self, sender: str, receiver: str, message: dict[str, Any]) -> None:
        match message:
            case {"type": "request_vote", "term": term}:
                text = f"vote for me in term {term}"
            case {"type": "response_vote"}:
                text = "yes"
            case {"type": "append_entries", "entries": [_, *_] as entries}:
                text = f"add {' '.join(texts_in(entries)) or '(nothing)'}"
            case {"type": "timeout_now"}:
                text = "stand for election"
            case _:
                return
        self._messages.append(f"  {sender} to {receiver}: {text}")

    # Invariants

    def _check(self) -> None:
        for name, node in self._nodes.items():
            for index, text in enumerate(node.notes):
                if index == len(self._committed):
                    self._committed.append(text)
                elif self._committed[index] != text:
                    self._add_violation(
                        f"{name} has committed {text!r} where {self._committed[index]!r} was committed before"
                    )
            if node._isLeader() and self._leaders.setdefault(node._getTerm(), name) != name:
                self._add_violation(f"{self._leaders[node._getTerm()]} and {name} both lead in term {node._getTerm()}")
        wanted = self._nodes.get(self._wanted)
        if wanted is None or wanted._isLeader():
            self._settled = wanted is not None
        elif self._settled and 2 * self._reached(self._wanted) > len(self._names):
            self._add_violation(f"{self._wanted} is deposed, although it is in touch with a majority")

    def _add_violation(self, text: str) -> None:
        if text not in self.violations:
            self.violations.append(text)

    def _end(self) -> None:
        """End all faults, elect a leader, and check that it has everything that was ever committed."""
        self._cut.clear()
        for name in self._names:
            if name not in self._nodes:
                self._start(name)
        self._wanted = ""
        for name in self._names:
            if not any(node._isLeader() for node in self._nodes.values()):
                self._nodes[name].campaign()
                self._run(_STEP_SECONDS)
        self._run(_STEP_SECONDS)
        for name, node in self._nodes.items():
            held = node.held()
            lost = [text for text in self._committed if text not in held]
            if node._isLeader() and lost:
                self._add_violation(f"{', '.join(lost)} was committed, and is gone: {name} leads without it")

    def _state_changes(self) -> list[str]:
        now = {name: self._state(name) for name in self._names}
        changes = [f"{name:4}{state}" for name, state in now.items() if self._states.get(name) != state]
        self._states = now
        return changes

    def _state(self, name: str) -> str:
        node = self._nodes.get(name)
        if node is None:
            return "is off"
        leader = node._getLeader()
        what = (
            f"leads in term {node._getTerm()}"
            if node._isLeader()
            else f"follows {leader.id}"
            if leader
            else "has no leader"
        )
        committed, rest = node.notes, node.held()[len(node.notes) :]
        return f"{what}{': ' if committed else ''}{' '.join(committed)}" + (
            f", not committed: {' '.join(rest)}" if rest else ""
        )
