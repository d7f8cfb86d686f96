"""Runs ``kingbus candidates add``. Needs the ``node`` extra.

The nodes learn of an empty server only once it is filled. So status never lists a half-made candidate, and with the
first one, commits do not wait before they can be protected. Each step looks at the server and not at a record, so the
same command continues after a kill.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path
from typing import Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.job import running_job
from kingbus_node.cli.output import field, items, printable
from kingbus_node.cli.prepare import print_lines, work_left
from kingbus_node.cli.running_cluster import ApiLookup
from kingbus_node.cli.source_rejoin import exit_if_refused
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.channels import ChannelStatus, ThreadError, read_channels
from kingbus_node.dbserver.managed.upstream import upstream_of
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.jobs.changes.prepare.preparation import PrepareResult, prepare
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.cluster_files.files import ClusterFiles
from kingbus_node.jobs.copies.attach import ReplicationAccount, replicates_from
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import read_origin, with_archive
from kingbus_node.jobs.copies.journal import Command, unfinished_command
from kingbus_node.jobs.copies.logins import log_in
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.recovery.rewind.rejoin import RejoinRequest, rejoin_server
from kingbus_node.store.errors import StoreError
from kingbus_node.util.addresses import Address

_READY_TIMEOUT: Final = 60.0
_POLL_INTERVAL: Final = 0.2
_AGAIN: Final = "Then run this command again."
_COMMITS_WAIT: Final = (
    "This is the first candidate, so failover will be on: every commit then waits for the cluster, and hangs while it "
    "has no quorum."
)


@dataclass(frozen=True, slots=True)
class AdditionOptions:
    server: Address
    defaults_file: Path | None
    fill: FillOptions
    mode: str | None
    rejoin: str | None
    replicas: Sequence[Address]
    ignored_replicas: Sequence[str]


class _Contents(Enum):
    EMPTY = auto()
    HALF_FILLED = auto()  # its accounts and tables tell nothing yet
    DATA = auto()


class Addition:
    """One run of the command. Methods raise what `provisioning` reports, and ClickException."""

    def __init__(
        self,
        client: AdminClient,
        options: AdditionOptions,
        observer: Observer,
        find_account: Callable[[], ReplicationAccount],
    ) -> None:
        self._client, self._options, self._observer, self._find_account = client, options, observer, find_account
        self._server = options.server
        self._logins = [*map(Login.read, [options.defaults_file, *filter(None, [options.fill.source_defaults_file])])]

    def run(self, files: ClusterFiles, apply: Callable[[], object]) -> bool:
        """Return whether no work is left to the user."""
        contents, is_dry = self._inspect(), self._observer.dry_run
        if files.config.source.failover.mode == "off":
            self._observer.note(_COMMITS_WAIT)
        fill = None if contents is _Contents.DATA else self._check_copy_early(files)
        if contents is _Contents.EMPTY and not is_dry:
            first = self._prepare(files, lists_candidates=False)
            files.reread()
            if first.awaits_gtids or first.servers[1].has_work:
                return self._stop(first)
        if contents is not _Contents.DATA and not is_dry:
            self._fill(fill or self._choose_copy(files), self._observer)
        # Also after a fill, which has replaced the server's accounts with those of a copy.
        result = self._prepare(files, lists_candidates=True)
        if result.awaits_gtids or result.servers[1].option_lines:
            return self._stop(result)
        if contents is not _Contents.DATA and is_dry:
            self._preview_fill(fill)
        # It names the nodes that the user must restart, and on every run those whose release cannot tell.
        if apply() and self._find_listed(self._client.get("/v1/source/primary")) is None:
            print_lines([_AGAIN], dry_run=is_dry)
            return False
        if contents is _Contents.DATA:
            self._rejoin()
        left = list(work_left(result, result.servers))
        if not is_dry and not result.servers[1].has_work:
            left += self._await_ready(expects_protection=not left)
        print_lines(left, dry_run=is_dry)
        return not left

    def _stop(self, result: PrepareResult) -> bool:
        # The source's own lines would shut its applications out, as long as no cluster manages it.
        servers = result.servers if result.awaits_gtids else result.servers[1:]
        again = [] if result.awaits_gtids else [_AGAIN]
        print_lines([*work_left(result, servers), *again], dry_run=self._observer.dry_run)
        return False

    @contextlib.contextmanager
    def _session(self, job: Job, observer: Observer) -> Iterator[DbaSession]:
        with first_login():
            session = log_in(self._logins, self._server, observer, "--source-defaults-file", job)
        with contextlib.closing(session):
            try:
                yield session
            finally:  # a server frees the locks of a closed connection only a moment later
                with contextlib.suppress(ServerError):
                    session.value(f"SELECT RELEASE_LOCK('{PROVISION_LOCK}')")

    def _inspect(self) -> _Contents:
        cluster = read_cluster(self._client)
        if self._server == cluster.source:  # `prepare` knows it under any other name
            raise OperationError(f"{self._server} is the source. Name a replica or an empty server", Reason.IN_USE)
        with self._session(Job.INSPECT, self._observer) as session:
            command = unfinished_command(session)
            if command is Command.ADD:
                return _Contents.HALF_FILLED
            if command is not None:
                raise OperationError(
                    f"`kingbus {command}` has not finished on {self._server}. Run that command again", Reason.UNFINISHED
                )
            channels = read_channels(session)
            if not channels and is_empty(session):
                return _Contents.EMPTY
            if filtered := cluster.find_filtered(session):
                raise OperationError(f"{self._server} {filtered.describe('Empty it first')}", Reason.FILTERED)
            if channels:
                self._refuse_unpromotable(channels)
            return _Contents.DATA

    def _refuse_unpromotable(self, channels: Sequence[ChannelStatus]) -> None:
        """Refuse a replica with a delay, filters or several sources, which only its administrator may remove."""
        settings = [replace(one, applier_error=ThreadError()) for one in channels]  # a rewind can repair that
        if problem := upstream_of(settings, {}, has_list=False).lasting_problem:
            raise OperationError(
                f"{self._server} {problem}, so it could not be promoted. Nothing was changed. Name another server",
                Reason.SETTINGS,
            )

    def _prepare(self, files: ClusterFiles, *, lists_candidates: bool) -> PrepareResult:
        options = self._options
        with self._session(Job.INSPECT, self._observer) as session:
            own_login = session.login
        request = PrepareRequest(
            read_cluster(self._client).source,
            [self._server],
            options.mode,
            options.rejoin,
            replicas=options.replicas,
            ignored_replicas=options.ignored_replicas,
            logins={self._server: own_login},
            lists_candidates=lists_candidates,
            awaits_restarts=True,
        )
        return prepare(request, files, self._logins[-1], ApiLookup(self._client), self._observer)

    # An empty server

    def _check_copy_early(self, files: ClusterFiles) -> FillOptions | None:
        """Refuse, before any change, what would keep the server from being filled. Return the options that fill it, or
        None if that can be decided only once it is prepared.
        """
        self._find_account()
        if read_cluster(self._client).by_position:  # a backup from before GTIDs are on is of no use afterwards
            return None
        try:
            return self._choose_copy(files)
        except OperationError as error:
            if error.reason not in (Reason.SETTINGS, Reason.IN_USE):  # such as a server_id, which it is yet to get
                raise
            return None

    def _choose_copy(self, files: ClusterFiles) -> FillOptions:
        """Return the options that fill the server, once they have passed all checks. Without a backup, the donor is the
        source: a candidate could not be promoted while it is being copied.
        """
        fill, silent = with_archive(self._options.fill, files), Observer(dry_run=True)
        if not (fill.donor or fill.backup or fill.archive):
            try:
                self._fill(fill, silent)
            except (OperationError, StoreError, OSError) as error:
                if isinstance(error, OperationError) and error.reason is not Reason.BACKUP:
                    raise
                fill = replace(fill, donor=read_cluster(self._client).source)
                self._observer.note(f"No backup fits, so {self._server} gets a copy of {fill.donor}.")
            else:
                return fill
        self._fill(fill, silent)
        return fill

    def _fill(self, fill: FillOptions, observer: Observer) -> None:
        account, cluster = self._find_account(), read_cluster(self._client, fill.nodes)
        with self._session(Job.FILL, observer) as session:
            report = NewReplica(session, cluster, read_origin(session, cluster, fill)).add(account)
        for line in () if report is None or observer.dry_run else report.lines():
            observer.note(line)

    def _preview_fill(self, fill: FillOptions | None) -> None:
        if fill is None:
            self._observer.step(f"Fill {self._server}, as `kingbus replicas add` would once it is prepared")
        else:
            self._fill(fill, self._observer)

    # A server with data

    def _rejoin(self) -> None:
        """Point the server at the cluster, unless it reads from there already, or would lose errant transactions."""
        options, cluster = self._options, read_cluster(self._client)
        with self._session(Job.INSPECT, self._observer) as session:
            is_replica = replicates_from(session, cluster) and all(one.by_gtid for one in read_channels(session))
            if is_replica or cluster.errant_gtids(session, read_position(session)):
                return
        if self._observer.dry_run:  # the leader answers only for a server that it manages
            self._observer.step(f"Make sure that {self._server} replicates from the cluster by GTID")
            return
        fill = FillOptions(source_defaults_file=options.fill.source_defaults_file, nodes=options.fill.nodes)
        with running_job(self._server, client=self._client, defaults_file=options.defaults_file) as context:
            outcome = rejoin_server(context, RejoinRequest(self._server, fill, self._find_account()))
        exit_if_refused(outcome)
        click.echo(printable(outcome.describe(self._server)))

    def _await_ready(self, *, expects_protection: bool) -> list[str]:
        """Wait for the leader's verdict, and print it. Return why it is not as it should be."""
        self._observer.step(f"Wait until {self._server} can be promoted")
        deadline = time.monotonic() + _READY_TIMEOUT
        while True:
            primary = self._client.get("/v1/source/primary")
            problems = self._problems(primary, expects_protection=expects_protection)
            if not problems or time.monotonic() > deadline or self._is_errant():
                break
            self._observer.check_interrupt(_POLL_INTERVAL)
        if not problems:
            protected = f", and {field(primary, 'server')} is protected" if expects_protection else ""
            print_lines([f"{self._server} can be promoted{protected}."], dry_run=False)
        return problems

    def _is_errant(self) -> bool:
        servers = items(field(self._client.get("/v1/status"), "servers"))
        return any(field(one, "server") == str(self._server) and field(one, "errant_gtids") for one in servers)

    def _find_listed(self, primary: object) -> object:
        """Return the leader's view of the server, or None."""
        candidates = items(field(primary, "candidates"))
        return next((one for one in candidates if field(one, "server") == str(self._server)), None)

    def _problems(self, primary: object, *, expects_protection: bool) -> list[str]:
        name, source = str(self._server), field(primary, "server")
        if (listed := self._find_listed(primary)) is None:
            return [f"The leader does not list {name} yet. See `kingbus status`."]
        if not field(listed, "able"):
            return [f"{name} is listed, but {reason}." for reason in items(field(listed, "reasons"))]
        reasons = items(field(primary, "protected", "reasons")) if expects_protection else []
        return [f"{name} can be promoted, but {source} is not protected: {reason}." for reason in reasons]
