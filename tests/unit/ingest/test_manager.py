"""The ingest manager runs the source reader on the leader, and stops all of its work when leadership is lost."""

import errno
import threading
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partialmethod
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from unit.cluster.fake_leader_term import FakeLeaderTerm
from unit.source.fake_source import FakeSource
from unit.source.harness import MemoryLog
from unit.source.source_model import SourceModel

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.leader_term import TermListener
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.schema import Config
from kingbus_node.demo.waiting import wait_until
from kingbus_node.ingest import manager as leader
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.reserve_keeper import ReserveKeeper
from kingbus_node.ingest.source_probe import SourceProbe
from kingbus_node.raft.errors import (
    ConsensusError,
    NotLeaderError,
)
from kingbus_node.source.reader import SourceReader
from kingbus_node.source.settings import Switch, after_switch, seed, with_changes, with_stopped
from kingbus_node.source.status import SourceState
from kingbus_node.store.entry import Entry, Flag, Json, Kind, Meta
from kingbus_node.store.metadata import Metadata, StoredSettings
from kingbus_node.util.addresses import Address


class MemoryCluster(MemoryLog):
    """A fake consensus layer whose leadership the test grants and revokes."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster_id = "a-cluster"
        self.current: FakeLeaderTerm | None = None
        self.listeners: list[TermListener] = []
        self.refused = 0
        self.in_time = True
        self.writable = threading.Event()
        self.writable.set()
        self.waiting = False

    def propose(self, entries: Sequence[Entry]) -> int:
        self.waiting = not self.writable.is_set()
        self.writable.wait()
        self.refused += self.refusal is not None
        return super().propose(entries)

    def wait_committed(self, index: int, deadline: float) -> bool:
        return self.in_time and self.commit_index >= index and super().wait_committed(index, deadline)

    @property
    def has_quorum_contact(self) -> bool:
        return True

    def leader_term(self) -> FakeLeaderTerm:
        if self.current is None:
            raise NotLeaderError(None)
        return self.current

    def lead(self, term: int) -> None:
        self.current = FakeLeaderTerm(self, term)
        self.notify()

    def lose(self) -> None:
        if self.current is not None:
            self.current.ended = True
        self.current = None
        self.notify()

    def notify(self) -> None:
        for listener in self.listeners:
            listener(self.current)

    def lose_uncommitted(self) -> None:
        """Drop the uncommitted entries, as a new leader that never received them would."""
        del self.entries[self.commit_index :]

    def kinds(self) -> list[Kind]:
        return [Kind(entry.kind) for entry in self.entries]


class Setup:
    def __init__(self, source: FakeSource, directory: Path) -> None:
        self.source = source
        self.cluster = MemoryCluster()
        self.config = Config.model_validate(
            {
                "source": {
                    "endpoints": [source.endpoint],
                    "user": "repl",
                    "password_file": directory / "password",
                    "retry": {"initial": 0.01, "max": 0.05},
                }
            }
        )
        self.live = LiveConfig(self.config)
        self.manager = IngestManager(self.live, self.cluster, self.cluster, ReserveKeeper(self.live, self.cluster))
        self.cluster.add_commit_listener(self.manager.committed)
        self.cluster.listeners.append(self.manager.set_leader_term)
        self.manager.start()

    def write(self, row: bytes) -> None:
        """Write a transaction and disconnect, because the fake source sends new events only on a new connection."""
        self.source.origin.write(row)
        self.source.disconnect()

    def change_settings(self, value: StoredSettings) -> None:
        index = self.cluster.propose([Entry(Kind.STATE, meta=Meta(json=Metadata.settings.to(value)))])
        self.manager.reload_settings(self.cluster.leader_term(), index)

    def caught_up(self) -> bool:
        return self.cluster.files() == {file.name: file.bytes for file in self.source.origin.files}


@pytest.fixture
def setup(tmp_path: Path) -> Iterator[Setup]:
    (tmp_path / "password").write_text("open sesame\n")
    origin = SourceModel(Flavor.MYSQL)
    origin.write(b"one")
    with FakeSource(origin) as source:
        setup = Setup(source, tmp_path)
        yield setup
        setup.cluster.lose()
        setup.manager.stop()


def is_reading(setup: Setup) -> bool:
    return setup.manager.status().state is SourceState.CONNECTED


def test_first_leader_stores_settings_and_cluster_uuid_once(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    metadata = setup.cluster.state.metadata
    assert metadata.settings == seed(setup.config)
    assert "open sesame" not in str(metadata)
    uuid, states = metadata.cluster_uuid, setup.cluster.kinds().count(Kind.STATE)
    setup.cluster.lose()
    setup.cluster.lead(2)
    setup.write(b"two")
    wait_until(setup.caught_up, 60, "the second transaction", interval=0.002)
    assert setup.cluster.state.metadata.cluster_uuid == uuid
    assert setup.cluster.kinds().count(Kind.STATE) == states


def test_force_new_cluster_gets_new_server_uuid(setup: Setup) -> None:
    """Both clusters may read from one source, which drops a replica when another connects with its server_uuid."""

    def uuid() -> Json:
        return setup.cluster.state.metadata.get("cluster_uuid")

    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "all to be read", interval=0.002)
    former = uuid()
    setup.cluster.lose()
    setup.cluster.cluster_id = "a-cluster.1"
    setup.cluster.lead(2)
    wait_until(lambda: uuid() != former, 60, "another server_uuid", interval=0.002)
    own = uuid()
    setup.cluster.lose()
    setup.cluster.lead(3)
    setup.write(b"two")
    wait_until(setup.caught_up, 60, "the rest to be read", interval=0.002)
    assert uuid() == own


def test_seeding_does_not_overwrite_concurrent_settings_change(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    wanted = with_changes(setup.config, Metadata(), {"server_id": 77})

    def meanwhile(config: Config) -> StoredSettings:
        """Change the settings after the leader has found none, and before it proposes its own."""
        if "source_settings" not in setup.cluster.state.metadata:
            setup.change_settings(wanted)
        return seed(config)

    monkeypatch.setattr(leader, "seed", meanwhile)
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    assert setup.cluster.state.metadata.settings == wanted


def test_new_leader_cancels_unfinished_transaction(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    setup.cluster.lose()
    wait_until(lambda: not is_reading(setup), 60, "the reader to end", interval=0.002)
    position = setup.cluster.state.end_pos
    half = setup.cluster.entries[-1]
    setup.cluster.propose([fragment(half, position)])
    setup.cluster.lead(2)
    setup.write(b"two")
    wait_until(setup.caught_up, 60, "the second transaction", interval=0.002)
    assert Kind.CANCEL in setup.cluster.kinds()
    assert setup.cluster.state.open_index is None


def fragment(like: Entry, position: int) -> Entry:
    """Return a transaction's first fragment, in the same file as `like`."""
    return replace(like, flags=Flag.FIRST, start_pos=position, end_pos=position + 10, meta=Meta())


def test_deposed_leader_sends_no_ack_even_if_its_index_commits(setup: Setup) -> None:
    """The entry committed at that index may be another leader's, so the source's transaction may not be durable."""
    setup.source.semi_sync = True
    setup.source.wanted = [setup.source.origin.files[0].events[-1].data]
    setup.cluster.lead(1)
    wait_until(lambda: setup.source.acks, 60, "an acknowledgement", interval=0.002)
    acks = len(setup.source.acks)
    setup.cluster.held_back = True
    committed = setup.cluster.commit_index
    setup.source.origin.write(b"two")
    setup.source.wanted = [setup.source.origin.files[0].events[-1].data]
    setup.source.disconnect()
    wait_until(
        lambda: setup.cluster.last_index > committed, 60, "the second transaction to be proposed", interval=0.002
    )
    setup.cluster.lose()
    setup.cluster.release()
    wait_until(lambda: not is_reading(setup), 60, "the reader to end", interval=0.002)
    # It stays connected for the next leader's sake, and sends only what acknowledges no position.
    wait_until(lambda: len(setup.source.acks) > acks + 1, 60, "the hand-over", interval=0.002)
    assert set(setup.source.acks[acks:]) == {b"\xef" + bytes(8)}


def test_entries_lost_with_leadership_are_read_again(setup: Setup) -> None:
    """No entry is accepted after a lost one, and the next leader term resumes at the end of the log."""
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    setup.cluster.held_back = True
    last = setup.cluster.last_index
    setup.write(b"two")
    wait_until(lambda: setup.cluster.last_index > last, 60, "the second transaction to be proposed", interval=0.002)
    setup.cluster.lose()
    setup.cluster.lose_uncommitted()
    rebuild(setup.cluster)
    setup.cluster.held_back = False
    setup.cluster.lead(3)
    setup.write(b"three")
    wait_until(setup.caught_up, 60, "both transactions", interval=0.002)


def rebuild(cluster: MemoryCluster) -> None:
    """Recompute the log state from the remaining entries."""
    entries, cluster.entries = cluster.entries, []
    cluster.folded = type(cluster.folded)()
    cluster.propose(entries)


def test_failed_proposal_is_retried_during_leader_term(setup: Setup) -> None:
    setup.cluster.refusal = ConsensusError("the leader is handing over")
    setup.cluster.lead(1)
    wait_until(lambda: setup.cluster.refused >= 3, 60, "some attempts", interval=0.002)
    setup.cluster.refusal = None
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)


def test_stopped_source_is_not_read_until_started(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    metadata = setup.cluster.state.metadata
    setup.change_settings(with_stopped(setup.config, metadata, True))
    assert setup.manager.await_applied(setup.cluster.leader_term(), 60)
    assert not is_reading(setup)
    setup.write(b"two")
    setup.cluster.lose()
    setup.cluster.lead(2)
    assert not setup.caught_up()
    metadata = setup.cluster.state.metadata
    setup.change_settings(with_stopped(setup.config, metadata, False))
    wait_until(setup.caught_up, 60, "the second transaction", interval=0.002)


def test_counters_accumulate_across_leader_terms(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    before = setup.manager.status()
    setup.cluster.lose()
    setup.write(b"two")  # before the next reader connects, so that this adds no reconnect
    setup.cluster.lead(2)
    wait_until(setup.caught_up, 60, "the second transaction", interval=0.002)
    now = setup.manager.status()
    assert now.transactions == before.transactions + 1
    assert now.reconnects == 1


def test_pause_stops_reading_until_resume(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    assert setup.manager.pause(setup.cluster.leader_term(), 60)
    assert not is_reading(setup)
    setup.write(b"two")
    setup.manager.resume()
    wait_until(setup.caught_up, 60, "the second transaction", interval=0.002)


def test_timed_out_pause_resumes_reading(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    setup.cluster.in_time = False
    assert not setup.manager.pause(setup.cluster.leader_term(), 0.1)
    setup.cluster.in_time = True
    setup.write(b"two")
    wait_until(setup.caught_up, 60, "the second transaction", interval=0.002)


def switch_to(setup: Setup, endpoint: Address) -> Switch:
    return Switch(after_switch(setup.config, setup.cluster.state.metadata, {"endpoints": [str(endpoint)]}), endpoint)


def test_switch_source_commits_new_endpoint_once_it_streams(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    with FakeSource(setup.source.origin) as other:  # same server_uuid, different endpoint
        leader_term = setup.cluster.leader_term()
        assert setup.manager.pause(leader_term, 60)
        switch = switch_to(setup, other.endpoint)
        assert setup.manager.switch_source(switch, leader_term, 60) is None
        assert is_reading(setup)
        assert setup.manager.status().endpoint == other.endpoint
        assert setup.cluster.state.metadata.settings == switch.settings
        assert len(setup.cluster.files()) == 2, "what the log held is not looked for in its files"
        later = with_changes(setup.config, setup.cluster.state.metadata, {"server_id": 77})
        connections = setup.manager.status().reconnects
        setup.change_settings(later)
        wait_until(
            lambda: is_reading(setup) and setup.manager.status().reconnects > connections,
            60,
            "a new connection",
            interval=0.002,
        )
        setup.source.origin.write(b"two")
        other.disconnect()
        wait_until(
            lambda: b"two" in b"".join(setup.cluster.files().values()), 60, "the second transaction", interval=0.002
        )
        assert setup.cluster.state.metadata.settings == later, "an order after the switch stays"
        setup.cluster.lose()
        setup.cluster.lead(2)
        wait_until(
            lambda: is_reading(setup) and setup.manager.status().endpoint == other.endpoint,
            60,
            "the next leader",
            interval=0.002,
        )


def test_switch_to_unreachable_source_changes_nothing(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader, "FIRST_EVENT_TIMEOUT", 0.5)
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    before = list(setup.cluster.entries)
    with FakeSource(setup.source.origin) as other:
        gone = other.endpoint
    leader_term = setup.cluster.leader_term()
    assert setup.manager.pause(leader_term, 60)
    assert "cannot connect" in (setup.manager.switch_source(switch_to(setup, gone), leader_term, 60) or "")
    assert setup.cluster.entries == before
    setup.manager.resume()
    setup.write(b"two")
    wait_until(setup.caught_up, 60, "the old source to be read on", interval=0.002)


def test_switch_is_aborted_when_its_leader_term_ends(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    before = setup.cluster.state.metadata.settings
    with FakeSource(setup.source.origin) as other:
        leader_term = setup.cluster.leader_term()
        assert setup.manager.pause(leader_term, 60)
        switch = switch_to(setup, other.endpoint)
        setup.cluster.lose()
        setup.cluster.lead(2)
        with pytest.raises(NotLeaderError):
            setup.manager.switch_source(switch, leader_term, 60)
        setup.write(b"two")
        wait_until(setup.caught_up, 60, "the old source to be read on", interval=0.002)
        assert setup.cluster.state.metadata.settings == before


def test_settings_take_effect_only_once_committed(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(lambda: setup.caught_up() and is_reading(setup), 60, "the log to hold the source's file", interval=0.002)
    setup.cluster.held_back = True
    setup.change_settings(with_stopped(setup.config, setup.cluster.state.metadata, True))
    assert not setup.manager._restart
    assert is_reading(setup)
    setup.cluster.release()
    wait_until(lambda: not is_reading(setup), 60, "the reader to end", interval=0.002)


def readers() -> int:
    return sum(thread.name == "source-reader" for thread in threading.enumerate())


def test_second_reader_starts_only_after_first_has_exited(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    """A reader blocked in propose (a full disk, say) still appends its entries once the log accepts writes again."""
    stop = SourceReader.stop
    stops: list[SourceReader] = []

    def stop_quickly(reader: SourceReader, timeout: float = 0.05, **options) -> bool:
        stops.append(reader)
        return stop(reader, timeout, **options)

    monkeypatch.setattr(SourceReader, "stop", stop_quickly)
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    setup.cluster.writable.clear()
    setup.write(b"two")
    wait_until(lambda: setup.cluster.waiting, 60, "the reader to propose", interval=0.002)
    setup.manager.reload_settings(setup.cluster.leader_term(), setup.cluster.commit_index)
    wait_until(lambda: len(stops) > 1 or readers() > 1, 60, "another attempt to end it", interval=0.002)
    assert readers() == 1
    setup.cluster.writable.set()
    wait_until(lambda: stops[0] is not setup.manager._reading.reader, 60, "the next reader", interval=0.002)
    wait_until(setup.caught_up, 60, "the second transaction", interval=0.002)


def test_pause_fails_and_no_new_dump_starts_while_reader_is_stuck(
    setup: Setup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A log that accepts no writes, as when a quorum of disks is full, blocks the reader in propose."""
    monkeypatch.setattr(SourceReader, "stop", partialmethod(SourceReader.stop, timeout=0.01))
    stuck, free = threading.Event(), threading.Event()
    propose = setup.cluster.propose

    def slow(entries: Sequence[Entry]) -> int:
        if any(entry.kind == Kind.DATA for entry in entries) and not free.is_set():
            stuck.set()
            free.wait(60)
        return propose(entries)

    monkeypatch.setattr(setup.cluster, "propose", slow)
    setup.cluster.lead(1)
    assert stuck.wait(60)
    assert not setup.manager.pause(setup.cluster.leader_term(), 0.3)  # True would mean that reading has stopped
    setup.manager.resume()
    assert sum(command[0] in (0x12, 0x1E) for command in setup.source.commands) == 1  # binlog dumps
    free.set()
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    assert setup.manager.pause(setup.cluster.leader_term(), 60)
    setup.manager.resume()


@pytest.mark.parametrize("step", [(SourceProbe, "__init__"), (SourceReader, "start"), (IngestManager, "_wait")])
def test_failure_at_any_step_leaks_no_reader_thread(
    setup: Setup, monkeypatch: pytest.MonkeyPatch, step: tuple[type, str]
) -> None:
    """The retry starts a new reader. A leaked one would keep reading, even from a source replaced long ago."""
    where, name = step
    real, failed = getattr(where, name), threading.Event()

    def fails_once(*arguments: object, **options: object) -> object:
        if not failed.is_set():
            if name == "start":
                real(*arguments, **options)
            failed.set()
            raise OSError(errno.EMFILE, "Too many open files")
        return real(*arguments, **options)

    monkeypatch.setattr(where, name, fails_once)
    setup.cluster.lead(1)
    assert failed.wait(60)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    assert setup.manager.pause(setup.cluster.leader_term(), 60)
    assert readers() == 0
    setup.manager.resume()


def test_reader_is_notified_only_of_commits_in_its_leader_term(setup: Setup) -> None:
    """The indexes of its last entries may now hold another leader's entries."""
    manager, notified = IngestManager(setup.live, setup.cluster, setup.cluster, setup.manager.reserve), list[int]()
    reader: Any = SimpleNamespace(committed=notified.append)
    first, second = FakeLeaderTerm(setup.cluster), FakeLeaderTerm(setup.cluster)
    manager._reading = SimpleNamespace(reader=reader, leader_term=first)
    for index, leader_term in enumerate((first, None, second)):
        manager.set_leader_term(leader_term)
        manager.committed(index)
    assert notified == [0]


def test_source_clock_is_queried_on_demand(setup: Setup) -> None:
    """The source's clock may have been changed since the dump began."""
    assert setup.manager.source_clock(60) is None
    setup.source.variables["unix_timestamp()"] = "5000000000"
    setup.source.variables["lower(server_uuid)"] = str(setup.source.origin.server_uuid)
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    setup.source.variables["unix_timestamp()"] = "1000"
    assert (setup.manager.status().clock or 0) > 4e9
    clock = setup.manager.source_clock(60)
    assert clock is not None
    assert clock < 2000
    assert (setup.manager.status().clock or 0) < 2000, "and whoever looks at the metrics learns of it"


def test_hung_or_invalid_probe_response_blocks_nothing(setup: Setup) -> None:
    setup.cluster.lead(1)
    wait_until(setup.caught_up, 60, "the log to hold the source's file", interval=0.002)
    for answer in ({}, {"lower(server_uuid)": "another"}, {"lower(server_uuid)": str(setup.source.origin.server_uuid)}):
        setup.source.variables |= {**answer, "show binary log status": "one column"}
        assert setup.manager.ask_source("level", 60) is None
    setup.source.mute = True
    assert setup.manager.ask_source("untold", 0.1) is None
    query_thread = threading.Thread(target=setup.manager.ask_source, args=("level", 3600))
    query_thread.start()
    setup.manager.stop()
    query_thread.join(60)
    assert not query_thread.is_alive()
