"""Writes fail because the disk is full: no node exits, nothing is lost, and work resumes once there is space."""

import contextlib
import errno
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node, note, notes

from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import ConsensusError

ELECTION_TIMEOUT = 6.0
"""Election timeout, long enough that only a full disk changes the leader, even on a busy machine."""


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        yield lab


class FullDisks:
    """A simulated full disk for chosen nodes. As on a real file system, pwritev first writes short and then fails."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._pwritev, self._fdatasync = os.pwritev, os.fdatasync
        self._full: set[Path] = set()
        self._unsynced: set[Path] = set()
        self.refused = 0
        monkeypatch.setattr(os, "pwritev", self._write)
        monkeypatch.setattr(os, "fdatasync", self._sync)

    def fill(self, node: Node, *, syncs: bool = False) -> None:
        (self._unsynced if syncs else self._full).add(node.directory)

    def free(self, node: Node) -> None:
        self._full.discard(node.directory)
        self._unsynced.discard(node.directory)

    def _write(self, fd: int, buffers: Sequence[bytes | memoryview], offset: int) -> int:
        if self._is_in(fd, self._full):
            self.refused += 1
            if offset < os.fstat(fd).st_size and len(buffers[0]) > 1:
                return os.pwrite(fd, memoryview(buffers[0])[: len(buffers[0]) // 2], offset)
            raise OSError(errno.ENOSPC, "No space left on device")
        return self._pwritev(fd, buffers, offset)

    def _sync(self, fd: int) -> None:
        if self._is_in(fd, self._unsynced):
            self.refused += 1
            raise OSError(errno.EDQUOT, "Disk quota exceeded")
        self._fdatasync(fd)

    @staticmethod
    def _is_in(fd: int, directories: set[Path]) -> bool:
        return bool(directories) and Path(f"/proc/self/fd/{fd}").readlink().parent in directories


@pytest.fixture
def room(monkeypatch: pytest.MonkeyPatch) -> FullDisks:
    return FullDisks(monkeypatch)


def test_leader_transfers_leadership_on_enospc_and_recovers(lab: Lab, room: FullDisks) -> None:
    lab.start_cluster(3, election_timeout=ELECTION_TIMEOUT)
    leader = lab.write("before")
    room.fill(leader)
    try:
        new = lab.write("while it is full")
        assert new is not leader
        # The reason is reported intermittently, for one second after each failed write.
        wait_until(
            lambda: "is full" in str(leader.cluster.suspended), TIMEOUT, "it says why it does not lead", interval=0.005
        )
        assert leader.cluster.failure is None
        assert room.refused > 0
    finally:
        room.free(leader)
    wait_until(lambda: leader.cluster.suspended is None, TIMEOUT, "it may lead again", interval=0.005)
    lab.write("after")
    lab.check_equal()
    assert notes(leader.log) == ["before", "while it is full", "after"]


def test_follower_acknowledges_nothing_on_enospc_and_catches_up(lab: Lab, room: FullDisks) -> None:
    nodes = lab.start_cluster(3, election_timeout=ELECTION_TIMEOUT)
    leader = lab.write("before")
    follower = next(node for node in nodes if node is not leader)
    room.fill(follower)
    try:
        texts = [f"entry {number}" for number in range(20)]
        for text in texts:
            lab.write(text)
        wait_until(lambda: room.refused > 0, TIMEOUT, "it was refused", interval=0.005)
        assert follower.log.last_index < leader.log.last_index
        assert follower.cluster.failure is None
    finally:
        room.free(follower)
    lab.check_equal()
    assert notes(follower.log) == ["before", *texts]


def test_no_leader_while_all_disks_are_full(lab: Lab, room: FullDisks) -> None:
    """This holds even if a leadership transfer takes longer than a failed write is remembered."""
    nodes = lab.start_cluster(3, election_timeout=ELECTION_TIMEOUT)
    leader = lab.write("before")
    for node in nodes:
        room.fill(node)
    try:
        with pytest.raises(ConsensusError):  # once it has stepped down
            leader.cluster.leader_term().propose([note("refused")])
        wait_until(lambda: not any(node.cluster.is_leader for node in nodes), TIMEOUT, "nobody leads", interval=0.005)
    finally:
        for node in nodes:
            room.free(node)
    lab.write("after")
    lab.check_equal()
    assert notes(leader.log) == ["before", "after"]
    assert [node.cluster.failure for node in nodes] == [None] * 3


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.long(but="3")
def test_fsync_is_retried_after_quota_error(lab: Lab, room: FullDisks, count: int) -> None:
    """The entries are already appended. They become durable and visible once there is space."""
    lab.start_cluster(count, election_timeout=ELECTION_TIMEOUT)
    leader = lab.write("before")
    room.fill(leader, syncs=True)
    try:
        index = leader.cluster.leader_term().propose([note("on its way")])
        wait_until(lambda: room.refused > 2, TIMEOUT, "the sync is tried again and again", interval=0.005)
        assert leader.log.durable_index < index
        assert leader.cluster.failure is None
    finally:
        room.free(leader)
    wait_until(lambda: leader.log.durable_index >= index, TIMEOUT, "it is durable", interval=0.005)
    lab.write("after")
    lab.check_equal()
    assert notes(leader.log) == ["before", "on its way", "after"]


def fill(node: Node) -> None:
    """Propose more entries than fit on the disk."""
    for _ in range(200):
        node.cluster.leader_term().wait_committed(node.cluster.leader_term().propose([note("more", 8000)]), 0)


def mount_tmpfs(directory: Path, size: int) -> bool:
    """Mount a tmpfs of `size` bytes, and return whether that was possible."""
    directory.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(directory)]
    try:
        return subprocess.run(command, capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False


def test_single_node_resumes_after_its_disk_fills_up(tmp_path: Path, room: FullDisks) -> None:
    """Uses a small real file system if one can be mounted, and otherwise simulates a full disk at the same size."""
    mount_point = tmp_path / "disk"
    mounted = mount_tmpfs(mount_point, 1 << 20)
    try:
        with Lab(mount_point, segment_bytes=64 << 10) as lab:
            (node,) = lab.start_cluster(1, min_free_bytes=0)
            written = 60 if mounted else 100
            for number in range(written):
                lab.write(f"entry {number}", size=8000)
            if mounted:
                (mount_point / "ballast").write_bytes(bytes(300 << 10))
            else:
                room.fill(node)
            with pytest.raises(ConsensusError):
                fill(node)

            def stopped() -> bool:
                """A failed write is remembered for one second. Then the node leads again if its first entry fits."""
                if node.cluster.suspended is None:
                    with contextlib.suppress(ConsensusError):
                        fill(node)
                return node.cluster.suspended is not None

            wait_until(stopped, TIMEOUT, "it stops", interval=0.005)
            assert node.cluster.failure is None
            (mount_point / "ballast").unlink(missing_ok=True)
            room.free(node)
            wait_until(lambda: node.cluster.suspended is None, TIMEOUT, "there is room", interval=0.005)
            lab.write("after")
            found = notes(node.log)
            assert found[:written] == [f"entry {number}" for number in range(written)]
            assert set(found[written:-1]) <= {"more"}
            assert found[-1] == "after"
            executed = node.log.state
            node.stop()
            assert node.start().log.state.metadata["note"] == executed.metadata["note"]
    finally:
        if mounted:
            subprocess.run(["umount", "-l", str(mount_point)], check=True)
