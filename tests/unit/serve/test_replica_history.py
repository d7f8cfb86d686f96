"""The file that persists connected and disconnected replicas."""

import json
import time
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve import replica_history
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.replica_history import ReplicaHistory

REPLICA = ReplicaReport(
    7, 2, "\x00\ufffd\u202e\"'", "10.0.0.1", 5000, "repl", "9.7", True, "", 0, "b.1", 99, 5, 0, "u:1-5", 10, 1.5
)


@dataclass
class Supervisor:
    """A fake supervisor that returns the replicas that the test gives it."""

    connected: list[ReplicaReport] = field(default_factory=list)
    left: list[ReplicaReport] = field(default_factory=list)

    def replicas(self) -> list[ReplicaReport]:
        return self.connected

    def disconnected_replicas(self, *, forgotten: bool) -> list[ReplicaReport]:
        assert forgotten
        return self.left

    def merge_disconnected(self, replicas: Iterable[ReplicaReport]) -> None:
        self.left += replicas


def run(path: Path, supervisor: Supervisor) -> list[ReplicaReport]:
    """Start and stop the history, and return the replicas that it loaded at start."""
    file = ReplicaHistory(path, supervisor, list)
    file.start()
    known = list(supervisor.left)
    file.stop()
    return known


def test_replica_history_survives_a_restart(tmp_path: Path) -> None:
    left = replace(REPLICA, uuid="other", last_seen=1.0, error="purged")
    run(tmp_path / "replicas.json", Supervisor([REPLICA], [left]))
    first, second = run(tmp_path / "replicas.json", Supervisor())
    assert (first, replace(second, last_seen=0)) == (left, REPLICA)
    assert second.last_seen > 1e9


def test_replica_history_is_copied_between_nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node's disk may be lost. Clock skew is corrected, and malformed responses are ignored."""
    monkeypatch.setattr(replica_history, "_POLL_INTERVAL", 0.01)
    first = ReplicaHistory(
        tmp_path / "1", Supervisor([REPLICA], [replace(REPLICA, uuid="other", last_seen=5000.0)]), list
    )

    def told() -> list[object]:
        clock, replicas = json.loads(json.dumps(first.export()))
        return [None, [1], [1, [{}]], [clock + 1000, replicas]]  # the peer's clock is 1000 s ahead

    other = Supervisor()
    second = ReplicaHistory(tmp_path / "2", other, told)
    second.start()
    wait_until(lambda: other.left, 60, "the other node to be heard", interval=0.01)
    second.stop()
    former, here = other.left[:2]
    assert (former.uuid, here) == ("other", replace(REPLICA, last_seen=here.last_seen))
    assert 3900 < former.last_seen < 4001
    assert time.time() - here.last_seen > 900


@pytest.mark.parametrize(
    "content",
    [b"", b"[{", b"\0" * 4096, b'{"a": 1}', b"[" * 100_000, b'[{"connection_id": 1}]', b"\xff"],
)
def test_corrupt_history_file_is_ignored_and_rewritten(content: bytes, tmp_path: Path) -> None:
    path = tmp_path / "replicas.json"
    path.write_bytes(content)
    assert run(path, Supervisor([REPLICA])) == []
    assert len(run(path, Supervisor())) == 1


def test_unwritable_history_file_is_not_an_error(tmp_path: Path) -> None:
    assert run(tmp_path / "nowhere" / "replicas.json", Supervisor([REPLICA])) == []
