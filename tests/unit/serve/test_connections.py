"""The supervisor's connection table, and the control messages that update it."""

from __future__ import annotations

import os
import socket

import pytest

from kingbus_node.serve.connections import (
    ConnectionTable,
    process_from_json,
    process_to_json,
    replica_from_json,
    replica_to_json,
)
from kingbus_node.serve.sql.view import (
    ConnectedReplica,
    Process,
)
from kingbus_node.util.control import ControlClosedError, ControlSocket, Message, int_field, str_field


def open_dump(table: ConnectionTable, worker: int, *, uuid: str = "", server_id: int = 0) -> int:
    """Open a connection on `worker`, start a dump on it and return its ID."""
    number = table.open(worker, "10.0.0.1", 5000)
    table.apply_message(worker, {"op": "login", "id": number, "user": "repl"})
    table.apply_message(worker, {"op": "dump", "id": number, "uuid": uuid, "server_id": server_id, "registered": True})
    return number


def test_least_loaded_worker_has_the_fewest_dumps() -> None:
    table = ConnectionTable()
    assert table.least_loaded_worker([0, 1]) == 0
    open_dump(table, 0)
    for _ in range(3):
        assert table.least_loaded_worker([0, 1]) == 1
        table.open(1, "h", 1)
    open_dump(table, 1)
    assert table.least_loaded_worker([0, 1]) == 0
    assert table.least_loaded_worker([1]) == 1


def test_ids_are_unique_and_wrap_at_32_bits() -> None:
    table = ConnectionTable()
    table._last_id = 0xFFFFFFFE
    assert [table.open(0, "h", 1) for _ in range(3)] == [0xFFFFFFFF, 1, 2]
    table._last_id = 0xFFFFFFFF
    assert table.open(0, "h", 1) == 3


def test_eviction_prefers_host_with_most_unauthenticated_connections() -> None:
    table = ConnectionTable()
    replica = table.open(0, "10.0.0.2", 5000)
    flood = [table.open(0, "10.0.0.1", port) for port in range(3)]
    table.apply_message(0, {"op": "login", "id": flood.pop(), "user": "repl"})
    assert [table.choose_eviction("10.0.0.3", 4) for _ in range(4)] == [flood[0], replica, flood[1], None]


@pytest.mark.parametrize("addresses", [1, 5])
def test_connection_flood_does_not_lock_out_other_hosts(addresses: int) -> None:
    table, limit = ConnectionTable(), 100

    def let_in(host: str) -> bool:
        taken = len(table) < limit or table.choose_eviction(host, limit) is not None
        if taken:
            table.open(0, host, 5000)
        return taken

    flood = [let_in(f"10.0.0.{number % addresses}") for number in range(1000)]
    assert limit < flood.count(True) < 2 * limit
    assert all(let_in("10.0.1.1") for _ in range(3))


def test_a_dump_is_reported_with_its_progress() -> None:
    table = ConnectionTable()
    number = open_dump(table, 1, uuid="u", server_id=7)
    progress: Message = {
        "op": "progress",
        "id": number,
        "file": "binlog.000002",
        "position": 99,
        "index": 5,
        "sent": 10,
    }
    table.apply_message(1, progress)
    (report,) = table.reports()
    assert (report.connection_id, report.uuid, report.server_id, report.user) == (number, "u", 7, "repl")
    assert (report.file, report.position, report.index, report.sent_bytes) == ("binlog.000002", 99, 5, 10)
    table.apply_message(1, {"op": "dump_ended", "id": number, "code": 1236, "sent": 12})
    assert table.reports() == []
    assert table.dump_errors == {1236: 1}
    assert table.sent_bytes_ended == 12


def test_duplicate_replica_is_found_in_other_workers() -> None:
    table = ConnectionTable()
    first, second = open_dump(table, 0, uuid="u"), open_dump(table, 1, uuid="u")
    assert table.workers_with_replica("u", 0, second) == {0}
    assert table.workers_with_replica("u", 0, first) == {1}
    third = open_dump(table, 0, server_id=5)
    assert table.workers_with_replica("", 5, 0) == {0}
    assert table.workers_with_replica("", 5, third) == set()
    assert table.workers_with_replica("", 0, 0) == set()


def test_removing_a_worker_removes_its_connections() -> None:
    table = ConnectionTable()
    gone, stays = open_dump(table, 0), open_dump(table, 1)
    table.apply_message(0, {"op": "progress", "id": gone, "sent": 50})
    table.remove_worker(0)
    assert [report.connection_id for report in table.reports()] == [stays]
    assert table.sent_bytes_ended == 50
    assert table.worker_of(gone) is None
    assert len(table) == 1


def test_foreign_and_unknown_messages_are_ignored() -> None:
    table = ConnectionTable()
    number = open_dump(table, 0)
    table.apply_message(1, {"op": "closed", "id": number})
    table.apply_message(0, {"op": "closed", "id": 4711})
    table.apply_message(0, {"op": "what is this", "id": number})
    assert len(table) == 1
    table.apply_message(0, {"op": "closed", "id": number})
    assert len(table) == 0


def test_process_list_shows_each_connections_command() -> None:
    table = ConnectionTable()
    table.open(0, "h", 1)
    open_dump(table, 0)
    assert [process.command for process in table.processes()] == ["Connect", "Binlog Dump"]


def test_replica_and_process_json_round_trip() -> None:
    replica = ConnectedReplica(1, 2, "h", 3, "u")
    assert replica_from_json(replica_to_json(replica)) == replica
    assert replica_from_json([1, 2]) is None
    process = Process(1, "u", "h:1", None, "Sleep", 4, "", None)
    assert process_from_json(process_to_json(process)) == process
    assert process_from_json("x") is None


# -- the control socket


def pair() -> tuple[ControlSocket, ControlSocket]:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.setblocking(False)
    return ControlSocket(ours), ControlSocket(theirs)


def test_control_socket_keeps_message_boundaries_and_passes_sockets() -> None:
    ours, theirs = pair()
    read, write = socket.socketpair()
    ours.send({"op": "a", "n": 1})
    ours.send({"op": "b"}, write)
    assert write.fileno() == -1, "what was handed over is closed here"
    first, second = theirs.receive(), theirs.receive()
    assert first == ({"op": "a", "n": 1}, None)
    assert second is not None
    message, passed = second
    assert passed is not None
    passed.sendall(b"hello")
    assert read.recv(10) == b"hello"
    for sock in (passed, read):
        sock.close()
    ours.close()
    with pytest.raises(ControlClosedError):
        theirs.receive()
    with pytest.raises(ControlClosedError):
        theirs.send({"op": "c"})
    theirs.close()
    assert (str_field(message, "op"), str_field(message, "n"), int_field(message, "op")) == ("b", "", 0)


def test_control_socket_queues_in_order_when_full() -> None:
    ours, theirs = pair()
    assert ours.receive() is None
    count = 0
    while not ours.queued:
        ours.send({"n": count, "text": "x" * 10_000})
        count += 1
    read, write = socket.socketpair()
    ours.send({"n": count}, write)
    for number in range(count):
        received = theirs.receive()
        assert received is not None
        assert received[0]["n"] == number
        ours.flush()
    last = theirs.receive()
    assert last is not None
    assert last[1] is not None
    last[1].close()
    assert ours.queued == 0
    read.close()
    ours.close()
    theirs.close()


def test_closing_control_socket_closes_queued_sockets() -> None:
    ours, theirs = pair()
    while not ours.queued:
        ours.send({"text": "x" * 10_000})
    read, write = socket.socketpair()
    fd = write.fileno()
    ours.send({"op": "accept"}, write)
    ours.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)
    read.close()
    theirs.close()


def progress(table: ConnectionTable, worker: int, number: int, sent: int) -> None:
    table.apply_message(worker, {"op": "progress", "id": number, "file": "b", "position": 4, "index": 1, "sent": sent})


def test_sent_bytes_survive_reconnect_to_another_worker() -> None:
    table = ConnectionTable()
    first = open_dump(table, 0, uuid="u", server_id=7)
    progress(table, 0, first, 1000)
    table.remove_worker(0)
    assert table.reports() == []
    progress(table, 1, open_dump(table, 1, uuid="u", server_id=7), 10)
    (report,) = table.reports()
    assert (report.identity, report.sent_before, report.sent_bytes) == ("u", 1000, 10)
    assert table.sent_bytes() == 1010


def test_replica_identity_falls_back_to_server_id_then_empty() -> None:
    table = ConnectionTable()
    for server_id in (7, 0):
        number = open_dump(table, 0, server_id=server_id)
        table.apply_message(0, {"op": "dump_ended", "id": number, "code": 0, "sent": 5})
        open_dump(table, 0, server_id=server_id)
    assert [(report.identity, report.sent_before) for report in table.reports()] == [("server-7", 5), ("", 0)]
    assert table.sent_bytes() == 10


def test_disconnected_replica_history_is_bounded() -> None:
    table = ConnectionTable()
    for server_id in range(1, 1102):
        number = open_dump(table, 0, server_id=server_id)
        table.apply_message(0, {"op": "dump_ended", "id": number, "code": 1236, "sent": 1})
        table.apply_message(0, {"op": "closed", "id": number})
    assert len(table.disconnected_replicas()) == 1000
    assert table.sent_bytes() == 1101
    assert table.dump_errors == {1236: 1101}


def disconnect(table: ConnectionTable, number: int, error: str = "") -> None:
    table.apply_message(0, {"op": "dump_ended", "id": number, "code": 1236 if error else 0, "error": error, "sent": 1})
    table.apply_message(0, {"op": "closed", "id": number})


def test_disconnected_replica_keeps_position_or_error_until_reconnect() -> None:
    table = ConnectionTable()
    first = open_dump(table, 0, uuid="u", server_id=7)
    table.apply_message(0, {"op": "progress", "id": first, "file": "b.1", "position": 99, "gtid_sent": "u:1-5"})
    assert table.disconnected_replicas() == []
    disconnect(table, first)
    (left,) = table.disconnected_replicas()
    assert (left.identity, left.user, left.file, left.position, left.error) == ("u", "repl", "b.1", 99, "")
    again = open_dump(table, 0, uuid="u", server_id=7)
    assert table.disconnected_replicas() == []
    disconnect(table, again)
    (left,) = table.disconnected_replicas()
    assert (left.file, left.position, left.gtid_sent) == ("b.1", 99, "u:1-5"), "it was sent nothing the second time"
    disconnect(table, open_dump(table, 0, uuid="u", server_id=7), "purged" * 1000)
    (left,) = table.disconnected_replicas()
    assert (left.file, left.gtid_sent) == ("", ""), "it has said that it is somewhere else"
    assert left.error == ("purged" * 1000)[:512]


def test_merged_replica_history_applies_only_if_newer() -> None:
    table, other = ConnectionTable(), ConnectionTable()
    disconnect(other, open_dump(other, 0, uuid="u", server_id=7))
    (reported,) = other.disconnected_replicas()
    here = open_dump(table, 0, uuid="u", server_id=7)
    table.merge_disconnected([reported])
    assert table.reports()[0].sent_before == 0, "nothing is counted twice"
    disconnect(table, here)
    assert other.forget("u")
    assert not other.forget("u")
    assert other.disconnected_replicas() == []
    table.merge_disconnected(other.disconnected_replicas(forgotten=True))
    assert table.disconnected_replicas() == [], "it is forgotten everywhere"
    table.merge_disconnected([reported])
    assert table.disconnected_replicas() == []
    disconnect(table, open_dump(table, 0, uuid="u", server_id=7))
    assert [left.identity for left in table.disconnected_replicas()] == ["u"], "it has come back"


def test_one_shot_and_churning_clients_evict_no_replica_history() -> None:
    table = ConnectionTable()
    replica = table.open(0, "10.0.0.9", 5000)
    table.apply_message(0, {"op": "dump", "id": replica, "uuid": "u", "server_id": 1})
    disconnect(table, replica)
    once = table.open(0, "10.0.0.1", 5000)
    table.apply_message(0, {"op": "dump", "id": once, "uuid": "", "server_id": 2, "once": True})
    disconnect(table, once)
    assert [left.identity for left in table.disconnected_replicas()] == ["u"]
    for server_id in range(1100):
        disconnect(table, open_dump(table, 0, server_id=server_id))
    assert [left.identity for left in table.disconnected_replicas()][:2] == ["u", "server-101"]
    assert len(table.disconnected_replicas()) == 1000


def test_control_message_may_be_of_any_size() -> None:
    ours, theirs = pair()
    read, write = socket.socketpair()
    long: Message = {"op": "a", "text": "ü" * 200_000}
    theirs.send({"n": 1})
    ours.send(long, write)
    ours.send({"op": "b"})
    assert ours.queued
    found: list[tuple[Message, socket.socket | None]] = []
    while len(found) < 2:
        received = theirs.receive()
        if received is not None:
            found.append(received)
        ours.flush()
    assert (found[0][0], found[1]) == (long, ({"op": "b"}, None))
    assert found[0][1] is not None
    assert ours.receive() == ({"n": 1}, None)
    for sock in (found[0][1], read, ours, theirs):
        sock.close()
