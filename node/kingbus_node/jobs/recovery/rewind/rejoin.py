"""The job of ``kingbus source rejoin`` with ``--rewind`` or ``--rebuild``."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError
from kingbus_node.api.failover import RejoinCheck
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.attach import ReplicationAccount, describe_lag
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.logins import log_in, read_logins
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.rewind.new_copy import NewCopy
from kingbus_node.jobs.recovery.rewind.progress import RejoinResult
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer
from kingbus_node.jobs.recovery.rewind.source_comparison import SourceComparison
from kingbus_node.jobs.recovery.rewind.steps import RejoinRun, rebuild_advice
from kingbus_node.util.addresses import Address

_FENCING_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class RejoinRequest:
    server: Address
    fill: FillOptions
    account: ReplicationAccount | None = None  # by default, the leader chooses one
    save_dir: Path = Path()
    rebuild: bool = False


@dataclass(frozen=True, slots=True)
class RejoinOutcome:
    result: RejoinResult
    report: FillReport
    marks: tuple[Mark, ...] = ()
    refusal: CannotUndoError | None = None  # why the server cannot be rewound, and what to do instead
    lag: float = 0.0  # see `catch_up`

    def describe(self, server: Address) -> str:
        """Return what was done, for an outcome without a `refusal`."""
        result = self.result
        transactions = "transaction" if result.transactions == 1 else "transactions"
        done = {
            "rewound": f"Undid {result.transactions:,} {transactions} on {server}. It",
            "rebuilt": f"Rebuilt {server}. It",
        }.get(result.action, f"{server} has no errant transactions. It")
        marked = "".join(f" It is no candidate: it {mark.reason}. {mark.remedy(server)}." for mark in self.marks[:1])
        return f"{done} is a replica of the cluster, {describe_lag(self.lag)}.{result.where_saved}{marked}"


def rejoin_server(context: JobContext, request: RejoinRequest) -> RejoinOutcome:
    """Rewind or rebuild a server, make it a replica of the cluster, and compare its data."""
    try:
        return _attempt(context, request)
    except Disconnected as error:  # the leader kills every session when it fences a server
        context.observer.note(f"Trying once more: {error}.")
        context.observer.check_interrupt(_FENCING_SECONDS)
        return _attempt(context, request)


def refuse_if_unjoinable(session: DbaSession, cluster: ClusterView) -> None:
    """Raise the OperationError with which `rejoin_server` would refuse a server's role, once the cluster manages it."""
    ReturningServer(session, _EarlyLeader(cluster, session.address), cluster)


def _attempt(context: JobContext, request: RejoinRequest) -> RejoinOutcome:
    address = request.server
    fill = request.fill
    logins = read_logins(context, request.fill)
    job = Job.FILL if request.rebuild else Job.REWIND
    with closing(log_in(logins, address, context.observer, "--source-defaults-file", job)) as session:
        cluster = read_cluster(context.client, fill.nodes)
        server = ReturningServer(session, _LeaderClient(context.client, address), cluster)
        rejoin = RejoinRun(server, request.account, request.save_dir, lambda path, _: context.keep_file(path))
        if request.rebuild:
            copy = NewCopy(context, server, fill)
            rejoin.rebuild(copy)
            for line in () if context.dry_run else copy.report.lines():
                context.observer.note(line)
            return RejoinOutcome(rejoin.result, copy.report, read_marks(session), lag=rejoin.lag)
        comparison = SourceComparison(server, logins[-1], accept_differences=fill.accept_differences)
        try:
            rejoin.rewind(comparison)
        except CannotUndoError as error:
            advice = rebuild_advice(error, address, cluster)
            message = f"cannot rewind {address}: {error}.{rejoin.result.where_saved} {advice}"
            refusal = CannotUndoError(message, error.obstacle)
            return RejoinOutcome(replace(rejoin.result, action="refused"), comparison.report, refusal=refusal)
        return RejoinOutcome(rejoin.result, comparison.report, read_marks(session), lag=rejoin.lag)


class _LeaderClient:
    """The `LeaderRequests` of a rewind, through the admin API. A refusal is an AdminError."""

    def __init__(self, client: AdminClient, server: Address) -> None:
        self._client = client
        self._server = str(server)

    def check(self, identity: ServerIdentity) -> RejoinCheck:
        return self._client.check_rejoin(self._server, identity.key, identity.server_id)

    def rejoin(self, *, provisioning: bool) -> None:
        self._client.rejoin(self._server, provisioning=provisioning)

    def locate(self, gtid: str) -> tuple[int, int] | None:
        try:
            found = self._client.find_gtid(gtid)
        except AdminError:
            return None
        return int(found.file.rpartition(".")[2]), found.position

    def forget(self, replica: str) -> bool:
        try:
            self._client.forget_replica(replica)
        except AdminError:
            return False
        return True


class _EarlyLeader(_LeaderClient):
    """Answers in the place of the leader, which checks only the servers that it manages."""

    def __init__(self, cluster: ClusterView, server: Address) -> None:
        super().__init__(cluster.client, server)
        self._cluster = cluster

    def check(self, identity: ServerIdentity) -> RejoinCheck:
        return RejoinCheck(self._cluster.was_source(identity), (), (), "")
