"""The job of ``kingbus source rejoin`` with ``--rewind`` or ``--rebuild``."""

from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError
from kingbus_node.api.failover import RejoinCheck
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.failover.protection import mark_remedy
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.attach import ReplicationAccount, describe_lag
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.logins import ServerLogins, log_in, read_logins, refuse_external_source
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.rewind.new_copy import NewCopy
from kingbus_node.jobs.recovery.rewind.progress import Action, RejoinResult
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer
from kingbus_node.jobs.recovery.rewind.source_comparison import SourceComparison
from kingbus_node.jobs.recovery.rewind.steps import RejoinRun, rebuild_advice
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import suggest

_FENCING_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class RejoinRequest:
    """The server that is to rejoin, and whether it is rewound or rebuilt."""

    server: Address
    fill: FillOptions  # a rewind uses only the source's login, the nodes and `accept_differences`
    account: ReplicationAccount | None = None  # with which it replicates; by default, the leader chooses one
    save_dir: Path = Path()  # for the file with its errant transactions
    rebuild: bool = False
    against: Address | None = None  # in a standby of another cluster, that cluster's source


@dataclass(frozen=True, slots=True)
class RejoinOutcome:
    """The end of a rewind or a rebuild."""

    result: RejoinResult
    report: FillReport  # on the comparison of the server's data
    marks: tuple[Mark, ...] = ()  # that still keep the server from being a candidate
    refusal: Problem | None = None  # why it cannot be rewound, and what to do instead. The code is an `Obstacle`
    lag: float = 0.0  # 0 if it has caught up, or else the seconds by which it stays behind the source
    remedy: Text = ""  # for the gravest of the `marks`, if that is not its usual one

    def describe(self, server: Address) -> Message:
        """Return what was done, for an outcome without a `refusal`."""
        result = self.result
        if result.action is Action.REWOUND:
            transactions = "transaction" if result.transactions == 1 else "transactions"
            done = f"Undid {result.transactions:,} {transactions} on {server}."
        elif result.action is Action.REBUILT:
            done = f"Rebuilt {server}."
        else:
            done = f"{server} has no errant transactions."
        sentences: list[Text] = [done, f"It is a replica of the cluster, {describe_lag(self.lag)}."]
        if result.where_saved:
            sentences.append(result.where_saved)
        if self.marks:
            gravest = self.marks[0]
            remedy = self.remedy or gravest.remedy(server)
            sentences.append(Message(f"It is no candidate: it {gravest.reason}. ", remedy, "."))
        return Message.join(" ", sentences)


def rejoin_server(context: JobContext, request: RejoinRequest) -> RejoinOutcome:
    """Rewind or rebuild a server, make it a replica of the cluster, and compare its data."""
    try:
        return _attempt(context, request)
    except Disconnected as error:  # the leader kills every session when it fences a server
        context.observer.note(Message("Trying once more: ", error, "."))
        context.observer.check_interrupt(_FENCING_SECONDS)
        return _attempt(context, request)


def refuse_if_unjoinable(session: DbaSession, cluster: ClusterView) -> None:
    """Raise the OperationError with which `rejoin_server` would refuse a server's role, once the cluster manages it."""
    # ``candidates add`` calls this before it adds the server. The constructor makes the checks.
    ReturningServer(session, _EarlyLeader(cluster, session.address), cluster)


def _attempt(context: JobContext, request: RejoinRequest) -> RejoinOutcome:
    """Log in to the server, lock it, and rewind or rebuild it."""
    address = request.server
    fill = request.fill
    logins = read_logins(context, fill)
    refuse_external_source(context, address)
    job = Job.FILL if request.rebuild else Job.REWIND
    with closing(log_in(logins, address, context.observer, "--source-defaults-file", job)) as session:
        cluster = read_cluster(context.client, fill.nodes)
        server = ReturningServer(session, _LeaderClient(context.client, address), cluster)
        run = RejoinRun(server, request.account, request.save_dir, partial(_keep, context, server))
        if request.rebuild:
            return _rebuild(context, run, server, fill)
        return _rewind(run, server, _comparison(context, server, request))


def _keep(context: JobContext, server: ReturningServer, path: Path, result: RejoinResult) -> str:
    """Keep the errant transactions. The cluster gets those that clients may have seen, and is degraded over them."""
    if server.check.may_be_seen:
        file_id = context.client.keep_errant(path, str(server.address), result.errant_gtids, result.transactions)
        apply, dismiss = suggest("source errant apply", file_id), suggest("source errant dismiss", file_id)
        warning = "Clients may have seen them succeed, so the cluster is degraded until you run "
        context.observer.note(Message(warning, apply, " or ", dismiss, "."))
    return context.keep_file(path)


def _comparison(context: JobContext, server: ReturningServer, request: RejoinRequest) -> SourceComparison:
    cluster = server.cluster
    against = request.against
    if against is not None and not (cluster.follows_cluster and cluster.is_external(against)):
        raise OperationError(
            "--against is only for a standby of another Kingbus cluster",
            Reason.SETTINGS,
            advice="Name that cluster's source, or leave the option out",
        )
    source = partial(ServerLogins(context, cluster, context.login, request.fill).endpoint, against or cluster.source)
    return SourceComparison(server, source, accept_differences=request.fill.accept_differences, against=against)


def _rebuild(context: JobContext, run: RejoinRun, server: ReturningServer, fill: FillOptions) -> RejoinOutcome:
    copy = NewCopy(context, server, fill)
    run.rebuild(copy)
    if not context.dry_run:
        for line in copy.report.lines():
            context.observer.note(line)
    return RejoinOutcome(run.result, copy.report, read_marks(server.session), lag=run.lag)


def _rewind(run: RejoinRun, server: ReturningServer, comparison: SourceComparison) -> RejoinOutcome:
    """Rewind the server. A refusal is an outcome too, because the command prints its findings in either case."""
    try:
        run.rewind(comparison)
    except CannotUndoError as error:
        advice = rebuild_advice(error, server.address, server.cluster)
        if run.result.where_saved:  # the refusal came after the errant transactions were saved
            advice = Message(run.result.where_saved, " ", advice)
        refusal = Problem(error.obstacle, f"cannot rewind {server.address}", cause=error.problem, advice=advice)
        return RejoinOutcome(replace(run.result, action=Action.REFUSED), comparison.report, refusal=refusal)
    marks = read_marks(server.session)
    remedy = mark_remedy(server.address, marks[0], server.cluster.state) if marks else ""
    return RejoinOutcome(run.result, comparison.report, marks, lag=run.lag, remedy=remedy)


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
        except AdminError:  # the cluster does not have that transaction, or does not respond
            return None
        return int(found.file.rpartition(".")[2]), found.position

    def forget(self, replica: str) -> bool:
        try:
            self._client.forget_replica(replica)
        except AdminError:  # for example, the replica still counts as connected. The caller asks again
            return False
        return True


class _EarlyLeader(_LeaderClient):
    """Answers in the place of the leader, which checks only the servers that it manages."""

    def __init__(self, cluster: ClusterView, server: Address) -> None:
        super().__init__(cluster.client, server)
        self._cluster = cluster

    def check(self, identity: ServerIdentity) -> RejoinCheck:
        return RejoinCheck(self._cluster.was_source(identity), (), (), "")
