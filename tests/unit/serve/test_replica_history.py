"""The file that keeps which replicas there were."""

from __future__ import annotations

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
    """Knows what a test put in."""

    here: list[ReplicaReport] = field(default_factory=list)
    left: list[ReplicaReport] = field(default_factory=list)

    def replicas(self) -> list[ReplicaReport]:
        return self.here

    def disconnected(self, *, forgotten: bool) -> list[ReplicaReport]:
        assert forgotten
        return self.left

    def merge_disconnected(self, replicas: Iterable[ReplicaReport]) -> None:
        self.left += replicas


def run(path: Path, supervisor: Supervisor) -> list[ReplicaReport]:
    """A node begins and ends; what it remembered at the beginning."""
    file = ReplicaHistory(path, supervisor)
    file.start()
    known = list(supervisor.left)
    file.stop()
    return known


def test_who_was_connected_or_had_left_is_known_after_a_restart(tmp_path: Path) -> None:
    left = replace(REPLICA, uuid="other", last_seen=1.0, error="purged")
    run(tmp_path / "replicas.json", Supervisor([REPLICA], [left]))
    first, second = run(tmp_path / "replicas.json", Supervisor())
    assert (first, replace(second, last_seen=0)) == (left, REPLICA)
    assert second.last_seen > 1e9


def test_what_one_node_knows_another_one_remembers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its disk may be lost. Clocks differ, and what cannot be read is left out."""
    monkeypatch.setattr(replica_history, "_POLL_INTERVAL", 0.01)
    first = ReplicaHistory(tmp_path / "1", Supervisor([REPLICA], [replace(REPLICA, uuid="other", last_seen=5000.0)]))

    def told() -> list[object]:
        clock, replicas = json.loads(json.dumps(first.export()))
        return [None, [1], [1, [{}]], [clock + 1000, replicas]]  # a clock that is ahead by so much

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
def test_a_damaged_file_is_no_error_and_is_written_anew(content: bytes, tmp_path: Path) -> None:
    path = tmp_path / "replicas.json"
    path.write_bytes(content)
    assert run(path, Supervisor([REPLICA])) == []
    assert len(run(path, Supervisor())) == 1


def test_a_file_that_cannot_be_written_is_no_error(tmp_path: Path) -> None:
    assert run(tmp_path / "nowhere" / "replicas.json", Supervisor([REPLICA])) == []
