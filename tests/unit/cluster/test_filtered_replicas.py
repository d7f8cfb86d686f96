"""Which dumps make a server a filtered replica, and how that gets into the cluster metadata."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from support.nodes.connection_table import NEW_DUMP

from kingbus_node.cluster import rpc
from kingbus_node.cluster.filtered_recorder import FilteredRecorder
from kingbus_node.cluster.filtered_replicas import (
    MAX_RECORDED,
    Filtered,
    find_filtered,
    with_filtered,
    without_filtered,
)
from kingbus_node.serve.connections import ConnectionTable
from kingbus_node.serve.users import UsersFileCheck
from kingbus_node.store.metadata import Metadata, StoredSource

UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"


class Leader:
    """A leading node's recorder, with the metadata in memory."""

    def __init__(self, source="uuid:source"):
        self.state = SimpleNamespace(metadata=Metadata(Metadata.source.to(StoredSource(identity=source))))
        self.connections, self.cluster = ConnectionTable(), Mock(is_leader=True)
        self.recorder = FilteredRecorder(
            self, self.cluster, self, lambda connected: self.connections.take_filtered(connected)
        )

    def commit(self, _term, make, _what):
        self.state.metadata |= make(self.state.metadata)

    def connect(self, **fields):
        number = self.connections.open(0, "10.0.0.1", 5000)
        fields = {"uuid": UUID, "server_id": 2, "user": "orders", "tables": "shop.*", **fields}
        self.connections.start_dump(replace(NEW_DUMP, connection_id=number, **fields), None)
        return number

    def recorded(self):
        self.recorder.report()
        return dict(self.state.metadata.filtered_replicas)


@pytest.mark.parametrize(
    ("source", "dump", "recorded"),
    [
        pytest.param("uuid:source", {}, {UUID: "orders"}, id="MySQL"),
        pytest.param("server_id:1", {"uuid": ""}, {"server-2": "orders"}, id="MariaDB"),
        pytest.param("uuid:source", {"tables": ""}, {}, id="no filter"),
        pytest.param("uuid:source", {"once": True}, {}, id="non-blocking"),
        pytest.param("uuid:source", {"uuid": ""}, {}, id="not a MySQL server"),
        pytest.param("uuid:source", {"uuid": f"{UUID}0"}, {}, id="not a UUID"),
        pytest.param("server_id:1", {"uuid": "", "server_id": 0}, {}, id="anonymous"),
        pytest.param("server_id:2", {"uuid": ""}, {}, id="the source's identity"),
    ],
)
def test_filtered_dump_is_recorded_even_if_it_has_ended(source, dump, recorded):
    node = Leader(source)
    node.connections.close(node.connect(**dump))
    assert node.recorded() == recorded


def test_record_outlasts_a_dump_without_a_filter_and_the_replica_history():
    node = Leader()
    node.connections.close(node.connect())
    node.connections.close(node.connect(user="repl", tables=""))
    assert node.connections.forget(UUID)
    assert node.recorded() == {UUID: "orders"}


@pytest.mark.parametrize("is_connected", [True, False])
def test_forgotten_replica_is_recorded_again_only_while_its_filtered_dump_runs(is_connected):
    node = Leader()
    number = node.connect()
    assert node.recorded()
    if not is_connected:
        node.connections.close(number)
    node.state.metadata |= without_filtered(node.state.metadata, UUID)
    assert bool(node.recorded()) is is_connected


def test_follower_keeps_a_replica_until_a_leader_accepts_it(monkeypatch):
    leader, follower = Leader(), Leader()
    follower.cluster.is_leader = False
    follower.connections.close(follower.connect())
    monkeypatch.setattr(rpc, "call_leader", Mock(side_effect=rpc.UnsupportedRequestError("an earlier release")))
    assert not follower.recorder.report()
    monkeypatch.setattr(rpc, "call_leader", lambda _cluster, _kind, request, _seconds: leader.recorder._handle(request))
    assert follower.recorder.report()
    assert leader.recorded() == {UUID: "orders"}


def test_client_that_keeps_changing_its_identity_displaces_only_its_own_records():
    metadata = Metadata(with_filtered(Metadata(), {UUID: "orders"}))
    metadata |= with_filtered(metadata, {f"id-{number}": "canal" for number in range(2 * MAX_RECORDED)})
    assert len(metadata.filtered_replicas) == MAX_RECORDED
    assert find_filtered(metadata, f"uuid:{UUID}") == Filtered(UUID, "orders", is_recorded=True)


def test_only_a_user_with_tables_is_filtered(tmp_path):
    (tmp_path / "users.yaml").write_text(
        "- {user: orders, password: a, tables: {include: [shop.*]}}\n"
        "- {user: unpacked, password: a, uncompress_events: true}\n"
    )
    users = UsersFileCheck(tmp_path / "users.yaml").filtered_users()
    assert find_filtered(Metadata(), "server_id:2", ["unpacked"], users) is None
    assert find_filtered(Metadata(), "server_id:2", ["orders"], users) == Filtered("server-2", "orders", False)
