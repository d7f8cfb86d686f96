"""A single-node cluster: the guarantees that consensus gives to the source reader."""

import errno
import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.single_node import start_single_member
from unit.store.samples import Source, append, executed

from kingbus_node.admin import status as admin_status
from kingbus_node.cluster import cluster as clusters
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.configuration import Configuration, Member
from kingbus_node.raft.errors import (
    ConsensusClosedError,
    ConsensusFailedError,
    RaftError,
)
from kingbus_node.store import durable
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.store.errors import InvalidEntryError
from kingbus_node.store.install import IDENTITY_NAME
from kingbus_node.store.log import Log
from kingbus_node.util.addresses import Address


def soon() -> float:
    return time.monotonic() + 30


def await_quorum_contact(consensus: Cluster) -> None:
    """Wait for quorum contact. It expires after an election timeout, so a stalled loop must renew it first."""
    wait_until(lambda: consensus.has_quorum_contact, 30, "it to be in touch with itself")


@pytest.fixture
def log(tmp_path: Path) -> Iterator[Log]:
    log = Log.open(tmp_path)
    yield log
    log.close()


class SlowDisk:
    """A patched fdatasync that counts its calls and blocks until it is released."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.calls = 0
        self.reached = threading.Semaphore(0)
        self.gate = threading.Semaphore(0)
        self._real = os.fdatasync
        monkeypatch.setattr(durable, "fdatasync", self._sync)

    def _sync(self, fd: int) -> None:
        self.calls += 1
        self.reached.release()
        assert self.gate.acquire(timeout=30)
        self._real(fd)


def test_proposals_are_committed_in_order(log: Log) -> None:
    consensus = start_single_member(log)
    source = Source()
    start = last = consensus.last_index
    for group in ([source.flavor(), source.file()], *([source.transaction()] for _ in range(50))):
        last = consensus.leader_term().propose(group)
    assert last == consensus.last_index == start + 52
    assert consensus.leader_term().wait_committed(last, soon())
    assert (consensus.commit_index, log.durable_index, log.visible_index) == (last, last, last)
    assert (consensus.is_leader, consensus.leader, consensus.failure) == (True, "alone", None)
    await_quorum_contact(consensus)
    assert str(log.state.executed) == executed(50)
    consensus.close()


def test_commit_waits_for_fsync_and_proposals_share_one(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    """Design promise 2, with a single disk."""
    consensus = start_single_member(log)
    source = Source()
    start = consensus.commit_index
    disk = SlowDisk(monkeypatch)
    first = consensus.leader_term().propose([source.flavor(), source.file()])
    assert disk.reached.acquire(timeout=30)
    last = first
    for _ in range(100):
        last = consensus.leader_term().propose([source.transaction()])
    assert not consensus.leader_term().wait_committed(first, time.monotonic() + 0.05)
    assert (consensus.commit_index, log.visible_index) == (start, start)
    disk.gate.release()
    assert consensus.leader_term().wait_committed(first, soon())
    assert disk.reached.acquire(timeout=30)
    assert consensus.commit_index < last
    disk.gate.release()
    assert consensus.leader_term().wait_committed(last, soon())
    assert disk.calls == 2
    monkeypatch.undo()
    consensus.close()


def test_commit_listeners_run_after_entries_become_visible(log: Log) -> None:
    consensus = start_single_member(log)
    notified: list[tuple[int, int]] = []
    consensus.add_commit_listener(lambda index: notified.append((index, log.visible_index)))
    source = Source()
    consensus.leader_term().propose([source.flavor(), source.file()])
    last = consensus.leader_term().propose([source.transaction()])
    assert consensus.leader_term().wait_committed(last, soon())
    consensus.close()
    assert notified[-1] == (last, last)
    assert all(visible >= index for index, visible in notified)


def test_propose_waits_while_too_much_is_in_flight(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise 9: a slow disk slows the source down instead of filling the memory."""
    log = Log.open(tmp_path)
    consensus = Cluster(log, "alone", ClusterOptions(min_free_bytes=0, max_in_flight=10_000))
    wait_until(lambda: consensus.is_leader, 30, "the only member to lead")
    source = Source()
    assert consensus.leader_term().wait_committed(
        consensus.leader_term().propose([source.flavor(), source.file()]), soon()
    )
    disk = SlowDisk(monkeypatch)
    first = consensus.leader_term().propose([source.transaction((50_000,))])  # more than the limit, but alone
    assert disk.reached.acquire(timeout=30)
    done = threading.Event()

    def second() -> None:
        consensus.leader_term().propose([source.transaction()])
        done.set()

    thread = threading.Thread(target=second)
    thread.start()
    assert not done.wait(0.1)
    assert consensus.commit_index == first - 1
    disk.gate.release()
    assert done.wait(30)
    disk.gate.release()
    thread.join()
    assert consensus.leader_term().wait_committed(first + 1, soon())
    monkeypatch.undo()
    consensus.close()
    log.close()


def test_refused_proposals_do_not_count_as_in_flight(tmp_path: Path) -> None:
    log = Log.open(tmp_path)
    cluster = Cluster(log, "alone", ClusterOptions(min_free_bytes=0, max_in_flight=10_000))
    wait_until(lambda: cluster.is_leader, 30, "the only member to lead")
    try:
        with ThreadPoolExecutor(1) as pool:
            for _ in range(20):
                with pytest.raises(InvalidEntryError):  # no source file has begun
                    pool.submit(cluster.leader_term().propose, [Source().transaction((1000,))]).result(60)
            assert pool.submit(cluster.leader_term().propose, [Source().flavor()]).result(60)
    finally:
        cluster.close()
        log.close()


def test_single_node_restarts_without_its_identity_file(tmp_path: Path) -> None:
    """No other node has the log. This must work repeatedly, even when the log names an earlier incarnation."""
    source = Source()
    for number in range(3):
        log = Log.open(tmp_path)
        consensus = start_single_member(log)
        first = [source.transaction()] if number else [source.flavor(), source.file()]
        assert consensus.leader_term().wait_committed(consensus.leader_term().propose(first), soon())
        assert str(log.state.executed) == executed(number)
        consensus.close()
        log.close()
        (tmp_path / IDENTITY_NAME).unlink()


def test_single_node_refuses_the_log_of_a_networked_cluster(tmp_path: Path) -> None:
    log = Log.open(tmp_path)
    others = Configuration(tuple(Member(f"127.0.0.{number}:1", incarnation=number) for number in (1, 2, 3)))
    append(log, [Entry(Kind.CONFIGURATION, meta=Meta(members=others.encode()))], 1)
    with pytest.raises(RaftError, match="belongs to a networked cluster"):
        Cluster(log, "alone", ClusterOptions(min_free_bytes=0))
    log.close()


def test_synced_entries_are_committed_at_the_next_start(tmp_path: Path) -> None:
    log = Log.open(tmp_path)
    start_single_member(log).close()
    source = Source()
    append(log, [source.flavor(), source.file(), source.transaction()], log.last_term)
    log.sync()
    last, committed = log.last_index, log.commit_index
    log.close()
    log = Log.open(tmp_path)
    assert log.commit_index == committed < last
    consensus = start_single_member(log)
    assert log.commit_index > last
    assert str(log.state.executed) == executed(1)
    consensus.close()
    log.close()


def test_fsync_failure_reaches_all_proposers_and_waiters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = Log.open(tmp_path)
    consensus = Cluster(log, "alone", ClusterOptions(min_free_bytes=0, max_in_flight=10_000))
    wait_until(lambda: consensus.is_leader, 30, "the only member to lead")
    source = Source()
    assert consensus.leader_term().wait_committed(
        consensus.leader_term().propose([source.flavor(), source.file()]), soon()
    )
    reached, gate = threading.Event(), threading.Event()

    def failing(_fd: int) -> None:
        reached.set()
        assert gate.wait(30)
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(durable, "fdatasync", failing)
    index = consensus.leader_term().propose([source.transaction((9_000,))])
    assert reached.wait(30)
    caught: list[Exception] = []

    def waiting() -> None:
        try:
            consensus.leader_term().wait_committed(index, soon())
        except ConsensusFailedError as error:
            caught.append(error)

    def proposing() -> None:
        try:
            consensus.leader_term().propose([source.transaction((9_000,))])
        except ConsensusFailedError as error:
            caught.append(error)

    threads = [threading.Thread(target=waiting), threading.Thread(target=proposing)]
    for thread in threads:
        thread.start()
    gate.set()
    for thread in threads:
        thread.join(30)
    assert len(caught) == 2
    assert "Input/output error" in str(caught[0])
    assert (consensus.is_leader, consensus.leader) == (False, None)
    assert consensus.failure is not None
    assert log.visible_index == index - 1
    with pytest.raises(ConsensusFailedError):
        consensus.leader_term().propose([source.transaction()])
    monkeypatch.undo()
    consensus.close()
    log.close()


def test_write_failure_during_membership_change_stops_consensus(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    logs = Log.open(tmp_path / "a"), Log.open(tmp_path / "b")
    options = ClusterOptions(listen=Address("127.0.0.1", 0), min_free_bytes=0)
    consensus, other = (clusters.Cluster(log, name, options) for log, name in zip(logs, "ab", strict=True))
    consensus.bootstrapper.bootstrap(deadline=soon())
    wait_until(lambda: consensus.commit_index > 0, 30, "it to lead")

    def failing(*_: object) -> int:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "pwritev", failing)
    with pytest.raises(ConsensusFailedError, match="Input/output error"):
        consensus.membership.add("b", other.address, role="learner", deadline=soon())
    wait_until(lambda: consensus.failure is not None, 30, "the consensus to end")
    assert not consensus.is_leader
    monkeypatch.undo()
    for cluster, log in zip((consensus, other), logs, strict=True):
        cluster.close()
        log.close()


def test_invalid_entry_is_refused_and_changes_nothing(log: Log) -> None:
    consensus = start_single_member(log)
    last = consensus.last_index
    with pytest.raises(InvalidEntryError, match="flavor"):
        consensus.leader_term().propose([Source().file()])
    assert consensus.last_index == last
    source = Source()
    assert consensus.leader_term().wait_committed(
        consensus.leader_term().propose([source.flavor(), source.file()]), soon()
    )
    consensus.close()


def test_close_commits_pending_proposals_and_refuses_new_ones(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clusters, "CLOSE_SECONDS", 60.0)  # however slow the disk is
    consensus = start_single_member(log)
    leader_term = consensus.leader_term()
    source = Source()
    leader_term.propose([source.flavor(), source.file()])
    last = leader_term.propose([source.transaction() for _ in range(500)])
    consensus.close()
    consensus.close()
    assert log.commit_index == last
    assert leader_term.wait_committed(last, soon())
    with pytest.raises(ConsensusClosedError):
        leader_term.propose([source.transaction()])
    with pytest.raises(ConsensusClosedError):
        leader_term.wait_committed(last + 1, soon())


def test_suspended_single_node_keeps_quorum_contact(log: Log) -> None:
    """No other node can have newer entries, so this one may serve replicas."""
    consensus = start_single_member(log)
    consensus.suspend("its disk is full")
    wait_until(lambda: not consensus.is_leader, 30, "it to step down")
    await_quorum_contact(consensus)
    consensus.suspend(None)
    wait_until(lambda: consensus.is_leader, 30, "it to lead again")
    consensus.close()


def test_the_placeholder_address_is_neither_logged_nor_shown(log, caplog):
    caplog.set_level("INFO")
    consensus = start_single_member(log)
    try:
        assert [member.address for member in admin_status.members(consensus)] == [""]
    finally:
        consensus.close()
    assert "this node" in caplog.text
    assert "nowhere" not in caplog.text
