"""The source reader thread: states, refused sources, reconnects and semi-sync acknowledgements."""

import logging
import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest
from unit.source.fake_source import FakeSource
from unit.source.harness import FLAVORS, MemoryLog
from unit.source.sockets import without_ipv6
from unit.source.source_model import SourceModel

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.framing import Framer
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.client.requests import semi_sync_ack
from kingbus_node.dbserver.errors import Cause, LoginRefused, Refused
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import (
    ConsensusFailedError,
    NoSpaceError,
    NotLeaderError,
)
from kingbus_node.source import dump
from kingbus_node.source.checks import ReplicaIdentity, switch_endpoints
from kingbus_node.source.dump import BULK, LINGER, MAX_COLLECT_TIME, MISSED_HEARTBEATS, receive_available
from kingbus_node.source.reader import SourceReader
from kingbus_node.source.refusals import login_advice
from kingbus_node.source.status import SourceState, StatusTracker
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

OUR_UUID = "77777777-e697-11f1-8268-02fc00000001"
HEARTBEAT = 5.0
"""Seconds. Long enough that a stalled thread on a busy machine does not look like missed heartbeats."""
SHORT_HEARTBEAT = 0.1


class Setup:
    """A fake source, a log, and a reader that is stopped at the end."""

    def __init__(self, source: FakeSource, password_file: Path) -> None:
        self.source = source
        self.log = MemoryLog()
        self.password_file = password_file
        self.heartbeat = HEARTBEAT
        self.readers: list[SourceReader] = []

    def reader(self, *endpoints: Address, **settings: object) -> SourceReader:
        values: dict[str, object] = {
            "endpoints": endpoints or (self.source.endpoint,),
            "user": "repl",
            "password_file": self.password_file,
            "retry": {"initial": 0.01, "max": 0.05},
        }
        reader = SourceReader(
            SourceSettings.model_validate(values | settings),
            self.log,
            self.log,
            ReplicaIdentity(100, OUR_UUID, "kingbus", 3306),
            heartbeat=self.heartbeat,
        )
        self.log.add_commit_listener(reader.committed)
        self.readers.append(reader)
        return reader

    def started(self, *endpoints: Address, **settings: object) -> SourceReader:
        reader = self.reader(*endpoints, **settings)
        reader.start()
        return reader


@pytest.fixture
def setup(tmp_path: Path) -> Iterator[Setup]:
    yield from _setup(tmp_path, Flavor.MYSQL)


def _setup(tmp_path: Path, flavor: Flavor) -> Iterator[Setup]:
    password = tmp_path / "password"
    password.write_text("open sesame\n")
    origin = SourceModel(flavor)
    origin.write(b"one")
    with FakeSource(origin) as source:
        setup = Setup(source, password)
        try:
            yield setup
        finally:
            for reader in setup.readers:
                assert reader.stop(60)


@pytest.fixture
def mariadb(tmp_path: Path) -> Iterator[Setup]:
    yield from _setup(tmp_path, Flavor.MARIADB)


def is_connected(reader: SourceReader) -> Callable[[], bool]:
    return lambda: reader.status().state is SourceState.CONNECTED


def refusal(reader: SourceReader) -> str:
    """Wait until the reader is refused and return the reason, which may be published just after the state."""

    def reason() -> str | None:
        status = reader.status()
        return status.error if status.state is SourceState.REFUSED else None

    return wait_until(reason, 60, "a refusal", interval=0.002)


def caught_up(setup: Setup) -> Callable[[], bool]:
    return lambda: setup.log.files() == {file.name: file.bytes for file in setup.source.origin.files}


def test_reader_connects_and_copies_source_binlogs(setup: Setup) -> None:
    reader = setup.reader()
    assert reader.status().state is SourceState.STOPPED
    reader.start()
    wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
    wait_until(lambda: reader.status().lag_seconds == 0, 60, "all to be here", interval=0.002)
    status = reader.status()
    assert (status.state, status.error, status.file, status.version) == ("connected", None, "binlog.000001", "9.7.4-2")
    assert status.position == setup.source.origin.files[0].end
    assert (status.transactions, status.reconnects, status.semi_sync) == (1, 0, False)
    assert setup.log.state.metadata["source"] == {
        "flavor": "mysql",
        "version": "9.7.4-2",
        "identity": f"uuid:{setup.source.origin.server_uuid}",
        "server_id": 1,
        "server_uuid": str(setup.source.origin.server_uuid),
        "checksum": "CRC32",
        "row_metadata": "",
        "clusters": "",
        "since_file": 1,
        "inherited": "",
    }
    assert reader.stop()
    assert reader.status().state is SourceState.STOPPED


def test_reader_copies_mariadb_source(mariadb: Setup) -> None:
    mariadb.started()
    wait_until(caught_up(mariadb), 60, "the log to hold the files", interval=0.002)


def test_mysql_handshake_matches_native_replica(setup: Setup) -> None:
    wait_until(is_connected(setup.started()), 60, "a connection", interval=0.002)
    statements = [text for text in setup.source.statements if "UTF8" not in text.upper()]
    assert statements[:3] == [
        "SELECT UNIX_TIMESTAMP()",
        "SELECT @@GLOBAL.SERVER_ID",
        "SELECT @@GLOBAL.log_bin",
    ]
    period = int(HEARTBEAT * 1e9)
    assert f"SET @master_heartbeat_period = {period}, @source_heartbeat_period = {period}" in statements
    assert f"SET @slave_uuid = '{OUR_UUID}', @replica_uuid = '{OUR_UUID}'" in statements
    register = next(command for command in setup.source.commands if command[0] == 0x15)
    assert register == b"\x15\x64\0\0\0\x07kingbus\0\0\xea\x0c" + bytes(8)


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"server_id": "100"}, "server_id 100, the same as this cluster"),
        ({"server_uuid": OUR_UUID.upper()}, "server_uuid"),
        ({"log_bin": "0"}, "has binary logging disabled"),
        ({"source_binlog_checksum": "ADLER"}, "binlog_checksum is 'ADLER'"),
        ({"gtid_executed": "nonsense"}, "cannot parse the GTIDs"),
    ],
)
def test_misconfigured_source_is_refused_until_fixed(
    setup: Setup, variables: dict[str, str | None], words: str
) -> None:
    setup.source.variables = variables
    reader = setup.started()
    assert words in refusal(reader)
    assert not setup.log.entries
    setup.source.variables = {}
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert reader.status().error is None


def test_a_mariadb_with_binlog_storage_engine_is_refused_by_name(mariadb: Setup) -> None:
    mariadb.source.variables = {"binlog_storage_engine": "innodb"}
    reader = mariadb.started()
    assert "has binlog_storage_engine = innodb, which is not supported" in refusal(reader)
    assert not mariadb.log.entries
    mariadb.source.variables = {"binlog_storage_engine": None}
    wait_until(caught_up(mariadb), 60, "the source's binlog", interval=0.002)


def test_status_state_and_error_change_atomically(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    """Users must never see REFUSED without a reason, or CONNECTED with an error."""
    seen: set[tuple[SourceState, str | None]] = set()

    def set_and_record(tracker: StatusTracker, name: str, value: object) -> None:
        object.__setattr__(tracker, name, value)
        status = tracker.snapshot()
        seen.add((status.state, status.error))

    setup.source.variables = {"log_bin": "0"}
    reader = setup.started()
    monkeypatch.setattr(StatusTracker, "__setattr__", set_and_record, raising=False)
    wait_until(lambda: reader.status().state is SourceState.REFUSED, 60, "a refusal", interval=0.002)
    reason = reader.status().error
    setup.source.variables = {}
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert reason is not None
    assert seen <= {(SourceState.CONNECTING, None), (SourceState.REFUSED, reason), (SourceState.CONNECTED, None)}
    assert (SourceState.CONNECTED, None) in seen


def test_non_row_binlog_format_gives_warning(setup: Setup) -> None:
    setup.source.variables = {"binlog_format": "MIXED"}
    reader = setup.started()
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert "binlog_format = MIXED" in reader.status().warnings[0]


def test_a_source_of_another_flavor_than_configured_is_refused(setup: Setup) -> None:
    reader = setup.started(flavor="mariadb")
    assert "source.flavor is mariadb" in refusal(reader)


def test_a_source_without_tls_is_refused_when_tls_is_required(setup: Setup) -> None:
    reader = setup.started(tls={"mode": "required"})
    assert "offers no TLS" in refusal(reader)


def test_a_missing_privilege_is_not_blamed_on_the_password(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(*_: object) -> None:
        raise Refused("cannot register as a replica: Access denied", code=1045)

    monkeypatch.setattr("kingbus_node.dbserver.client.connection.ServerConnection.execute", deny)
    assert refusal(setup.started()).endswith("cannot register as a replica: Access denied")


def test_wrong_password_is_refused_and_password_file_is_reloaded(
    setup: Setup, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    setup.source.refusal = (1045, "Access denied for user 'repl'@'localhost' (using password: YES)")
    reader = setup.started()
    assert "Access denied" in refusal(reader)
    assert "kingbus leader transfer" in refusal(reader)
    first = setup.source.logins[0]
    setup.password_file.write_text("better sesame\n")
    wait_until(lambda: setup.source.logins[-1] != first, 60, "another answer to the same challenge", interval=0.002)
    setup.source.refusal = None
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert "sesame" not in caplog.text
    assert "sesame" not in repr(reader.status())


@pytest.mark.parametrize(
    ("code", "suspect"), [(1045, "source.password_file"), (1524, "plugin"), (1698, "source.password_file")]
)
def test_every_refusal_of_an_unknown_user_names_the_missing_account(code, suspect):
    advice = login_advice(LoginRefused("refused", code=code), Address("db1", 3306), has_logged_in=True)
    assert "may lack the account" in advice
    assert "kingbus source prepare db1:3306" in advice
    assert suspect in advice


@pytest.mark.parametrize(("content", "hint"), [("open sesame \r\n", "has trailing spaces"), ("\n", "is empty")])
def test_denied_login_hints_at_empty_or_padded_password(setup: Setup, content: str, hint: str) -> None:
    setup.password_file.write_text(content)
    setup.source.refusal = (1045, "Access denied for user 'repl'@'localhost'")
    message = refusal(setup.started())
    assert f"the password in {setup.password_file} {hint}" in message
    assert "sesame" not in message


def test_missing_password_file_is_named_in_refusal(setup: Setup) -> None:
    setup.password_file.unlink()
    reader = setup.started()
    assert str(setup.password_file) in refusal(reader)


def test_a_password_is_never_sent_in_clear(setup: Setup) -> None:
    source = setup.source

    def ask_in_clear(sock: socket.socket) -> None:
        greeting = b"\x0a9.7.4\0" + bytes(4) + b"12345678\0\x05\xa2\x2d\x02\0\x0f\0\x15" + bytes(10) + b"123456789012\0"
        sock.sendall(len(greeting + b"mysql_clear_password\0").to_bytes(3, "little") + b"\0" + greeting)
        sock.sendall(b"mysql_clear_password\0")
        source.logins.append(sock.recv(1000))
        switch = b"\xfemysql_clear_password\0"
        sock.sendall(len(switch).to_bytes(3, "little") + b"\x02" + switch)
        source.logins.append(sock.recv(1000))

    source._login = ask_in_clear  # type: ignore[method-assign]
    reader = setup.started()
    assert "in clear" in refusal(reader)
    assert not any(b"sesame" in login for login in source.logins)


def test_reader_reconnects_after_disconnect(setup: Setup) -> None:
    reader = setup.started()
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    setup.source.origin.write(b"two")
    setup.source.disconnect()
    wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
    wait_until(lambda: reader.status().reconnects == 1, 60, "one more connection", interval=0.002)


def test_missed_heartbeats_cause_reconnect(setup: Setup) -> None:
    setup.heartbeat = SHORT_HEARTBEAT
    reader = setup.started()
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    setup.source.heartbeat = None
    errors: set[str | None] = set()

    def noticed() -> bool:
        errors.add(reader.status().error)
        return any(error is not None and "heartbeat" in error for error in errors)

    wait_until(noticed, 60, "silence to be noticed", interval=0.002)
    setup.source.heartbeat = 0.05
    setup.source.origin.write(b"two")
    setup.source.disconnect()  # a reader that has already reconnected got only the earlier events
    wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)


def test_lag_is_not_zero_before_first_heartbeat(setup: Setup) -> None:
    """A source sends nothing while it searches its binlogs for the start position, and may be far ahead."""
    first = setup.started()
    wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
    assert first.stop(60)
    setup.source.heartbeat = None
    reader = setup.started()
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert reader.status().lag_seconds != 0
    setup.source.heartbeat = 0.05
    setup.source.disconnect()
    wait_until(lambda: reader.status().lag_seconds == 0, 60, "a heartbeat to tell that all is here", interval=0.002)


def test_only_a_heartbeat_confirms_that_the_source_is_quiet(setup: Setup) -> None:
    setup.source.heartbeat = None
    reader = setup.started()
    wait_until(lambda: reader.status().lag_seconds == 0, 60, "all to be here", interval=0.002)
    assert reader.status().confirmed_age is None
    setup.source.heartbeat = 0.05
    setup.source.disconnect()
    age = wait_until(lambda: reader.status().confirmed_age, 60, "a heartbeat", interval=0.002)
    assert HEARTBEAT <= age < 2 * HEARTBEAT


def test_heartbeats_keep_an_idle_connection(setup: Setup) -> None:
    setup.heartbeat = 1.0  # short enough to time out in this test, long enough to survive a stalled thread
    reader = setup.started()
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    began = time.monotonic()
    wait = (MISSED_HEARTBEATS + 1) * setup.heartbeat
    wait_until(lambda: time.monotonic() > began + wait, 60, "more periods to pass than may be missed", interval=0.002)
    assert reader.status().state is SourceState.CONNECTED
    assert reader.status().reconnects == 0


def test_next_endpoint_is_tried_when_first_is_unreachable(setup: Setup) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # not listening, and nothing else can take the port while it is bound
        gone = Address("127.0.0.1", unused.getsockname()[1])
        reader = setup.started(gone, setup.source.endpoint)
        wait_until(is_connected(reader), 60, "a connection", interval=0.002)
        assert reader.status().endpoint == setup.source.endpoint


def test_unsupported_address_family_is_skipped(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    """The host name resolves to IPv6 first, then IPv4, on a machine booted without IPv6."""
    port = setup.source.endpoint.port
    without_ipv6(monkeypatch, port)
    reader = setup.started(Address("source.example", port))
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert reader.status().error is None


def test_endpoint_with_missing_gtids_is_skipped(setup: Setup) -> None:
    reader = setup.started()
    wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
    assert reader.stop()
    stale = SourceModel(Flavor.MYSQL, server_id=7)
    with FakeSource(stale) as other:
        reader = setup.started(other.endpoint, setup.source.endpoint)
        wait_until(is_connected(reader), 60, "a connection", interval=0.002)
        assert reader.status().endpoint == setup.source.endpoint
        assert other.logins


@FLAVORS
def test_next_reader_resumes_at_end_of_log(flavor: Flavor, tmp_path: Path) -> None:
    for setup in _setup(tmp_path, flavor):
        reader = setup.started()
        wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
        assert reader.stop()
        entries = len(setup.log.entries)
        setup.source.origin.rotate()
        setup.source.origin.write(b"two")
        setup.started()
        wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
        assert len(setup.log.entries) > entries


def test_stop_does_not_wait_for_unresponsive_source(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kingbus_node.source.connector.CONNECT_TIMEOUT", 300.0)
    setup.source.mute = True
    reader = setup.started()
    wait_until(lambda: len(setup.source._connections) > 0, 60, "a connection", interval=0.002)
    assert reader.stop(60)


def test_leadership_loss_stops_reader_without_error(setup: Setup) -> None:
    setup.log.refusal = NotLeaderError("node-2")
    reader = setup.started()
    wait_until(lambda: reader.status().state is SourceState.STOPPED, 60, "the end of the thread", interval=0.002)
    assert reader.status().error is None


def test_a_failed_log_stops_the_reader(setup: Setup) -> None:
    setup.log.refusal = ConsensusFailedError("the disk is broken")
    reader = setup.started()
    wait_until(lambda: reader.status().state is SourceState.STOPPED, 60, "the end of the thread", interval=0.002)
    assert "the disk is broken" in (reader.status().error or "")


def test_purged_source_is_refused_with_missing_gtids(setup: Setup) -> None:
    setup.source.variables = {"gtid_purged": f"{setup.source.origin.server_uuid}:1"}
    reader = setup.started(start=f"{setup.source.origin.server_uuid}:2")
    assert suggest("source set --start earliest") in Message(refusal(reader)).commands
    wait_until(lambda: reader.status().missing, 60, "what is missing", interval=0.002)
    assert reader.status().missing == f"{setup.source.origin.server_uuid}:1"


@pytest.mark.parametrize(("mode", "kept"), [("off", ["db2:1", "db1:1"]), ("manual", ["db2:1"])])
def test_suggested_switch_keeps_the_other_endpoints_unless_failover_refuses_them(mode, kept):
    settings = SourceSettings.model_validate({"endpoints": ["db1:1", "db2:1"], "user": "repl"})
    settings = settings.model_copy(update={"failover": settings.failover.model_copy(update={"mode": mode})})
    assert [*map(str, switch_endpoints(Address("db2", 1), settings))] == kept


# Semi-sync: an acknowledgement is sent after the Raft commit, never before


def test_semi_sync_ack_is_sent_only_after_commit(setup: Setup) -> None:
    origin, source = setup.source.origin, setup.source
    source.semi_sync = True
    source.wanted = [origin.files[0].events[-1].data]
    setup.log.held_back = True
    reader = setup.started()
    wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert reader.status().semi_sync
    began = time.monotonic()
    wait_until(lambda: time.monotonic() > began + 0.3, 60, "a while to pass", interval=0.002)
    assert source.acks == []
    setup.log.release()
    wait_until(lambda: source.acks, 60, "an acknowledgement", interval=0.002)
    wait_until(lambda: reader.status().acks == 1, 60, "it to be counted, which is done once it is sent", interval=0.002)
    assert source.acks == [semi_sync_ack("binlog.000001", origin.files[0].end)[4:]]


def test_one_semi_sync_ack_covers_whole_commit_batch(setup: Setup) -> None:
    origin, source = setup.source.origin, setup.source
    source.semi_sync = True
    for _ in range(20):
        origin.write(b"row")
    source.wanted = [event.data for event in origin.files[0].events if event.data[4] == 16]
    setup.started()
    wait_until(lambda: source.acks, 60, "an acknowledgement", interval=0.002)
    assert source.acks == [semi_sync_ack("binlog.000001", origin.files[0].end)[4:]]


def test_resent_transaction_is_acknowledged_after_reconnect(setup: Setup) -> None:
    origin, source = setup.source.origin, setup.source
    reader = setup.started(semi_sync=False)
    wait_until(caught_up(setup), 60, "the log to hold the files", interval=0.002)
    assert reader.stop()
    source.statements.clear()
    source.semi_sync = True
    source.wanted = [origin.files[0].events[-1].data]
    setup.started()
    wait_until(lambda: source.acks, 60, "an acknowledgement", interval=0.002)
    assert source.acks == [semi_sync_ack("binlog.000001", origin.files[0].end)[4:]]


def test_disabled_semi_sync_is_reported_as_off_and_negotiated_with_mysql_only(setup: Setup) -> None:
    reader = setup.started(semi_sync=True)
    wait_until(is_connected(reader), 60, "a connection", interval=0.002)
    assert not reader.status().semi_sync
    negotiated = any("rpl_semi_sync" in text and text.startswith("SET") for text in setup.source.statements)
    assert negotiated is (setup.source.origin.flavor is Flavor.MYSQL)


class Trickle:
    """A fake socket that delivers a burst, then endless small reads, each just before the wait would time out."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock = 100.0
        self.arrived = BULK
        monkeypatch.setattr(dump, "time", SimpleNamespace(monotonic=lambda: self.clock))

    def receive_into(self, buffer: memoryview) -> int:
        count, self.arrived = min(self.arrived, len(buffer)), 0
        return count

    def has_data(self, timeout: float) -> bool:
        self.clock += 0.9 * timeout
        self.arrived = 1000
        return True


def test_trickle_after_burst_does_not_delay_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    link, framer = Trickle(monkeypatch), Framer(semi_sync=False)
    start = link.clock
    taken = receive_available(cast("DumpSocket", link), framer)
    assert BULK < taken < framer.read_size
    assert link.clock - start < MAX_COLLECT_TIME + LINGER


def test_reader_does_not_connect_while_disk_is_full(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    full = threading.Event()
    full.set()

    def check_free_space() -> None:
        if full.is_set():
            raise NoSpaceError("the disk is full")

    reader = setup.reader()
    monkeypatch.setattr(setup.log, "check_free_space", check_free_space)
    reader.start()
    wait_until(lambda: reader.status().error == "the disk is full", 60, "it to say so")
    assert reader.status().cause is Cause.NO_SPACE
    assert not setup.source.logins
    full.clear()
    wait_until(lambda: reader.status().state is SourceState.CONNECTED, 60, "it to read")
