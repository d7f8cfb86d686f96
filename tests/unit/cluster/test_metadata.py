"""Concurrent updates of the cluster metadata never overwrite each other, also across a change of leader."""

import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.clusters.lab import Lab, new_deadline
from support.single_node import start_single_member
from unit.cluster.fake_leader_term import FakeLeaderTerm
from unit.source.harness import MemoryLog

from kingbus_node.cluster.metadata import MetadataWriter
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import (
    ConsensusClosedError,
    DeadlineError,
    NotLeaderError,
)
from kingbus_node.store import durable
from kingbus_node.store.entry import Entry, Json
from kingbus_node.store.log import Log


class Lazy(MemoryLog):
    """A log that appends proposals at once, and commits them only when a caller waits."""

    def __init__(self) -> None:
        super().__init__()
        self.waiting: list[Entry] = []

    def propose(self, entries: Sequence[Entry]) -> int:
        self.waiting += entries
        return len(self.waiting)

    def wait_committed(self, index: int, deadline: float) -> bool:
        for entry in self.waiting:
            self.folded.metadata |= entry.meta.json or {}
        self.waiting.clear()
        return super().wait_committed(index, deadline)


def adds(name: str, metadata: Mapping[str, Json]) -> dict[str, Json]:
    """Return an update that adds a name to a list in the metadata."""
    names = metadata.get("names")
    return {"names": [*(names if isinstance(names, list) else ()), name]}


def test_concurrent_updates_are_serialized() -> None:
    log = Lazy()
    metadata, leader_term = MetadataWriter(log), FakeLeaderTerm(log)

    def slow(latest: Mapping[str, Json]) -> dict[str, Json]:
        with ThreadPoolExecutor(1) as other, pytest.raises(DeadlineError):
            other.submit(metadata.update, leader_term, lambda now: adds("b", now), time.monotonic()).result()
        return adds("a", latest)

    metadata.update(leader_term, slow, new_deadline())
    metadata.update(leader_term, lambda now: adds("b", now), new_deadline())
    leader_term.barrier(0)
    assert log.state.metadata["names"] == ["a", "b"]


def test_update_sees_earlier_updates_that_were_not_awaited() -> None:
    log = Lazy()
    metadata, leader_term = MetadataWriter(log), FakeLeaderTerm(log)
    for name in "abc":
        metadata.update(leader_term, lambda now, name=name: adds(name, now), new_deadline())  # type: ignore[misc]
    leader_term.barrier(0)
    assert log.state.metadata["names"] == ["a", "b", "c"]


def test_update_is_not_proposed_after_the_leader_term_ends() -> None:
    log = Lazy()
    leader_term = FakeLeaderTerm(log)

    def overtaken(latest: Mapping[str, Json]) -> dict[str, Json]:
        leader_term.ended = True
        return adds("a", latest)

    with pytest.raises(NotLeaderError):
        MetadataWriter(log).update(leader_term, overtaken, new_deadline())
    assert log.waiting == []


def test_nothing_is_proposed_when_nothing_changes() -> None:
    log = Lazy()
    assert MetadataWriter(log).update(FakeLeaderTerm(log), lambda _: {}, new_deadline()) is None
    assert log.waiting == []


def test_update_waits_for_pending_entries_to_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    release = threading.Event()
    fdatasync = durable.fdatasync

    def slow(number: int) -> None:
        assert release.wait(60)
        fdatasync(number)

    log = Log.open(tmp_path)
    cluster = start_single_member(log)
    metadata, leader_term = MetadataWriter(log), cluster.leader_term()
    monkeypatch.setattr(durable, "fdatasync", slow)
    metadata.update(leader_term, lambda now: adds("a", now), new_deadline())
    with pytest.raises(DeadlineError, match="not committed in time: check that the cluster has a quorum"):
        metadata.update(leader_term, lambda now: adds("b", now), time.monotonic() + 0.05)
    release.set()
    index = metadata.update(leader_term, lambda now: adds("b", now), new_deadline())
    assert index is not None
    assert leader_term.wait_committed(index, new_deadline())
    assert log.state.metadata["names"] == ["a", "b"]
    cluster.close()
    with pytest.raises(ConsensusClosedError):
        leader_term.barrier(new_deadline())
    log.close()


def test_only_the_leader_has_a_leader_term(tmp_path: Path) -> None:
    with Lab(tmp_path) as lab:
        nodes = lab.start_cluster(3)
        leader = lab.leader()
        follower = next(node for node in nodes if node is not leader)
        wait_until(lambda: follower.cluster.leader, 30, "the follower to hear of the leader")
        with pytest.raises(NotLeaderError) as refused:
            follower.cluster.leader_term()
        assert refused.value.leader == leader.name
        assert leader.cluster.leader_term().term == leader.cluster.term
