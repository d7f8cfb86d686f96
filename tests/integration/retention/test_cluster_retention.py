"""Retention in a cluster: the leader decides, all nodes purge alike, and what any node's replicas need is kept."""

import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.clusters.lab import TIMEOUT, Lab, Node, new_deadline, note
from support.retention import retention_controller
from unit.store.samples import Source

from kingbus_node.admin.commands import AdminCommands
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.schema import AdminSettings
from kingbus_node.demo.waiting import wait_until
from kingbus_node.retention import connected_replicas
from kingbus_node.retention.connected_replicas import EVERYTHING, RequiredIndexes
from kingbus_node.retention.controller import RetentionController
from kingbus_node.retention.policy import NOTHING, RetentionPolicy
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.store.reader import LogReader
from kingbus_node.util.errors import CommandRejected, Rejection


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path, segment_bytes=32 << 10) as lab:
        yield lab


class RetentionCluster:
    """Three nodes, each with a retention controller and the log indexes that its replicas need."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.nodes = lab.start_cluster(3, election_timeout=6.0)  # no leader change on a busy machine
        self.replicas: dict[str, list[int]] = {node.name: [] for node in self.nodes}
        leader, source = lab.leader(), Source()
        entries = [source.flavor(), source.file()]
        for _ in range(8):
            entries += [source.transaction((79, 500, 31)) for _ in range(60)]
            entries += [source.end_of_file(), source.file()]
        assert leader.cluster.leader_term().wait_committed(
            leader.cluster.leader_term().propose(entries), new_deadline()
        )
        self.controllers = {node.name: self._controller(node) for node in self.nodes}
        # The steps above need only a majority. Wait until the third node has caught up and all know the leader.
        lab.settle()
        wait_until(
            lambda: all(node.cluster.leader == leader.name for node in self.nodes),
            TIMEOUT,
            "all follow the leader",
            interval=0.005,
        )

    def _controller(self, node: Node) -> RetentionController:
        ask = RequiredIndexes(node.cluster, lambda: self.replicas[node.name])
        return retention_controller(node.log, node.cluster, RetentionPolicy(max_bytes=1), required_indexes=ask)

    def commands(self, node: Node) -> AdminCommands:
        """Build the node's admin commands without a source, which purging does not need."""
        unused: Any = None
        config: Any = LiveConfig(SimpleNamespace(admin=AdminSettings()))
        return AdminCommands(
            config, node.log, node.cluster, unused, self.controllers[node.name], unused, unused, list, list
        )

    def start_of(self, file_id: int) -> int:
        self.lab.settle()
        return LogReader(self.nodes[0].directory).file(file_id).start_index

    def oldest_files(self) -> list[tuple[str, str]]:
        self.lab.settle()
        views = [LogReader(node.directory) for node in self.nodes]
        return [(str(next(view.files()).name), str(view.purged())) for view in views]


def test_all_nodes_purge_the_same_and_only_the_leader_decides(lab: Lab) -> None:
    cluster = RetentionCluster(lab)
    leader = lab.leader()
    for node in cluster.nodes:
        if node is not leader:
            assert cluster.controllers[node.name].run_once() == NOTHING
    cluster.controllers[leader.name].run_once()
    found = cluster.oldest_files()
    assert len(set(found)) == 1
    assert found[0][0] == "binlog.000009"
    assert len({node.log.first_index for node in cluster.nodes}) == 1
    lab.check_equal()


def test_purge_on_follower_is_forwarded_and_visible_locally(lab: Lab) -> None:
    cluster = RetentionCluster(lab)
    leader = lab.leader()
    commands = {node.name: cluster.commands(node) for node in cluster.nodes}
    follower, other = (node for node in cluster.nodes if node is not leader)
    assert commands[follower.name].purge_for_client("binlog.000003", None) == PurgeOutcome("binlog.000003", 2, 0)
    assert next(LogReader(follower.directory).files()).name == "binlog.000003"
    cluster.replicas[other.name] = [cluster.start_of(5)]
    assert commands[follower.name].purge_for_client("binlog.000008", None) == PurgeOutcome("binlog.000005", 2, 3)
    kept = commands[follower.name].purge_for_client("binlog.000008", None)
    assert kept == PurgeOutcome("binlog.000005", 0, 3)
    assert kept.readers == 1
    cluster.replicas[other.name] = []
    assert commands[follower.name].purge_for_client(None, 1.0) is None
    for node in (leader, follower):
        with pytest.raises(CommandRejected) as rejected:
            commands[node.name].purge_for_client("binlog.000001", None)
        assert rejected.value.kind is Rejection.NOT_FOUND
    assert commands[leader.name].purge_for_client("binlog.000006", None) == PurgeOutcome("binlog.000006", 1, 0)
    assert len(set(cluster.oldest_files())) == 1


def test_purge_works_on_deposed_leader_with_truncated_entries(lab: Lab) -> None:
    cluster = RetentionCluster(lab)
    deposed = lab.leader()
    others = [node for node in cluster.nodes if node is not deposed]
    commands = {node.name: cluster.commands(node) for node in cluster.nodes}
    lab.network.partition([deposed.address], [node.address for node in others])
    deposed.cluster.leader_term().propose([note(f"nobody gets this {number}") for number in range(50)])
    leader = lab.leader(others)
    wait_until(lambda: not deposed.cluster.is_leader, TIMEOUT, "the one who is cut off sees it", interval=0.005)
    lab.network.heal()
    wait_until(lambda: deposed.cluster.leader == leader.name, TIMEOUT, "it follows", interval=0.005)
    lab.settle()
    assert commands[deposed.name].purge_for_client("binlog.000003", None) == PurgeOutcome("binlog.000003", 2, 0)


def test_binlogs_needed_by_replicas_of_any_node_are_kept(lab: Lab) -> None:
    cluster = RetentionCluster(lab)
    leader = lab.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    cluster.replicas[follower.name] = [cluster.start_of(5), cluster.start_of(4) + 3]
    cluster.replicas[leader.name] = [cluster.start_of(7)]
    decision = cluster.controllers[leader.name].run_once()
    assert decision.held == cluster.start_of(4) + 3
    found = cluster.oldest_files()
    assert len(set(found)) == 1
    assert "binlog.000001" < found[0][0] <= "binlog.000004"
    follower.stop()  # its replicas disconnect too
    wait_until(
        lambda: sum(member.reachable for member in leader.cluster.members()) == 2,
        TIMEOUT,
        "the leader knows that it is gone",
        interval=0.005,
    )
    assert cluster.controllers[leader.name].run_once().held == cluster.start_of(7)


def test_unresponsive_node_blocks_retention(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()
    monkeypatch.setattr(connected_replicas, "_TIMEOUT", 1.0)
    cluster = RetentionCluster(lab)
    leader = lab.leader()
    follower = next(node for node in cluster.nodes if node is not leader)

    def hang(_connection: socket.socket, _peer: Hello) -> None:
        released.wait(60)

    follower.cluster.serve_streams(connected_replicas._RPC, hang)
    try:
        assert EVERYTHING in RequiredIndexes(leader.cluster, list)()
        assert cluster.controllers[leader.name].run_once().cut is None
    finally:
        released.set()
