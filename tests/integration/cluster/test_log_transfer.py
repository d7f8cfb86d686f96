"""Nodes without a log, or with one too old, copy segments from the leader as files, and join even after purges."""

import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node, new_deadline
from unit.store.samples import Source

from kingbus_node.api.cluster import CopyProgress
from kingbus_node.cluster import log_transfer
from kingbus_node.cluster.log_transfer import SegmentServer
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.entry import Entry
from kingbus_node.store.errors import StoreError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segment import log_path
from kingbus_node.store.transfer import CopyError, SegmentOffer, SegmentReceiver, segment_offers
from kingbus_node.store.verify import verify

SEGMENT = 32 << 10
ELECTION_TIMEOUT = 6.0
"""Election timeout, long enough that the leader does not change on a busy machine."""


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path, segment_bytes=SEGMENT) as lab:
        yield lab


class SegmentedCluster:
    """Three nodes whose log has many segments and source files."""

    def __init__(self, lab: Lab, **options: object) -> None:
        self.lab = lab
        self.source = Source()
        self.nodes = lab.start_cluster(3, copy_behind=10, election_timeout=ELECTION_TIMEOUT, **options)
        self.put([self.source.flavor(), self.source.file()])
        lab.settle()  # a node that starts late would have no log yet, and would copy it
        self.write_files(8)

    @property
    def leader(self) -> Node:
        return self.lab.leader()

    def put(self, entries: list[Entry]) -> None:
        """Commit the entries. The leader does not change in these tests."""
        leader = self.leader
        assert leader.cluster.leader_term().wait_committed(
            leader.cluster.leader_term().propose(entries), new_deadline()
        )

    def write_files(self, count: int) -> None:
        for _ in range(count):
            self.put([self.source.transaction((79, 500, 31)) for _ in range(60)])
            self.put([self.source.end_of_file(), self.source.file()])

    def purge(self, file_id: int) -> None:
        self.put([self.leader.log.purge_entry(file_id)])
        assert self.leader.log.first_index > 1

    def follower(self) -> Node:
        return next(node for node in self.nodes if node is not self.leader)

    def assert_same_files(self, node: Node) -> None:
        """Assert that the node's log equals the leader's, in its entries and in its segment files."""
        self.lab.check_equal()
        leader = self.leader
        # The leader may append a member's name or role at any time. A segment that was replicated as entries records
        # different sync points, but has the same length.
        wait_until(
            lambda: segment_offers(node.log) == segment_offers(leader.log),
            TIMEOUT,
            "segments of the same entries and the same lengths",
            interval=0.005,
        )
        wait_until(lambda: node.log.state == leader.log.state, TIMEOUT, "the same state", interval=0.005)
        views = [LogReader(one.directory) for one in (node, leader)]
        assert len({tuple(view.files()) for view in views}) == 1
        assert len({str(view.purged()) for view in views}) == 1
        assert node.cluster.copying is None
        assert not (node.directory / "incoming").exists()


def wipe(node: Node) -> None:
    node.stop()
    shutil.rmtree(node.directory)


def copies(caplog: pytest.LogCaptureFixture) -> int:
    return sum("bytes of the log from" in record.getMessage() for record in caplog.records)


@pytest.mark.parametrize("purged", [0, 5])
@pytest.mark.long(but="0")
def test_a_wiped_node_copies_the_log(lab: Lab, caplog: pytest.LogCaptureFixture, purged: int) -> None:
    caplog.set_level("INFO")
    cluster = SegmentedCluster(lab)
    if purged:
        cluster.purge(purged)
    node = cluster.follower()
    wipe(node)
    node.start()
    cluster.write_files(1)
    cluster.assert_same_files(node)
    assert copies(caplog) == 1
    assert node.log.first_index == cluster.leader.log.first_index
    wait_until(
        lambda: all(m.role == "voter" for m in cluster.leader.cluster.members()),
        TIMEOUT,
        "it votes again",
        interval=0.005,
    )
    node.stop()
    node.start()
    cluster.write_files(1)
    cluster.assert_same_files(node)


def test_a_new_node_joins_after_purges(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    cluster = SegmentedCluster(lab)
    cluster.purge(6)
    address = lab.network.add_proxy()
    node = lab.add(address, copy_behind=10, election_timeout=ELECTION_TIMEOUT).start()
    cluster.leader.cluster.membership.add(node.name, address, deadline=new_deadline())
    cluster.write_files(1)
    wait_until(lambda: node.log.last_index > 0, TIMEOUT, "it has a log", interval=0.005)
    cluster.assert_same_files(node)
    assert copies(caplog) == 1


def test_node_offline_beyond_retention_copies_the_log(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    cluster = SegmentedCluster(lab)
    node = cluster.follower()
    lab.settle()
    node.stop()
    cluster.write_files(6)
    cluster.purge(13)
    node.start()
    cluster.write_files(1)
    cluster.assert_same_files(node)
    assert copies(caplog) == 1


def test_interrupted_copy_resumes(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SegmentedCluster(lab, copy_rate=30 << 10)  # the copy takes ten seconds, and is inspected after two
    monkeypatch.setattr(log_transfer, "_BLOCK", 4096)
    node = cluster.follower()
    wipe(node)
    seen: list[CopyProgress] = []

    def under_way() -> bool:
        progress = node.cluster.copying
        if progress is not None and progress.done_bytes > 2 * SEGMENT:
            seen.append(progress)
        return bool(seen)

    node.start()
    wait_until(under_way, TIMEOUT, "a part is copied", interval=0.005)
    assert seen[0].done_bytes < seen[0].total_bytes
    assert seen[0].peer in (cluster.leader.name, cluster.leader.address)  # the address, until the name is known
    assert node.cluster.suspended or node.log.last_index == 0
    node.stop()
    held = sorted((node.directory / "incoming").glob("*.log"))
    assert held
    stamps = [path.stat().st_mtime_ns for path in held]
    for other in cluster.nodes:
        other.cluster._segments._rate = 0
    node.start()
    cluster.assert_same_files(node)
    assert [(node.directory / path.name).stat().st_mtime_ns for path in held] == stamps


def test_failed_copy_falls_back_to_entry_replication(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SegmentServer, "serve", lambda *_: None)
    monkeypatch.setattr(log_transfer, "_ATTEMPTS", 1)
    cluster = SegmentedCluster(lab)
    cluster.purge(5)
    node = cluster.follower()
    wipe(node)
    node.start()
    lab.settle()
    assert str(LogReader(node.directory).state().executed) == str(cluster.leader.log.state.executed)
    assert list(LogReader(node.directory).files()) == list(LogReader(cluster.leader.directory).files())
    assert (node.cluster.failure, node.cluster.copying) == (None, None)
    assert node.log.first_index == cluster.leader.log.retained_index, "it begins with the oldest source file itself"


def test_partial_copy_is_deleted_after_fallback_to_entries(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SegmentedCluster(lab)
    cluster.purge(5)
    node = cluster.follower()
    wipe(node)
    whole, copied = log_transfer._read, list[SegmentOffer]()

    def cut(
        connection: socket.socket, answers: BinaryIO, receiver: SegmentReceiver, offer: SegmentOffer, offset: int
    ) -> Iterator[int]:
        if copied:
            raise ConnectionResetError("the leader is gone")
        copied.append(offer)
        return whole(connection, answers, receiver, offer, offset)

    monkeypatch.setattr(log_transfer, "_read", cut)
    monkeypatch.setattr(log_transfer, "_ATTEMPTS", 1)
    node.start()
    lab.settle()
    assert copied
    cluster.write_files(1)
    wait_until(lambda: not (node.directory / "incoming").exists(), TIMEOUT, "what was copied is gone", interval=0.005)
    cluster.write_files(1)
    lab.settle()
    assert str(LogReader(node.directory).state().executed) == str(cluster.leader.log.state.executed)


def test_a_small_log_is_not_copied(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    lab.start_cluster(3)
    for number in range(5):
        lab.write(f"entry {number}")
    lab.check_equal()
    assert "copying the log" not in caplog.text


def corrupt(node: Node, first_index: int) -> bytes:
    """Flip a bit in the middle of a segment, and return the original content."""
    path = log_path(node.directory, first_index)
    good = path.read_bytes()
    with path.open("r+b") as file:
        file.seek(len(good) // 2)
        file.write(bytes([good[len(good) // 2] ^ 1]))
    return good


def test_corrupt_segment_is_repaired_from_peer(lab: Lab) -> None:
    """As in `kingbus verify --repair`. Open readers continue and get the correct bytes."""
    cluster = SegmentedCluster(lab)
    lab.settle()
    node = cluster.follower()
    reader = LogReader(node.directory)
    offer = segment_offers(node.log)[2]
    corrupt(node, offer.first_index)
    assert [damage.file for damage in verify(node.directory).damages] == [f"{offer.first_index:020}.log"]
    other = next(one for one in cluster.nodes if one is not node)
    corrupt(other, offer.first_index)  # a peer with a corrupt copy cannot help, and is notified
    wait_until(lambda: all(m.reachable for m in node.cluster.members()), TIMEOUT, "it can ask both", interval=0.005)
    assert node.cluster.repairer.repair_segment(offer.first_index) in {
        one.name for one in cluster.nodes if one is not node
    }
    assert verify(node.directory).damages == []
    cursor = reader.cursor(offer.first_index)
    while cursor.next_index <= offer.last_index:
        assert cursor.read(1 << 20) is not None
    node.log.read(offer.last_index)
    with pytest.raises(StoreError, match="no segment begins with"):
        node.cluster.repairer.repair_segment(offer.first_index + 1)
    for one in cluster.nodes:
        if one is not node:
            one.stop()
    wait_until(
        lambda: not any(m.reachable for m in node.cluster.members() if m.address != node.address),
        TIMEOUT,
        "alone",
        interval=0.005,
    )
    with pytest.raises(CopyError, match="no other member is connected"):
        node.cluster.repairer.repair_segment(offer.first_index)


def test_leader_that_sends_corrupt_entries_is_notified_and_repaired(lab: Lab) -> None:
    """Only the receiver can detect the corruption, because the sender does not read what it sends."""
    cluster = SegmentedCluster(lab)
    lab.settle()
    behind = cluster.follower()
    behind.stop()
    held = behind.log.last_index
    cluster.write_files(3)
    leader = cluster.leader
    lab.settle(*(node for node in cluster.nodes if node is not behind))
    segments = [segment.first_index for segment in leader.log.segment_files() if segment.first_index > held]
    assert len(segments) > 2
    for first in segments:
        corrupt(leader, first)
    behind.start()
    cluster.assert_same_files(behind)
    wait_until(lambda: verify(leader.directory).damages == [], TIMEOUT, "the leader is mended, too", interval=0.005)


def test_copy_from_corrupt_leader_succeeds_after_repair(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    cluster = SegmentedCluster(lab)
    lab.settle()
    node, leader = cluster.follower(), cluster.leader
    wipe(node)
    corrupt(leader, segment_offers(leader.log)[1].first_index)
    node.start()
    cluster.assert_same_files(node)
    assert verify(node.directory).damages == []
    assert verify(leader.directory).damages == []
    assert "failed verification" in caplog.text
