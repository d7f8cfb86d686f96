"""Runs ``kingbus source rejoin`` with ``--rewind`` or ``--rebuild``. Needs the ``node`` extra."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final
from urllib.parse import quote

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient
from kingbus_node.api.connection import AdminError
from kingbus_node.api.failover import RejoinCheck
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.cli import output
from kingbus_node.cli.job import provisioning
from kingbus_node.cli.output import Format, field
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.jobs.changes.passwords.rebuilt import adopt_source_passwords
from kingbus_node.jobs.copies.attach import ReplicationAccount
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import read_origin
from kingbus_node.jobs.copies.logins import log_in
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.copies.report import FillReport, Proof
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.rewind.progress import RejoinResult
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer
from kingbus_node.jobs.recovery.rewind.source_comparison import SourceComparison
from kingbus_node.jobs.recovery.rewind.steps import RejoinRun, rebuild_advice
from kingbus_node.util.adapters import adapter
from kingbus_node.util.addresses import Address
from kingbus_node.util.signals import interruptible

EXIT_CANNOT_REWIND: Final = 3
_FENCING_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class RejoinOptions:
    server: Address
    defaults_file: Path | None
    account: ReplicationAccount | None
    save_dir: Path
    fill: FillOptions
    rebuild: bool
    yes: bool
    dry_run: bool


class _LeaderClient:
    """The `LeaderRequests` of a rewind, through the admin API. A refusal is a ClickException."""

    def __init__(self, client: AdminClient, server: Address) -> None:
        self._client, self._server = client, str(server)

    def check(self, identity: ServerIdentity) -> RejoinCheck:
        body = {"server": self._server, "identity": identity.key, "server_id": identity.server_id}
        response = self._client.send("POST", "/v1/source/rejoin/check", body, COMMAND_TIMEOUT)
        return adapter(RejoinCheck).validate_python(response)

    def rejoin(self, *, provisioning: bool) -> None:
        body = {"server": self._server, "provisioning": provisioning}
        self._client.send("POST", "/v1/source/rejoin", body, COMMAND_TIMEOUT)

    def locate(self, gtid: str) -> tuple[int, int] | None:
        try:
            found = self._client.get(f"/v1/binlogs/find?gtid={quote(gtid)}")
        except (click.ClickException, AdminError):
            return None
        return int(str(field(found, "file")).rpartition(".")[2]), int(str(field(found, "position")))

    def forget(self, replica: str) -> bool:
        try:
            self._client.send("DELETE", f"/v1/replicas/{replica}?forget=true")
        except (click.ClickException, AdminError):
            return False
        return True


class _NewCopy:
    """The `Copy` that the options choose. `report` is that of its comparison, once the server has caught up."""

    def __init__(self, client: AdminClient, server: ReturningServer, options: RejoinOptions) -> None:
        self._client, self._session, self._cluster, self._options = client, server.session, server.cluster, options
        self._server = server
        self.origin = str(options.fill.backup or options.fill.donor or "")
        self.report = FillReport()

    def confirm(self) -> None:
        options = self._options
        question = f"Delete all databases and accounts on {options.server}?"
        try:
            with interruptible():
                is_confirmed = options.yes or options.dry_run or click.confirm(question, err=True)
        except (click.Abort, KeyboardInterrupt):
            is_confirmed = False
        if not is_confirmed:
            raise OperationError(f"{options.server} was not rebuilt. To rebuild it without a question, add --yes")
        self._session.tick()

    def fill(self, before_changes: Callable[[], None]) -> ExecutedSet | None:
        position, file = self._replica().rebuild(before_changes), self._options.fill.source_defaults_file
        if position is not None and file is not None:
            self._session.reconnect(Login.read(file))  # the copy has replaced the accounts
            self._session.lock()
        # A clone is new, and has yet to be compared with its donor.
        if position is not None and FillReport.read(self._session).proof is not Proof.CLONED:
            adopt_source_passwords(
                self._session, self._session.login, self._cluster.source, self._server.check.accounts
            )
        return position

    def is_rejected(self) -> bool:
        return FillReport.read(self._session).proof is Proof.DIFFERS and not self._options.fill.accept_differences

    def compare(self) -> None:
        self._replica().compare_clone()
        self.report = FillReport.read(self._session)

    def _replica(self) -> NewReplica:
        origin = read_origin(self._session, self._cluster, self._options.fill)
        return NewReplica(self._session, self._cluster, origin)


@dataclass(frozen=True, slots=True)
class _Outcome:
    result: RejoinResult
    report: FillReport
    marks: tuple[Mark, ...] = ()
    refusal: CannotUndoError | None = None


def run(client: AdminClient, options: RejoinOptions, form: Format) -> None:
    """Rewind or rebuild the server, and print the result."""
    server, started = options.server, time.monotonic()
    with provisioning(server, dry_run=options.dry_run) as observer:
        try:
            outcome = _attempt(client, options, observer)
        except Disconnected as error:  # the leader kills every session when it fences a server
            observer.note(f"Trying once more: {error}.")
            observer.check_interrupt(_FENCING_SECONDS)
            outcome = _attempt(client, options, observer)
    result, refusal = outcome.result, outcome.refusal
    if form != "table":
        fields = {"reason": refusal and refusal.obstacle.value, "seconds": round(time.monotonic() - started, 3)}
        output.print_result({"server": str(server), **asdict(result), **outcome.report.to_json(), **fields}, form, "")
    if refusal is not None:
        click.ClickException(output.printable(str(refusal))).show()
        raise click.exceptions.Exit(EXIT_CANNOT_REWIND)
    if form == "table" and not options.dry_run:
        click.echo(output.printable(_summary(server, outcome)))


def _attempt(client: AdminClient, options: RejoinOptions, observer: Observer) -> _Outcome:
    logins = [*map(Login.read, [options.defaults_file, *filter(None, [options.fill.source_defaults_file])])]
    job = Job.FILL if options.rebuild else Job.REWIND
    with closing(log_in(logins, options.server, observer, "--source-defaults-file", job)) as session:
        cluster = read_cluster(client, options.fill.nodes)
        server = ReturningServer(session, _LeaderClient(client, options.server), cluster)
        rejoin = RejoinRun(server, options.account, options.save_dir)
        if options.rebuild:
            copy = _NewCopy(client, server, options)
            rejoin.rebuild(copy)
            for line in () if options.dry_run else copy.report.lines():
                observer.note(line)
            return _Outcome(rejoin.result, copy.report, read_marks(session))
        comparison = SourceComparison(server, logins[-1], accept_differences=options.fill.accept_differences)
        try:
            rejoin.rewind(comparison)
        except CannotUndoError as error:
            refusal = _with_advice(error, options.server, cluster, rejoin.result)
            return _Outcome(replace(rejoin.result, action="refused"), comparison.report, refusal=refusal)
        return _Outcome(rejoin.result, comparison.report, read_marks(session))


def _with_advice(
    refusal: CannotUndoError, server: Address, cluster: ClusterView, result: RejoinResult
) -> CannotUndoError:
    advice = rebuild_advice(refusal, server, cluster)
    return CannotUndoError(f"cannot rewind {server}: {refusal}.{_saved(result)} {advice}", refusal.obstacle)


def _summary(server: Address, outcome: _Outcome) -> str:
    result = outcome.result
    transactions = "transaction" if result.transactions == 1 else "transactions"
    done = {
        "rewound": f"Undid {result.transactions:,} {transactions} on {server}. It",
        "rebuilt": f"Rebuilt {server}. It",
    }.get(result.action, f"{server} has no errant transactions. It")
    marked = "".join(f" It is no candidate: it {mark.reason}. {mark.remedy(server)}." for mark in outcome.marks[:1])
    return f"{done} is a replica of the cluster, and has caught up.{_saved(result)}{marked}"


def _saved(result: RejoinResult) -> str:
    return "" if result.saved_to is None else f" Its errant transactions are in {result.saved_to}."
