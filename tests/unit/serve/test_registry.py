"""A worker's dump registry: detecting duplicate replicas, and stopping and waking dumps."""

import select
import socket
import threading
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.serve.channel import ClientChannel, DisconnectedError
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.dump import Dump, StopReason
from kingbus_node.serve.dump.registry import Registry
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.commands import DumpKind, DumpRequest


class Dumps:
    """A factory of dumps on sockets that are never read."""

    def __init__(self) -> None:
        self._sockets: list[socket.socket] = []
        self._last_id = 0

    def make(self, *, uuid: str | None = None, server_id: int = 0) -> Dump:
        ours, theirs = socket.socketpair()
        self._sockets += ours, theirs
        self._last_id += 1
        info = ConnectionInfo(self._last_id)
        if uuid is not None:
            info.user_variables["replica_uuid"] = uuid.encode()
        return Dump(info, ClientChannel(ours, timeout=5), DumpRequest(DumpKind.GTID, 0, server_id, "", 4), 0.0)

    def close(self) -> None:
        for sock in self._sockets:
            sock.close()


@pytest.fixture
def dumps() -> Iterator[Dumps]:
    created = Dumps()
    yield created
    created.close()


def readable(wakeup: Wakeup) -> bool:
    return bool(select.select([wakeup], [], [], 0)[0])


def test_wakeups_coalesce_until_cleared() -> None:
    wakeup = Wakeup()
    assert not readable(wakeup)
    wakeup.set()
    wakeup.set()
    assert readable(wakeup)
    wakeup.clear()
    assert not readable(wakeup)
    wakeup.clear()
    wakeup.set()
    assert readable(wakeup)
    wakeup.close()
    wakeup.set()
    wakeup.close()


def test_no_wakeup_is_lost_between_two_threads() -> None:
    """A waiter that clears, checks and then waits always sees the last value."""
    wakeup, values, seen = Wakeup(), [0], [0]

    def wait() -> None:
        while seen[0] < 5000:
            wakeup.clear()
            seen[0] = values[0]
            if seen[0] < 5000:
                assert select.select([wakeup], [], [], 10)[0], "a signal was lost"

    thread = threading.Thread(target=wait)
    thread.start()
    for number in range(1, 5001):
        values[0] = number
        wakeup.set()
    thread.join(20)
    assert seen == [5000]
    wakeup.close()


def test_reconnecting_replica_stops_its_older_dump(dumps: Dumps) -> None:
    registry = Registry()
    old, other, new = dumps.make(uuid="A"), dumps.make(uuid="b"), dumps.make(uuid="a")
    for dump in (old, other, new):
        registry.add(dump)
    assert (old.stop, other.stop, new.stop) == (StopReason.DUPLICATE, None, None)
    assert readable(old.wakeup)
    registry.remove(old)
    assert registry.dumps() == [other, new]


def test_duplicates_without_uuid_match_by_nonzero_server_id(dumps: Dumps) -> None:
    registry = Registry()
    created = [dumps.make(server_id=server_id) for server_id in (5, 0, 0, 5)]
    with_uuid = dumps.make(uuid="x", server_id=5)
    for dump in (*created, with_uuid):
        registry.add(dump)
    assert [dump.stop for dump in created] == [StopReason.DUPLICATE, None, None, None]
    assert with_uuid.stop is None


def test_wake_all_wakes_every_dump(dumps: Dumps) -> None:
    registry = Registry()
    created = [dumps.make(server_id=number) for number in range(1, 4)]
    for dump in created:
        registry.add(dump)
    registry.wake_all()
    assert all(readable(dump.wakeup) for dump in created)


def test_kill_aborts_connection_of_an_already_stopping_dump(dumps: Dumps) -> None:
    dump = dumps.make()
    dump.request_stop(StopReason.SHUTDOWN)
    dump.request_stop(StopReason.KILLED)
    assert dump.stop is StopReason.SHUTDOWN  # the first reason is kept, but the connection is still aborted
    with pytest.raises(DisconnectedError):
        list(dump.channel.recv_pending())


def test_closing_registry_stops_dumps_added_later(dumps: Dumps) -> None:
    registry = Registry()
    early, late = dumps.make(), dumps.make()
    registry.add(early)
    registry.stop_all(StopReason.SHUTDOWN, closing=True)
    registry.add(late)
    assert (early.stop, late.stop) == (StopReason.SHUTDOWN, StopReason.SHUTDOWN)


def test_add_and_remove_callbacks_run_once(dumps: Dumps) -> None:
    calls: list[tuple[str, int]] = []
    registry = Registry(lambda dump: calls.append(("add", dump.id)), lambda dump: calls.append(("remove", dump.id)))
    dump = dumps.make()
    registry.add(dump)
    registry.remove(dump)
    registry.remove(dump)
    assert calls == [("add", 1), ("remove", 1)]


VALUES = st.one_of(st.none(), st.binary(max_size=10), st.integers(), st.decimals(allow_nan=False, allow_infinity=False))


@given(VALUES)
def test_any_user_variable_reads_as_number_and_text(value: object) -> None:
    info = ConnectionInfo(1)
    info.user_variables["x"] = value  # type: ignore[assignment]
    number, text = info.int_variable("x"), info.text_variable("x")
    assert (number is None) == (text is None) == (value is None)


def test_first_listed_variable_name_takes_precedence() -> None:
    info = ConnectionInfo(1)
    info.user_variables |= {"master_heartbeat_period": 1, "source_heartbeat_period": b"2000"}
    assert info.int_variable("source_heartbeat_period", "master_heartbeat_period") == 2000
    assert info.int_variable("nope", "master_heartbeat_period") == 1
    assert info.int_variable("nope") is None


def test_blocks_shrink_as_more_dumps_read(dumps: Dumps) -> None:
    registry, added = Registry(), [dumps.make() for _ in range(22)]
    allowed = []
    for dump in added:
        registry.add(dump)
        allowed.append(registry.block_bytes(1 << 20, 4 << 20))
    assert allowed == [4 << 20] * 4 + [2 << 20] * 16 + [1 << 20] * 2
    for dump in added:
        registry.remove(dump)
    assert registry.block_bytes(1 << 20, 4 << 20) == 4 << 20
