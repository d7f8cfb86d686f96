"""Administrative commands on the leader: what they propose, what they refuse, and their messages."""

import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
from support.errors import rejected
from support.nodes.connection_table import open_dump
from unit.cluster.fake_leader_term import FakeLeaderTerm
from unit.source.harness import MemoryLog

from kingbus_node.admin.commands import AdminCommands
from kingbus_node.binlog.constants import ChecksumAlgorithm, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.cluster.forwarding import LeaderlessError
from kingbus_node.cluster.members import MemberKind
from kingbus_node.cluster.metadata import MetadataWriter
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import parse
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.errors import Refused as SourceRefused
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.controller import FailoverController
from kingbus_node.ingest import switch as module
from kingbus_node.ingest.preflight import Preflight
from kingbus_node.ingest.switch import SourceSwitcher
from kingbus_node.raft.errors import ChangeRefusedError, NotLeaderError
from kingbus_node.serve.connections import ConnectionTable
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo
from kingbus_node.source.reader import SourceState, SourceStatus
from kingbus_node.source.settings import Switch, seed
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.errors import UnknownFileNameError
from kingbus_node.store.metadata import FilteredReplica, Metadata
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected, Rejection

UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
EXECUTED = GtidSet.parse(f"{UUID}:1-9")


def config() -> Config:
    document = {"source": {"endpoints": ["db1:3306"], "user": "repl", "password_file": "pw"}}
    return parse(document, Path("/etc/kingbus"), {})


@dataclass
class Cluster:
    """A cluster that commits at once."""

    log: MemoryLog
    leads: bool = True
    commits: bool = True
    refusal: Exception | None = None
    calls: list[tuple[object, ...]] = field(default_factory=list)
    expected_voters = 0
    cluster_id = "a-cluster"

    def __post_init__(self) -> None:
        self.current = FakeLeaderTerm(self, 7)
        self.membership = self

    def leader_term(self) -> FakeLeaderTerm:
        if not self.leads:
            raise NotLeaderError("node-2")
        return self.current

    @property
    def state(self) -> LogState:
        return self.log.folded

    @property
    def commit_index(self) -> int:
        return 1

    last_index = commit_index

    def propose(self, entries: Sequence[Entry]) -> int:
        for entry in entries:
            assert entry.kind == Kind.STATE
            self.state.metadata |= entry.meta.json or {}
        return 2

    def wait_committed(self, index: int, _deadline: float) -> bool:
        return self.commits or index < 2

    @property
    def is_leader(self) -> bool:
        return self.leads

    leader = "node-1"

    def serve_streams(self, kind: str, handler: object) -> None:
        """Do nothing: these tests make no RPCs."""

    def add(self, name: str, address: str, *, role: MemberKind = "voter", priority: int = 0, deadline: float) -> None:
        assert deadline > time.monotonic()
        self._record("add", name, address, role, priority)

    def remove(self, name: str, _deadline: float) -> None:
        self._record("remove", name)

    def transfer(self, name: str | None, _deadline: float) -> str:
        self._record("transfer", name)
        return "node-2"

    def _record(self, *command: object) -> None:
        if self.refusal is not None:
            raise self.refusal
        self.calls.append(command)


@dataclass
class FakeIngest:
    """A fake `IngestManager` that records its calls."""

    metadata: MetadataWriter
    calls: list[str] = field(default_factory=list)
    settles: bool = True
    why_not: str | None = None

    def ask_source(self, _what: str, _seconds: float) -> int | None:
        return None

    def reload_settings(self, _leader_term: FakeLeaderTerm, _index: int) -> None:
        self.calls.append("reconsider")

    def pause(self, _leader_term: FakeLeaderTerm, _timeout: float) -> bool:
        self.calls.append("pause")
        return self.settles

    def switch_source(self, switch: Switch, leader_term: FakeLeaderTerm, _timeout: float) -> str | None:
        self.calls.append("take")
        if self.why_not is None:
            self.metadata.update(leader_term, lambda _: Metadata.settings.to(switch.settings), 0.0)
        return self.why_not

    def resume(self) -> None:
        self.calls.append("resume")

    def await_applied(self, _leader_term: FakeLeaderTerm, _timeout: float) -> bool:
        self.calls.append("obeyed")
        return self.settles

    def status(self) -> SourceStatus:
        return SourceStatus(
            SourceState.CONNECTED,
            Address("db1", 3306),
            version="9.7.4",
            identity=f"uuid:{UUID}",
            tls="TLSv1.3",
            compression="zstd",
            semi_sync=True,
        )


@dataclass
class FakeRetention:
    """A fake retention controller with one file to purge."""

    def purge(self, to: str | None, before: float | None, *, dry_run: bool) -> PurgeOutcome | None:
        assert not dry_run
        if to not in (None, "b.000002"):
            raise UnknownFileNameError(f"there is no binlog {to}")
        return PurgeOutcome("b.000002", 1, 3) if before is None else None


@dataclass
class Bench:
    """An `AdminCommands` with its fake collaborators."""

    cluster: Cluster
    ingest: FakeIngest
    commands: AdminCommands
    readers: ConnectionTable
    checked: list[SourceSettings] = field(default_factory=list)
    results: list[Preflight | Exception] = field(default_factory=list)
    during_preflight: Callable[[], object] = lambda: None
    """Called while the new source is being checked."""

    def preflight(
        self, settings: SourceSettings, _who: ReplicaIdentity, flavor: Flavor | None, *_held: object
    ) -> Preflight:
        assert flavor is Flavor.MYSQL
        self.checked.append(settings)
        self.during_preflight()
        answer = self.results.pop(0) if len(self.results) > 1 else self.results[0]
        if isinstance(answer, Exception):
            raise answer
        return answer

    @property
    def settings(self) -> dict[str, object]:
        value = self.cluster.state.metadata["source_settings"]
        assert isinstance(value, dict)
        return dict(value)


PREFLIGHT = Preflight(
    Address("db2", 3306),
    SourceInfo(
        Dialect.of("9.7.4"), ServerIdentity(2, UUID), (Address("db2", 3306),), ServerGtids(EXECUTED, purged=GtidSet()),
        ChecksumAlgorithm.CRC32, semi_sync=False, clock_offset=0.0,
    ),
    missing="",
    purged="",
)  # fmt: skip


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    state = LogState(flavor=Flavor.MYSQL, executed=EXECUTED, purged=GtidSet())
    state.metadata |= Metadata.settings.to(seed(config()))
    log = MemoryLog()
    log.folded = state
    cluster, ingest = Cluster(log), FakeIngest(MetadataWriter(log))
    readers = ConnectionTable()
    parts: tuple[Any, Any] = cluster, ingest
    switching = SourceSwitcher(LiveConfig(config()), log, *parts, readers.replicas)
    retention: Any = FakeRetention()
    commands = AdminCommands(
        LiveConfig(config()),
        log,
        *parts,
        retention,
        switching,
        FailoverController(LiveConfig(config()), log, *parts, switching, list, dict),
        list,
        list,
    )
    made = Bench(cluster, ingest, commands, readers, results=[PREFLIGHT])
    monkeypatch.setattr(module, "run_preflight", made.preflight)
    monkeypatch.setattr(module, "check_gtid_reuse", lambda *_: "")
    monkeypatch.setattr(module, "STALL_TIMEOUT", 0.0)
    return made


def test_settings_change_is_proposed_and_applied(bench: Bench) -> None:
    bench.commands.set_source({"semi_sync": False})
    assert bench.settings["semi_sync"] is False
    assert bench.settings["endpoints"] == ["db1:3306"]
    assert bench.ingest.calls == ["reconsider", "obeyed"]


def test_unchanged_settings_are_not_proposed(bench: Bench) -> None:
    bench.commands.start_source()
    bench.commands.set_source({"semi_sync": True})
    assert "reconsider" not in bench.ingest.calls


def test_stop_and_start_are_kept_in_the_log(bench: Bench) -> None:
    bench.commands.stop_source()
    assert bench.settings["stopped"] is True
    assert bench.ingest.calls == ["reconsider", "obeyed"]
    assert bench.commands.source().settings.stopped
    bench.commands.start_source()
    assert bench.settings["stopped"] is False


def test_switch_pauses_ingest_and_checks_the_new_source(bench: Bench) -> None:
    bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    assert bench.checked[0].endpoints == (Address("db2", 3306),)
    assert bench.settings["endpoints"] == ["db2:3306"]
    assert bench.ingest.calls == ["pause", "take"]


def test_switch_is_rolled_back_if_the_new_source_cannot_be_read(bench: Bench) -> None:
    before, bench.ingest.why_not = bench.settings, "connection refused"
    with pytest.raises(CommandRejected, match="cannot replicate from the new source: connection refused") as refused:
        bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    assert refused.value.kind is Rejection.CONFLICT
    assert bench.settings == before
    assert bench.ingest.calls == ["pause", "take", "resume"]


def test_switch_waits_for_the_new_source_to_catch_up(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "STALL_TIMEOUT", 60.0)
    monkeypatch.setattr(module, "_POLL_INTERVAL", 0.0)
    bench.results = [replace(PREFLIGHT, missing=f"{UUID}:8-9"), replace(PREFLIGHT, missing=f"{UUID}:9"), PREFLIGHT]
    bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    assert len(bench.checked) == 3
    assert bench.settings["accept_missing"] == ""


def test_switch_to_source_with_missing_gtids_is_refused(bench: Bench) -> None:
    bench.results = [replace(PREFLIGHT, missing=f"{UUID}:8-9")]
    before = bench.settings
    with pytest.raises(CommandRejected, match=f"db2:3306 lacks {UUID}:8-9") as refused:
        bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    assert (refused.value.kind, refused.value.extra) == (Rejection.CONFLICT, {"missing": f"{UUID}:8-9"})
    assert bench.settings == before
    assert bench.ingest.calls == ["pause", "resume"]


def test_forced_switch_records_the_missing_gtids(bench: Bench) -> None:
    bench.results = [replace(PREFLIGHT, missing=f"{UUID}:8-9")]
    bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=True)
    assert bench.settings["accept_missing"] == f"{UUID}:8-9"


def test_switch_to_filtered_replica_is_refused_until_that_is_forgotten(bench: Bench) -> None:
    bench.cluster.state.metadata |= Metadata.filtered_replicas.to([FilteredReplica(UUID, "orders")])
    for reset_log in (False, True):
        with pytest.raises(CommandRejected, match="db2:3306 is a filtered replica"):
            bench.commands.switch_source({"endpoints": ["db2:3306"]}, True, True, reset_log)
    with pytest.raises(CommandRejected) as refused:
        bench.commands.forget_filtered("server-2")
    assert refused.value.kind is Rejection.NOT_FOUND
    bench.commands.forget_filtered(UUID)
    bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    assert bench.settings["endpoints"] == ["db2:3306"]


def test_switch_to_possible_own_mariadb_replica_needs_force(bench: Bench) -> None:
    """Finding its server_id among the readers proves nothing, because readers choose their own ids."""
    open_dump(bench.readers, 0, host="10.0.0.9", user="cdc", server_id=PREFLIGHT.info.server.server_id)
    mariadb = replace(PREFLIGHT.info, dialect=Dialect.of("10.11.19-MariaDB"), replicates=True)
    bench.results = [replace(PREFLIGHT, info=mariadb)]
    with pytest.raises(CommandRejected, match=r"If cdc from 10\.0\.0\.9.* `kingbus replicas kill server-2`"):
        bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=True)
    for unrelated in (replace(mariadb, replicates=False), replace(PREFLIGHT.info, replicates=True)):
        bench.results = [replace(PREFLIGHT, info=unrelated)]
        bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)


def test_switch_to_source_with_purged_gtids_needs_accept_purged(bench: Bench) -> None:
    bench.results = [replace(PREFLIGHT, purged=f"{UUID}:10-12")]
    for force in (False, True):
        with pytest.raises(CommandRejected, match="has purged binary logs that Kingbus needs") as refused:
            bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=force)
        assert refused.value.kind is Rejection.CONFLICT
    bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False, accept_purged=True)
    assert bench.settings["endpoints"] == ["db2:3306"]


@pytest.mark.parametrize(
    ("error", "kind", "told"),
    [
        (Disconnected("db2:3306: connection refused"), Rejection.REMOTE_FAILED, "cannot query the server: db2:3306"),
        (SourceRefused("db2 is mariadb, but the log holds the binlog of mysql"), Rejection.CONFLICT, "is mariadb"),
    ],
)
def test_switch_reports_preflight_errors_and_resumes(
    bench: Bench, error: Exception, kind: Rejection, told: str
) -> None:
    bench.results = [error]
    with pytest.raises(CommandRejected, match=told) as refused:
        bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=True)
    assert refused.value.kind is kind
    assert bench.ingest.calls[-1] == "resume"


def test_switch_times_out_if_pending_entries_do_not_commit(bench: Bench) -> None:
    bench.ingest.settles = False
    with pytest.raises(CommandRejected, match="check that there is a quorum") as refused:
        bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=True)
    assert refused.value.kind is Rejection.TIMED_OUT
    assert bench.settings["endpoints"] == ["db1:3306"]


def test_switch_aborts_if_leadership_changes_during_preflight(bench: Bench) -> None:
    """The other leader may have read transactions from the old source that the new one lacks."""

    def overtaken() -> None:
        bench.cluster.current.ended = True

    before, bench.during_preflight = bench.settings, overtaken
    with pytest.raises(LeaderlessError):
        bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    assert bench.settings == before
    assert bench.ingest.calls[-1] == "resume"


def test_source_commands_during_a_switch_get_503(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """The switch would undo the other command, or that command would invalidate the switch's checks."""
    refusals: list[CommandRejected] = []

    def others_come() -> None:
        for command in (
            bench.commands.stop_source,
            lambda: bench.commands.set_source({"semi_sync": False}),
            lambda: bench.commands.switch_source({"endpoints": ["db3:3306"]}, force=True),
        ):
            with pytest.raises(
                CommandRejected, match=r"the source is being switched \(for 0 s so far\): try"
            ) as refused:
                command()
            refusals.append(refused.value)

    bench.during_preflight = others_come
    monkeypatch.setattr(module, "MAX_QUEUE_TIME", 0.0)
    bench.commands.switch_source({"endpoints": ["db2:3306"]}, force=False)
    assert [refusal.kind for refusal in refusals] == [Rejection.UNAVAILABLE] * 3
    assert bench.settings["endpoints"] == ["db2:3306"]
    bench.commands.stop_source()
    assert (bench.settings["endpoints"], bench.settings["stopped"]) == (["db2:3306"], True)


def test_concurrent_settings_changes_both_apply(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each command rewrites all settings, so the second must not read them before the first has written."""
    monkeypatch.setattr(module, "MAX_QUEUE_TIME", 60.0)
    condition, propose, waits = bench.commands._switcher.lock._changed, bench.cluster.propose, threading.Event()
    others: list[Future[None]] = []

    def wait(seconds: float) -> bool:
        waits.set()
        return threading.Condition.wait(condition, seconds)

    def meanwhile(entries: Sequence[Entry]) -> int:
        if not others:
            others.append(threads.submit(bench.commands.stop_source))
            assert waits.wait(60)
        return propose(entries)

    monkeypatch.setattr(condition, "wait", wait)
    monkeypatch.setattr(bench.cluster, "propose", meanwhile)
    with ThreadPoolExecutor(1) as threads:
        bench.commands.set_source({"semi_sync": False})
        others[0].result(60)
    assert (bench.settings["semi_sync"], bench.settings["stopped"]) == (False, True)


def test_invalid_settings_are_422_and_name_the_key(bench: Bench) -> None:
    with rejected(Rejection.INVALID, naming="source.endpoints.0: 'no where'"):
        bench.commands.switch_source({"endpoints": ["no where"]}, force=False)


def test_commit_timeout_is_504_with_unknown_outcome(bench: Bench) -> None:
    bench.cluster.commits = False
    with pytest.raises(CommandRejected, match="but may still be") as refused:
        bench.commands.stop_source()
    assert refused.value.kind is Rejection.TIMED_OUT
    assert bench.ingest.calls == ["reconsider"]  # it takes effect as soon as it is committed
    bench.cluster.commits, bench.ingest.settles = True, False
    with pytest.raises(CommandRejected, match="its last events are not committed yet"):
        bench.commands.stop_source()


def test_membership_commands_default_name_and_errors(bench: Bench) -> None:
    bench.commands.add_member("", "10.0.0.4:7401", "learner", 5)
    bench.commands.remove_member("node-2")
    assert bench.commands.transfer(None) == "node-2"
    assert bench.cluster.calls == [
        ("add", "10.0.0.4:7401", "10.0.0.4:7401", "learner", 5), ("remove", "node-2"), ("transfer", None),
    ]  # fmt: skip
    for address in ("10.0.0.4", "10.0.0.4:0", "http://x"):
        with rejected(Rejection.INVALID, naming="address: "):
            bench.commands.add_member("", address, "voter", 0)
    bench.cluster.refusal = ChangeRefusedError("node-2 is no member")
    with pytest.raises(CommandRejected, match="node-2 is no member") as refused:
        bench.commands.remove_member("node-2")
    assert refused.value.kind is Rejection.CONFLICT


def test_purge_returns_its_outcome_or_404_for_unknown_file(bench: Bench) -> None:
    assert bench.commands.purge("b.000002", None) == PurgeOutcome("b.000002", 1, 3)
    assert bench.commands.purge(None, 1.0) is None
    with rejected(Rejection.NOT_FOUND, naming="b.9"):
        bench.commands.purge("b.9", None)


def test_rejections_keep_the_numbers_that_released_nodes_send() -> None:
    assert [kind.value for kind in Rejection] == [400, 403, 404, 409, 415, 422, 500, 501, 502, 503, 504]
    assert Rejection(429) is Rejection.REMOTE_FAILED
