"""Fakes of a node and its admin commands, with responses that a test sets."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from kingbus_node.admin.backend import Counters
from kingbus_node.admin.bodies import BootstrapRequest
from kingbus_node.api.binlogs import Binlog, BinlogPosition, RepairResult, Storage
from kingbus_node.api.cluster import BootstrapResult, ConfigStatus, Gtid, Health, Member, Status
from kingbus_node.api.failover import Candidate, DrainResult, Primary, PromotionResult, Protection, Step
from kingbus_node.api.replicas import Replica, Serving
from kingbus_node.api.source import Source, SourceDetails, SourceSettings
from kingbus_node.cluster.bootstrap import NewCluster
from kingbus_node.cluster.members import MemberKind
from kingbus_node.failover.state import Routes
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.store.entry import Json
from kingbus_node.util.errors import CommandRejected, Rejection

REPLICA = Replica(
    id="w0-7",
    server_id=2,
    uuid="3e11fa47-71ca-11e1-9e33-c80aa9429562",
    host="10.1.2.3:40112",
    user="repl",
    version="9.7.4",
    file="binlog.000002",
    position=1000,
    gtid_sent="u:1-5",
    lag_bytes=17,
    lag_seconds=0.5,
    node="node-1",
    sent_bytes=4096,
    connection=7,
)
DISCONNECTED = replace(REPLICA, id="w0-8", file="binlog.000001", position=300, connected=False, last_seen=1700000000)
"""A disconnected replica that needs the oldest file."""
STATUS = Status(
    node="node-1",
    role="leader",
    term=3,
    leader="node-1",
    quorum=True,
    commit_index=41,
    last_index=42,
    members=[Member("node-1", "127.0.0.1:7401", "leader", 42, True)],
    source=Source("10.9.9.9:3306", "connected", None, True, 0.0, "binlog.000002", 1017),
    gtid=Gtid("u:1-6", ""),
    replicas=[REPLICA],
    storage=Storage(2, 123456, 1700000000, 10**9, 4 * 10**9),
    ready=True,
)


@dataclass
class FakeNode:
    """A node that returns the values of its fields."""

    now: Status = STATUS
    unready: tuple[str, ...] = ()
    killed: list[str] = field(default_factory=list)
    broken: bool = False
    log_directory: Path = Path("/nowhere")
    repairable: set[str] = field(default_factory=set)
    bootstraps: list[BootstrapRequest] = field(default_factory=list)
    repaired: list[str] = field(default_factory=list)
    corruptions: list[str] = field(default_factory=list)
    killing_fails: bool = False
    killable: set[str] = field(default_factory=lambda: {REPLICA.id})
    disconnected: list[Replica] = field(default_factory=list)
    health_of_leader: Health | None = None
    stale: str | None = None
    primary: str = "db1:3306"
    index: int = 42
    blocked: bool = False
    readers: tuple[str, ...] | None = ()
    reads_from_source: bool = True
    full: tuple[str, ...] = ()
    away: str | None = None

    def routes(self):
        if self.stale:
            return None
        return Routes(self.index, self.primary, self.readers, self.reads_from_source, self.full, self.away)

    def is_primary(self, server: str) -> bool:
        return server == self.primary

    def status(self) -> Status:
        if self.broken:
            raise RuntimeError("hunter2")
        return self.now

    def unready_reasons(self) -> tuple[str, ...]:
        return self.unready

    def counters(self) -> Counters:
        return Counters(source_events=7, sent_bytes=8192, saved_bytes=900, replica_errors={1236: 2})

    def binlog_sizes(self) -> Sequence[Binlog]:
        return self.binlogs()

    def binlogs(self, _selection=None) -> Sequence[Binlog]:
        return [
            Binlog("binlog.000001", 500, True, None, 0, 1700000000, 1700003600, f"{REPLICA.uuid}:1-4"),
            Binlog("binlog.000002", 1017, False),
        ]

    def find(self, timestamp: float | None, gtid: str | None) -> BinlogPosition:
        return BinlogPosition("binlog.000002", 157, gtid or "u:5", int(timestamp or 1700003700), port=3306, user="repl")

    def binlog(self, name: str, position: int) -> Iterator[bytes]:
        if name != "binlog.000001":
            raise CommandRejected(f"there is no binlog file {name!r}", Rejection.NOT_FOUND)
        return iter([b"\xfebin", str(position).encode()])

    def report_corruption(self, corruptions: Sequence[Mapping[str, Json]]) -> None:
        self.corruptions += [str(corruption["file"]) for corruption in corruptions]

    def bootstrap_from_archive(self, request: BootstrapRequest) -> BootstrapResult:
        self.bootstraps.append(request)
        if len(self.bootstraps) == 1:
            return BootstrapResult("", "7", fetching=True)
        return BootstrapResult(request.cluster_id or "a-new-one", "7", warnings=["the archive reaches up to noon"])

    def reload(self) -> ConfigStatus:
        return ConfigStatus(["db:3306"], "off", ["archive.url"])

    def repair(self, segment: str) -> RepairResult:
        if segment not in self.repairable:
            raise CommandRejected("nobody has an intact copy: no other member is connected")
        self.repaired.append(segment)
        return RepairResult(segment, "node-2")

    def stale_reason(self) -> str | None:
        return self.stale

    def check_responsive(self) -> None:
        if self.blocked:
            raise CommandRejected("it is blocked", Rejection.UNAVAILABLE, blocked=True)

    def leader_health(self) -> Health | None:
        return self.health_of_leader

    def disconnected_replicas(self) -> Sequence[Replica]:
        return self.disconnected

    def forget_replica(self, replica_id: str) -> bool:
        before, self.disconnected = self.disconnected, [one for one in self.disconnected if one.id != replica_id]
        return len(self.disconnected) < len(before)

    def kill_replica(self, replica_id: str) -> bool:
        if self.killing_fails:
            raise RuntimeError("hunter2")
        self.killed.append(replica_id)
        return replica_id in self.killable


SOURCE = SourceDetails(
    SourceSettings(
        ["10.9.9.9:3306"],
        "auto",
        "repl",
        100,
        True,
        ["uncompressed"],
        {"mode": "preferred"},
        "earliest",
        {"initial": 0.1},
    ),
    STATUS.source,
)


PRIMARY = Primary(
    server="db1:3306",
    open=True,
    protected=Protection("unprotected", ["no other server can take its place: db3:3306 its replication is stopped"]),
    candidates=[Candidate("db3:3306", False, ["its replication is stopped"], "readable")],
    promotion="db3:3306 takes the place of db1:3306: db3:3306 applies everything",
)
PROMOTED = PromotionResult(
    to="db3:3306",
    former="db1:3306",
    steps=[
        Step("db1:3306 takes no more writes", 0.012, "db1:3306", ["SET GLOBAL super_read_only = 1"]),
        Step("the cluster reads from db3:3306"),
    ],
    closed_seconds=0.213,
    warnings=["events of the former source do not run yet"],
)


@dataclass
class FakeCommands:
    """A fake `AdminCommands` that records its calls."""

    calls: list[tuple[object, ...]] = field(default_factory=list)
    refusal: CommandRejected | None = None

    def _record(self, *call: object) -> None:
        if self.refusal is not None:
            raise self.refusal
        self.calls.append(call)

    def bootstrap(self, cluster_id: str | None, incarnation: str | None, voters: int) -> NewCluster:
        self._record("found", cluster_id, incarnation, voters)
        return NewCluster(cluster_id or "a-new-one", int(incarnation or "7"))

    def bootstrap_from_log(self) -> NewCluster:
        self._record("found again")
        return NewCluster("another", 7)

    def source(self) -> SourceDetails:
        self._record("source")
        return SOURCE

    def set_source(self, changes: Mapping[str, Json]) -> SourceDetails:
        self._record("set", dict(changes))
        return SOURCE

    def stop_source(self) -> None:
        self._record("stop")

    def start_source(self) -> None:
        self._record("start")

    def switch_source(
        self, changes: Mapping[str, Json], *, force: bool, accept_purged: bool = False, reset_log: bool = False
    ) -> SourceDetails:
        self._record("switch", dict(changes), force, accept_purged, reset_log)
        return SOURCE

    def primary(self) -> Primary:
        self._record("primary")
        return PRIMARY

    def serving(self) -> Serving:
        return Serving(["10.0.0.1:3306"], 101, 100, "{}")

    def promote(self, request) -> PromotionResult:
        self._record("promote", request.to, request.accept_loss, request.dry_run)
        return PROMOTED

    def drain(self, request) -> DrainResult:
        self._record("drain", request.server, request.undo)
        return DrainResult(request.server, "undone" if request.undo else "drained", "db2:3306")

    def rejoin(self, server: str) -> None:
        self._record("readmit", server)

    def forget_filtered(self, replica: str) -> None:
        self._record("forget filtered", replica)

    def add_member(self, name: str, address: str, role: MemberKind, priority: int) -> None:
        self._record("add", name, address, role, priority)

    def remove_member(self, name: str) -> None:
        self._record("remove", name)

    def transfer_warning(self, _leader_name: str) -> str:
        return ""

    def transfer(self, to: str | None) -> str:
        self._record("transfer", to)
        return to or "node-2"

    def purge(self, to: str | None, before: float | None, *, dry_run: bool = False) -> PurgeOutcome:
        self._record("purge", to, before, *(["dry run"] if dry_run else []))
        return PurgeOutcome(to or "b.000002", 1, 0)
