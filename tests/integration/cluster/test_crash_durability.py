"""Real processes are killed repeatedly while they write. Every committed entry survives, exactly once and in the same
order on every node.
"""

import os
import random
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clusters.founders import create_founder
from support.clusters.lab import TIMEOUT, contents, notes
from support.paths import TESTS

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader

ROUNDS = 3
"""Rounds per kind of fault. ``KINGBUS_KILL_ROUNDS`` overrides it."""


class Member:
    """A cluster member in its own process."""

    def __init__(self, directory: Path, number: int, address: str, members: list[str]) -> None:
        self.name = f"node-{number}"
        self.directory = directory / self.name
        self.committed: list[str] = []
        self._address = address
        create_founder(self.directory, address, members)
        self._errors = (directory / f"{self.name}.log").open("ab")
        self.process: subprocess.Popen[str]
        self._reader: threading.Thread

    def start(self) -> None:
        port = self._address.rpartition(":")[2]
        command = [sys.executable, "-m", "support.clusters.member", str(self.directory), self.name, self._address, port]
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
            env={**os.environ, "PYTHONPATH": f"{TESTS}{os.pathsep}{TESTS.parent / 'node'}"},
        )
        self._reader = threading.Thread(target=self._read, args=(self.process,))
        self._reader.start()

    def _read(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        for line in process.stdout:
            if line.endswith("\n"):
                self.committed.append(line.removeprefix("committed ").strip())

    def kill(self) -> None:
        self.process.kill()
        self._end()

    def stop(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.close()
        self._end()
        assert self.process.returncode == 0

    def _end(self) -> None:
        self.process.wait(120)
        self._reader.join(120)
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.close()
        self.process.stdout.close()

    def close(self) -> None:
        if self.process.poll() is None:
            self.kill()
        self._errors.close()


class Trio:
    """A cluster of three member processes."""

    def __init__(self, directory: Path, addresses: list[str]) -> None:
        self.members = [Member(directory, i, address, addresses) for i, address in enumerate(addresses, 1)]
        for member in self.members:
            member.start()

    def count(self) -> int:
        return sum(len(member.committed) for member in self.members)

    def wait_commits(self, count: int = 100) -> Member:
        """Wait for `count` more commits, and return the member that reported most of them: the leader."""
        before = {member.name: len(member.committed) for member in self.members}
        goal = self.count() + count
        wait_until(lambda: self.count() >= goal, TIMEOUT, f"{count} more commits", interval=0.005)
        return max(self.members, key=lambda member: len(member.committed) - before[member.name])


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[Trio]:
    ports = [ReservedPort() for _ in range(3)]
    trio = Trio(tmp_path, [f"127.0.0.1:{port.number}" for port in ports])
    yield trio
    for member in trio.members:
        member.close()


@pytest.mark.timeout(1200)  # every round starts processes, which is slow on a busy machine
def test_committed_entries_survive_kills_and_pauses(trio: Trio) -> None:
    rounds = int(os.environ.get("KINGBUS_KILL_ROUNDS", ROUNDS))
    rng = random.Random(7)
    plan = [kind for kind in ("leader", "follower", "all", "frozen leader") for _ in range(rounds)]
    rng.shuffle(plan)
    for kind in plan:
        leader = trio.wait_commits()
        others = [member for member in trio.members if member is not leader]
        if kind == "frozen leader":  # it resumes believing that it is still the leader
            os.kill(leader.process.pid, signal.SIGSTOP)
            before = sum(len(member.committed) for member in others)
            wait_until(
                lambda b=before, o=others: sum(len(m.committed) for m in o) > b,
                TIMEOUT,
                "another one leads",
                interval=0.005,
            )
            os.kill(leader.process.pid, signal.SIGCONT)
            continue
        victims = {"leader": [leader], "follower": [rng.choice(others)], "all": trio.members}[kind]
        for victim in victims:
            victim.kill()
        if kind != "all" and rng.random() < 0.7:
            trio.wait_commits()
        for victim in victims:
            victim.start()
    trio.wait_commits()
    for member in trio.members:
        member.stop()
    check(trio)


def check(trio: Trio) -> None:
    """Compare the three logs with each other, and with the reported commits."""
    logs = [Log.open(member.directory) for member in trio.members]
    try:
        shortest = min((contents(log) for log in logs), key=len)
        for log in logs:
            assert contents(log)[: len(shortest)] == shortest, "the logs differ"
        longest = max((notes(log) for log in logs), key=len)
    finally:
        for log in logs:
            log.close()
    assert len(set(longest)) == len(longest), "something was committed twice"
    for member in trio.members:
        positions = {text: place for place, text in enumerate(longest)}
        assert not [text for text in member.committed if text not in positions], "what was committed is gone"
        order = [positions[text] for text in member.committed]
        assert order == sorted(order)
        reader = LogReader(member.directory)
        assert reader.state().metadata["note"] in positions
        reader.close()
