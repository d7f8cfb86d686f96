"""Retention on a node: what it purges, what it reports, and what it keeps for replicas."""

import os
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.retention import retention_controller
from unit.cluster.fake_leader_term import FakeLeaderTerm
from unit.retention.node import FakeCluster, Node
from unit.store.samples import UUID, Source, append, executed, new_log, write

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.config.schema import Retention, StorageSettings
from kingbus_node.raft.errors import NotLeaderError
from kingbus_node.retention import controller as keeper_module
from kingbus_node.retention.controller import PurgeUnfinishedError, policy_of
from kingbus_node.retention.disconnected_replicas import DisconnectedReader
from kingbus_node.retention.planner import PurgePlanner
from kingbus_node.retention.policy import Decision, RetentionPolicy
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.store.entry import Entry
from kingbus_node.store.errors import PurgedError, UnknownFileNameError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segment import list_segments
from kingbus_node.store.space import DiskSpace


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path)
    yield node
    node.close()


def names(first: int, last: int = 10) -> list[str]:
    return [f"binlog.{number:06}" for number in range(first, last + 1)]


def test_max_bytes_purges_the_oldest_files_and_their_segments(node: Node) -> None:
    before = node.log.stats()
    decision = node.controller(RetentionPolicy(max_bytes=before.bytes // 2)).run_once()
    after = node.log.stats()
    assert after.bytes <= before.bytes // 2
    assert after.segments == before.segments - decision.segments
    oldest = LogReader(node.directory).oldest_file()
    assert oldest is not None
    assert oldest.start_index == decision.cut
    assert node.files() == names(oldest.id)
    assert str(node.log.state.purged) == executed(10 * (oldest.id - 1))
    assert str(node.log.state.executed) == executed(100)
    assert list_segments(node.directory)[0] <= oldest.start_index
    assert node.controller(RetentionPolicy(max_bytes=before.bytes // 2)).run_once() == Decision(None)


def test_max_age_purges_by_write_time(node: Node) -> None:
    firsts = list_segments(node.directory)
    for first in firsts[:5]:
        os.utime(node.directory / f"{first:020}.log", (time.time() - 1000, time.time() - 1000))
    controller = node.controller(RetentionPolicy(max_age=900))
    decision = controller.run_once()
    assert 0 < decision.segments <= 5
    assert list_segments(node.directory) == firsts[decision.segments :]


def test_one_wrong_clock_expires_nothing(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    controller = node.controller(policy_of(StorageSettings(min_free_bytes=0)))
    now = time.time()
    in_eight_days = now + 8 * 86400
    with monkeypatch.context() as patched:
        patched.setattr(time, "time", lambda: in_eight_days)
        node.source_clock = lambda: now
        assert controller.run_once() == Decision(None)
        node.source_clock = lambda: None
        assert controller.run_once() == Decision(None)
    node.source_clock = lambda: in_eight_days
    assert controller.run_once() == Decision(None)
    monkeypatch.setattr(time, "time", lambda: in_eight_days)
    assert "max_age" in controller.run_once().reason


def test_monotonic_clock_confirms_age_without_the_source_clock(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The source may be stopped, or may allow this account only one connection."""
    controller = node.controller(RetentionPolicy(max_age=900))
    node.source_clock = lambda: None
    assert controller.run_once() == Decision(None)
    clocks = time.time, time.monotonic
    monkeypatch.setattr(time, "time", lambda: clocks[0]() + 1000)
    assert controller.run_once() == Decision(None), "one clock alone says so"
    monkeypatch.setattr(time, "monotonic", lambda: clocks[1]() + 1000)
    assert controller.run_once().segments > 0


def test_segments_written_with_a_slow_clock_do_not_expire_early(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    for first in list_segments(node.directory):
        os.utime(node.directory / f"{first:020}.log", (1000, 1000))
    last_event = int(node.log.records_from(node.log.last_index, node.log.last_index)[0]["timestamp"])
    monkeypatch.setattr(time, "time", lambda: float(last_event + 60))
    assert node.controller(RetentionPolicy(max_age=900)).run_once() == Decision(None)
    monkeypatch.setattr(time, "time", lambda: float(last_event + 2000))
    assert node.controller(RetentionPolicy(max_age=900)).run_once().segments > 0


def test_segment_with_future_mtime_takes_the_age_of_its_successor(node: Node) -> None:
    now = time.time()
    firsts = list_segments(node.directory)
    for number, first in enumerate(firsts[:6]):
        written = now + 1e8 if number in (1, 2, 5) else now - 1000
        os.utime(node.directory / f"{first:020}.log", (written, written))
    ages = [use.age for use in PurgePlanner(node.log).segments(now)]
    assert ages[:5] == pytest.approx([1000] * 5)
    assert ages[5] == ages[6] < 900
    assert node.controller(RetentionPolicy(max_age=900)).run_once().segments >= 3


def test_source_clock_is_queried_when_a_purge_is_due(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """An earlier reading of the source's clock may have been wrong."""
    asked: list[float] = []

    def ask() -> float:
        asked.append(time.time())
        return now

    now = time.time()
    node.source_clock = ask
    controller = node.controller(RetentionPolicy(max_age=900))
    assert controller.run_once() == Decision(None)
    assert not asked
    monkeypatch.setattr(time, "time", lambda: now + 1000)
    assert controller.run_once() == Decision(None)
    assert asked == [now + 1000]


def test_source_clock_is_polled_periodically(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the clock alert would neither fire nor clear after the login."""
    monkeypatch.setattr(keeper_module, "CLOCK_INTERVAL", 0.01)
    asked = threading.Semaphore(0)
    node.source_clock = asked.release
    controller = node.controller(RetentionPolicy())
    controller.start()
    assert asked.acquire(timeout=60)
    assert asked.acquire(timeout=60)
    controller.stop()


def test_background_thread_purges(node: Node) -> None:
    controller = node.controller(RetentionPolicy(max_bytes=1))
    controller.start()
    assert node.cluster.committed.wait(60)
    controller.stop()
    assert node.files() == names(10)


def test_stop_without_start_is_harmless(node: Node) -> None:
    node.controller(RetentionPolicy()).stop()


def test_files_needed_by_a_connected_replica_are_kept(node: Node) -> None:
    node.required_indexes = [node.start_of(7) - 1, node.start_of(9)]
    controller = node.controller(RetentionPolicy(max_bytes=1))
    decision = controller.run_once()
    assert decision.held == node.required_indexes[0]
    assert 1 < LogReader(node.directory).state().oldest_file <= 6
    LogReader(node.directory).cursor(node.required_indexes[0]).close()
    node.required_indexes = []
    assert controller.run_once().held is None
    assert node.files() == names(10)


def test_low_space_purges_files_needed_by_a_connected_replica(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node.required_indexes = [5]
    controller = node.controller(RetentionPolicy(max_bytes=1, min_free_bytes=1000))
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_bavail=1000, f_frsize=1))
    assert controller.run_once().cut is None
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_bavail=999, f_frsize=1))
    assert controller.run_once().forced == 5
    assert node.files() == names(10)
    assert "purging what a connected replica still needs" in caplog.text
    with pytest.raises(PurgedError):
        LogReader(node.directory).cursor(5)


def test_a_purge_to_a_file_leaves_that_one_as_the_oldest(node: Node) -> None:
    controller = node.controller(RetentionPolicy())
    assert controller.purge("binlog.000004", None) == PurgeOutcome("binlog.000004", 3, 0)
    assert node.files() == names(4)
    assert str(node.log.state.purged) == executed(30)
    assert controller.purge("binlog.000004", None) is None
    for name in ("binlog.000003", "binlog.000011", "x", ""):
        with pytest.raises(UnknownFileNameError):
            controller.purge(name, None)
    assert controller.purge("binlog.000010", None) == PurgeOutcome("binlog.000010", 6, 0)
    assert node.files() == names(10)


def test_a_purge_to_a_file_spares_what_a_replica_reads(node: Node) -> None:
    controller = node.controller(RetentionPolicy(keep_for_replicas=False))
    node.required_indexes = [node.start_of(3) + 2]
    assert controller.purge("binlog.000006", None) == PurgeOutcome("binlog.000003", 2, 3)
    assert node.files() == names(3)
    kept = controller.purge("binlog.000006", None)
    assert kept == PurgeOutcome("binlog.000003", 0, 3)
    assert kept.readers == 1
    assert controller.purge("binlog.000003", None) is None


def test_purge_before_a_time_stops_at_the_first_newer_file(node: Node) -> None:
    controller = node.controller(RetentionPolicy())
    stamp = 1_700_000_000
    assert controller.purge(None, stamp + 10) is None
    assert controller.purge(None, stamp + 11) == PurgeOutcome("binlog.000002", 1, 0)
    assert controller.purge(None, stamp + 31) == PurgeOutcome("binlog.000004", 2, 0)
    assert controller.purge(None, time.time()) == PurgeOutcome("binlog.000010", 6, 0)
    assert controller.purge(None, time.time()) is None


def test_new_leader_commits_its_log_before_resolving_a_file_name(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    last = append(node.log, [node.source.end_of_file(), node.source.file()], 1)
    node.log.sync()

    def catch_up(_leader_term: FakeLeaderTerm, _deadline: float) -> None:
        node.log.commit(last)

    monkeypatch.setattr(FakeLeaderTerm, "barrier", catch_up)
    assert node.controller(RetentionPolicy()).purge("binlog.000011", None) == PurgeOutcome("binlog.000011", 10, 0)


def test_follower_does_not_purge(node: Node) -> None:
    class Follower:
        is_leader = False

        def leader_term(self) -> FakeLeaderTerm:
            raise NotLeaderError("node-2")

    node.cluster = Follower()
    controller = node.controller(RetentionPolicy(max_bytes=1))
    assert controller.run_once() == Decision(None)
    with pytest.raises(NotLeaderError, match="node-2 is"):
        controller.purge("binlog.000004", None)


def test_uncommitted_purge_is_reported_and_does_not_block_stop(node: Node) -> None:
    class Isolated(FakeCluster):
        def propose(self, entries: Sequence[Entry]) -> int:
            del entries
            return 999

    node.cluster = Isolated(node.log)
    controller = node.controller(RetentionPolicy(max_bytes=1))
    controller.start()
    assert node.cluster.committed.wait(60)
    controller.stop()
    with pytest.raises(PurgeUnfinishedError, match="not committed"):
        controller.purge("binlog.000004", None)


def test_an_empty_log_has_nothing_to_purge(tmp_path: Path) -> None:
    log = Log.open(tmp_path)
    cluster: Any = FakeCluster(log)
    controller = retention_controller(
        log, cluster, RetentionPolicy(max_age=1e-9, max_bytes=0), source_clock=lambda _: time.time()
    )
    assert controller.run_once() == Decision(None)
    assert controller.purge(None, time.time()) is None
    with pytest.raises(UnknownFileNameError):
        controller.purge("binlog.000001", None)
    write(log, Source().flavor())
    assert controller.run_once() == Decision(None)
    log.close()


def test_the_purged_set_is_exact_with_many_servers(tmp_path: Path) -> None:
    """With interleaved GTIDs of many servers, the purged set is exactly the content of the purged files."""
    log, source = new_log(tmp_path, segment_bytes=4096)
    before: list[GtidSet] = [GtidSet()]
    total = GtidSet()
    for number in range(300):
        uuid = f"{number * 7 % 40:08x}{UUID[8:]}"
        gtids = GtidSet.parse(f"{uuid}:{number // 40 + 1}")
        entry = source.transaction()
        write(log, replace(entry, meta=replace(entry.meta, gtids=gtids.encode())))
        total = total | gtids
        if number % 20 == 19:
            write(log, source.end_of_file(), source.file())
            before.append(total.copy())
    cluster: Any = FakeCluster(log)
    controller = retention_controller(log, cluster, RetentionPolicy(), source_clock=lambda _: time.time())
    for file_id in (2, 5, 11, 16):
        controller.purge(f"binlog.{file_id:06}", None)
        assert log.state.purged == before[file_id - 1]
        assert LogReader(tmp_path).purged() == before[file_id - 1]
    log.close()
    log = Log.open(tmp_path)
    assert log.state.purged == before[15]
    log.close()


def test_planner_cache_follows_purged_segments(node: Node) -> None:
    planner = PurgePlanner(node.log)
    first = planner.segments()
    again = planner.segments()
    assert [one.file_start for one in first] == [one.file_start for one in again]
    assert [one.first_index for one in first] == list_segments(node.directory)
    plan = planner.plan_at(next(one.file_start for one in first[3:] if one.file_start))
    write(node.log, plan.entry)
    left = planner.segments()
    assert [one.first_index for one in left] == list_segments(node.directory)
    assert len(left) < len(first)


def test_policy_is_built_from_the_configuration() -> None:
    keep = Retention(max_age=5.0, max_bytes=1 << 30, keep_for_replicas=False)
    settings = StorageSettings(retention=keep, min_free_bytes=77)
    assert policy_of(settings) == RetentionPolicy(5.0, 1 << 30, False, 77, 86400.0)


def test_disconnected_replica_of_any_node_delays_purge_until_timeout(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kingbus_node.retention.disconnected_replicas.MARGIN", 8000)
    known: list[DisconnectedReader] = []
    theirs = DisconnectedReader("x", "cdc", node.start_of(7) + 2, 10.0)
    policy = RetentionPolicy(max_bytes=1, keep_for_replicas_for=60.0)
    node.controller(policy, resumable_readers=lambda: known, fetch_disconnected=lambda: known.append(theirs)).run_once()
    assert node.files()[0] in names(2, 5)  # includes the margin for data in flight
    node.controller(policy, resumable_readers=lambda: [replace(theirs, seconds=61.0)]).run_once()
    assert node.files()[0] in names(9)


def test_low_local_space_overrides_replica_holds(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    controller = node.controller(
        RetentionPolicy(max_bytes=1, min_free_bytes=100_000, keep_for_replicas_for=60.0),
        resumable_readers=lambda: [DisconnectedReader("x", "cdc", 2, 10.0)],
    )
    monkeypatch.setattr(DiskSpace, "free_bytes", lambda _: 150_000)
    controller.run_once()
    assert node.files() == names(1)
    monkeypatch.setattr(DiskSpace, "free_bytes", lambda _: 149_000)
    controller.run_once()
    assert node.files()[0] in names(2, 3)  # no more than is needed


def test_low_cluster_capacity_overrides_replica_holds(node: Node) -> None:
    capacity = node.log.stats().bytes
    controller = node.controller(
        RetentionPolicy(max_bytes=1, keep_for_replicas_for=60.0),
        resumable_readers=lambda: [DisconnectedReader("x", "cdc", 2, 10.0)],
        capacity=lambda: capacity,
    )
    controller.run_once()
    assert node.files() == names(1)
    capacity -= 1000
    controller.run_once()
    assert node.files()[0] in names(2, 3)


@pytest.mark.parametrize("archived", [None, 2])
def test_full_disks_leave_a_gap_in_the_archive_only_on_request(node: Node, monkeypatch, archived) -> None:
    policy = RetentionPolicy(max_bytes=1, min_free_bytes=100_000)
    controller = node.controller(policy, archived_index=lambda: archived, capacity=lambda: 0)
    monkeypatch.setattr(DiskSpace, "free_bytes", lambda _: 0)
    controller.run_once()
    assert node.files() == names(1)
    controller.purge("binlog.000009", None)
    assert node.files() == names(9)


@pytest.mark.parametrize("stored", [None, 0])
def test_unconfirmed_archive_limits_purge_to_dropped_segments(node: Node, stored: int | None) -> None:
    controller = node.controller(RetentionPolicy(), archived_index=lambda: stored)
    node.log.drop_segments_before(node.start_of(5))
    with pytest.raises(PurgeUnfinishedError, match="not in the archive yet") as refusal:
        controller.purge("binlog.000008", None)
    controller.purge(whole := str(refusal.value).split()[0], None)
    assert node.files()[0] == whole
    assert node.log.state.first_index >= node.log.first_index


def test_partly_archived_file_is_purged_only_on_a_full_disk(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.log.drop_segments_before(node.start_of(5))
    controller = node.controller(RetentionPolicy(min_free_bytes=1000), archived_index=lambda: node.log.first_index - 1)
    following = next(file for file in LogReader(node.directory).files() if file.start_index > node.log.first_index)
    with pytest.raises(PurgeUnfinishedError):
        controller.purge(following.name, None)
    monkeypatch.setattr(DiskSpace, "free_bytes", lambda _: 999)
    controller.purge("binlog.000009", None)
    assert node.files() == names(9)
