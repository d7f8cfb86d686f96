"""The supervisor's connection table."""

from dataclasses import replace
from typing import Any

import pytest
from support.nodes.connection_table import open_dump, start_dump

from kingbus_node.serve.connections import ConnectionTable


def progress(table: ConnectionTable, number: int, **fields: Any) -> None:
    (report,) = (report for report in table.replicas() if report.connection_id == number)
    table.update_dump(replace(report, **fields))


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
    table.log_in(flood.pop(), "repl", None)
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
    progress(table, number, file="binlog.000002", position=99, index=5, sent_bytes=10)
    (report,) = table.replicas()
    assert (report.connection_id, report.uuid, report.server_id, report.user) == (number, "u", 7, "repl")
    assert (report.file, report.position, report.index, report.sent_bytes) == ("binlog.000002", 99, 5, 10)
    table.end_dump(number, 12, 1236)
    assert table.replicas() == []
    assert table.dump_errors == {1236: 1}
    assert table.sent_bytes() == 12


def test_duplicate_replica_is_found_in_other_workers() -> None:
    table = ConnectionTable()
    assert [start_dump(table, worker, uuid="u", server_id=5)[1] for worker in (0, 0, 1)] == [set(), set(), {0}]
    assert [start_dump(table, worker, server_id=5)[1] for worker in (2, 0)] == [set(), {2}]
    assert [start_dump(table, worker)[1] for worker in (0, 1)] == [set(), set()]


def test_removing_a_worker_removes_its_connections() -> None:
    table = ConnectionTable()
    gone, stays = open_dump(table, 0), open_dump(table, 1)
    progress(table, gone, sent_bytes=50)
    table.remove_worker(0)
    assert [report.connection_id for report in table.replicas()] == [stays]
    assert table.sent_bytes() == 50
    assert table.get(gone) is None
    assert len(table) == 1


def test_late_progress_of_an_ended_dump_is_ignored() -> None:
    table = ConnectionTable()
    number = open_dump(table, 0)
    late = replace(table.replicas()[0], position=99)
    table.end_dump(number, 0)
    table.update_dump(late)
    assert table.replicas() == []
    table.start_dump(replace(late, position=4, started=2.0), None)
    table.update_dump(late)
    assert [report.position for report in table.replicas()] == [4]
    table.close(number)
    table.update_dump(late)
    assert len(table) == 0


def test_process_list_shows_each_connections_command() -> None:
    table = ConnectionTable()
    table.open(0, "h", 1)
    open_dump(table, 0)
    assert [process.command for process in table.processes(mariadb=False)] == ["Connect", "Binlog Dump GTID"]
    idle, dump = table.processes(mariadb=True)
    assert (idle.state, dump.command, dump.state[:15]) == ("", "Binlog Dump", "Master has sent")


def test_sent_bytes_survive_reconnect_to_another_worker() -> None:
    table = ConnectionTable()
    first = open_dump(table, 0, uuid="u", server_id=7)
    progress(table, first, sent_bytes=1000)
    table.remove_worker(0)
    assert table.replicas() == []
    progress(table, open_dump(table, 1, uuid="u", server_id=7), sent_bytes=10)
    (report,) = table.replicas()
    assert (report.identity, report.sent_before, report.sent_bytes) == ("u", 1000, 10)
    assert table.sent_bytes() == 1010


def test_saved_bytes_never_decrease() -> None:
    table = ConnectionTable()
    first = open_dump(table, 0, uuid="u", tables="shop.*")
    progress(table, first, saved_bytes=1000)
    progress(table, first, saved_bytes=900)  # a periodic report that the final one overtook
    assert table.saved_bytes() == 1000
    table.end_dump(first, 5)
    table.close(first)
    (left,) = table.disconnected_replicas()
    assert (left.tables, left.saved_bytes, table.saved_bytes()) == ("shop.*", 1000, 1000)
    progress(table, open_dump(table, 1, uuid="u"), saved_bytes=10)
    (report,) = table.replicas()
    assert (report.saved_before, report.saved_bytes, table.saved_bytes()) == (1000, 10, 1010)
    table.remove_worker(1)
    assert table.saved_bytes() == 1010


def test_replica_identity_falls_back_to_server_id_then_empty() -> None:
    table = ConnectionTable()
    for server_id in (7, 0):
        number = open_dump(table, 0, server_id=server_id)
        table.end_dump(number, 5, 0)
        open_dump(table, 0, server_id=server_id)
    assert [(report.identity, report.sent_before) for report in table.replicas()] == [("server-7", 5), ("", 0)]
    assert table.sent_bytes() == 10


def test_disconnected_replica_history_is_bounded() -> None:
    table = ConnectionTable()
    for server_id in range(1, 1102):
        number = open_dump(table, 0, server_id=server_id)
        table.end_dump(number, 1, 1236)
        table.close(number)
    assert len(table.disconnected_replicas()) == 1000
    assert table.sent_bytes() == 1101
    assert table.dump_errors == {1236: 1101}


def disconnect(table: ConnectionTable, number: int, error: str = "") -> None:
    table.end_dump(number, 1, 1236 if error else 0, error)
    table.close(number)


def test_disconnected_replica_keeps_position_or_error_until_reconnect() -> None:
    table = ConnectionTable()
    first = open_dump(table, 0, uuid="u", server_id=7)
    progress(table, first, file="b.1", position=99, gtid_sent="u:1-5")
    progress(table, first, gtid_sent="")  # the final report has none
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
    assert table.replicas()[0].sent_before == 0, "nothing is counted twice"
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
    disconnect(table, open_dump(table, 0, host="10.0.0.9", uuid="u", server_id=1))
    disconnect(table, open_dump(table, 0, server_id=2, once=True))
    assert [left.identity for left in table.disconnected_replicas()] == ["u"]
    for server_id in range(1100):
        disconnect(table, open_dump(table, 0, server_id=server_id))
    assert [left.identity for left in table.disconnected_replicas()][:2] == ["u", "server-101"]
    assert len(table.disconnected_replicas()) == 1000
