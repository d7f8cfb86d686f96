"""The jobs of ``kingbus restore``. Both raise OperationError, ConfigError, StoreError and OSError."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from kingbus_node.api.connection import AdminError
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.clone import CloneFailedError
from kingbus_node.jobs.copies.logins import log_in
from kingbus_node.jobs.recovery.restore.cold_target import open_restore
from kingbus_node.jobs.recovery.restore.contents import NO_BACKUP
from kingbus_node.jobs.recovery.restore.into import RestoreInto
from kingbus_node.jobs.recovery.restore.kept_mistakes import KeptMistakes
from kingbus_node.jobs.recovery.restore.plan import RestorePlan, RestoreRequest
from kingbus_node.jobs.recovery.restore.script import start_serving
from kingbus_node.jobs.recovery.restore.served_log import NotArchivedError, Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.jobs.recovery.restore.workspace import upload_wait, workspace
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.startup import free_large_buffers
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

_POLL_INTERVAL: Final = 1.0
_CONFIRMATION_WAIT: Final = 5.0  # seconds; two heartbeats of a quiet source, and the leader's next look at them
_FROM_A_DUMP: Final = RestoreRequest(takes_clones=False)


@dataclass(frozen=True, slots=True)
class RestoreServerRequest:
    """Says what ``restore --into`` does: which `server` it takes to which `target`, and with which `choices`."""

    server: Address
    target: RestoreTarget
    choices: RestoreRequest
    listen: Address | None = None  # None for a free port that the server can reach
    cache_dir: Path | None = None  # for downloaded binlogs; None for the system's temporary directory
    source_defaults_file: Path | None = None  # the login that works once a backup has replaced the accounts

    @property
    def how_to_continue(self) -> str:
        """The advice after an interruption. With ``--table``, the server keeps its own accounts."""
        again = "Run the same command again to continue"
        return again if self.choices.tables else f"{again}; once a backup is loaded, it needs the source's login"


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """Holds the plan that was carried out, the notes for the user, and the rows that keep a skipped change."""

    plan: RestorePlan
    notes: Sequence[Text]
    kept: KeptMistakes | None = None  # None after a dry run


@dataclass(frozen=True, slots=True)
class ServeRequest:
    """Says what ``restore`` without ``--into`` serves, and where."""

    target: RestoreTarget
    listen: Address
    cache_dir: Path | None = None
    one_time_user: bool = False  # instead of one of the node's users


def restore_server(
    context: JobContext,
    request: RestoreServerRequest,
    show_plan: Callable[[RestorePlan, Restore], None],
    set_up_source: Callable[[DbaSession], None] | None = None,
) -> RestoreResult:
    """Load a backup into a server, and replay the binlogs up to the target. Nothing changes before `show_plan`.

    `set_up_source` is called at the end if the server is one of a cluster that waits for its source to be restored.
    """
    config = context.archive_config
    logins = [context.login]  # tried in turn, because an earlier run may have loaded the source's accounts
    if request.source_defaults_file is not None:
        logins.append(Login.read(request.source_defaults_file))
    choices = replace(request.choices, managed=context.cluster.managed_servers(), source_login=logins[-1])
    if (settings := context.cluster.source_settings()) is not None:
        accepted = (*settings.failover.accept_differences, *choices.accepted_differences)
        choices = replace(choices, accepted_differences=accepted)
    # A server with only some tables cannot become the cluster's source.
    if not choices.tables:
        choices = replace(choices, awaits_source=partial(_awaits_source, context))
    with (
        workspace("restore", request.cache_dir, request.server, request.listen) as directory,
        closing(await_target(context, request.target, directory, choices)) as restore,
        closing(log_in(logins, request.server, context.observer, "--source-defaults-file", Job.FILL)) as session,
    ):
        free_large_buffers()  # several threads download parts of the backup, and then others the binlogs
        into = RestoreInto(restore, session)
        plan = into.plan(choices)
        show_plan(plan, restore)
        if context.dry_run:
            # Only a restore with --table has notes before it has run: on foreign keys to tables that it leaves out.
            return RestoreResult(plan, [] if plan.tables is None else [*plan.tables.notes()])
        try:
            try:
                notes = into.run(plan, config.serve, request.listen, directory)
            except CloneFailedError as refusal:
                # The server has refused the clone or given it up, and still runs.
                plan = _plan_dump_instead(into, choices, refusal)
                context.observer.note(Message("A dump is loaded instead, because ", refusal, "."))
                show_plan(plan, restore)
                notes = into.run(plan, config.serve, request.listen, directory)
            is_awaited = choices.is_awaited(request.server)
            if set_up_source is not None and is_awaited:
                set_up_source(session)
            notes += into.settle_event_scheduler(plan, is_next_source=is_awaited)
            return RestoreResult(plan, notes, into.kept_mistakes(plan))
        except Disconnected as error:
            raise OperationError(
                f"lost the connection to {request.server}",
                Reason.STATEMENT,
                cause=error,
                advice=request.how_to_continue,
            ) from error


def _awaits_source(context: JobContext) -> bool:
    """Return whether the cluster confirms that it continues this archive, and has no source yet."""
    if not context.knows_cluster:
        # The user has named no node, and one at the default address may belong to another cluster.
        return False
    try:
        archive = context.client.archive()
    except AdminError as error:
        context.observer.note(Message("Cannot ask the cluster whether it waits for this restore: ", error))
        return False
    if archive.url is None:
        context.observer.note("No leader reports an archive. If the cluster is starting, run this again later.")
    return archive.awaits_source and archive.url == context.archive_config.archive.url


def _plan_dump_instead(into: RestoreInto, choices: RestoreRequest, refusal: CloneFailedError) -> RestorePlan:
    """Return the plan without clones, or raise the `refusal` if there is none."""
    try:
        return into.plan(replace(choices, takes_clones=False))
    except OperationError as error:
        raise refusal from error


@contextmanager
def serve_restore(context: JobContext, request: ServeRequest) -> Iterator[tuple[Restore, str]]:
    """Serve the binlogs up to the target while the block runs. Yield them, and the SQL that replays them."""
    serve = context.archive_config.serve
    with (
        workspace("restore", request.cache_dir, None, request.listen) as directory,
        closing(_find_target(context, request.target, directory, RestoreRequest(NO_BACKUP))) as restore,
    ):
        yield restore, start_serving(restore, serve, request.listen, directory, one_time_user=request.one_time_user)


def _find_target(context: JobContext, target: RestoreTarget, directory: Path, choices: RestoreRequest) -> Restore:
    """Return the log that ends at the target. The caller closes it."""
    settings = context.archive_config.archive
    if settings.url is not None:  # otherwise the next line says what is missing
        context.observer.note_once(f"Searching for the stop position in {settings.url} …")
    tick = context.observer.check_interrupt
    return open_restore(context.open_archive, directory / "binlogs", settings.cache, target, choices, tick)


def await_target(
    context: JobContext, target: RestoreTarget, directory: Path, choices: RestoreRequest = _FROM_A_DUMP
) -> Restore:
    """Return the restore, after waiting for the cluster's next uploads if the target is not archived yet. The
    `choices` say which backup is to be thawed with a target in cold storage.
    """

    def pause(seconds: float) -> None:
        context.observer.note_once("The target is not archived yet. Waiting for the next upload …")
        context.observer.check_interrupt(seconds)

    timeout = upload_wait(context.archive_config.archive)
    # The wait counts from the target time. Once it is over, the commits up to that time are archived, or never will be.
    if target.timestamp is not None:
        age = time.time() - target.timestamp / 1e6
        timeout -= max(0.0, age)
        if context.knows_cluster:  # try at least twice: the leader may count an upload that the first search has missed
            timeout = max(timeout + _CONFIRMATION_WAIT, _POLL_INTERVAL)
    missing = NotArchivedError("the target is not archived yet")
    for _ in polling(timeout, _POLL_INTERVAL, pause):
        try:
            return _if_complete(context, _find_target(context, target, directory, choices), target)
        except NotArchivedError as error:
            missing = error
    raise missing


def _if_complete(context: JobContext, restore: Restore, target: RestoreTarget) -> Restore:
    """Return the restore, unless commits before its target time may be missing from the archive."""
    # Only a time can be found in an archive that ends before it. `end` is set if the archive has a later commit.
    if target.timestamp is None or restore.end is not None:
        return restore
    until = target.timestamp / 1e6
    with ExitStack() as unless_complete:
        unless_complete.enter_context(closing(restore))
        # By both clocks: the cluster may have lagged, and a client can set an event's time.
        has_later_event = min(restore.state.timestamp, restore.end_time()) > until
        if not has_later_event and (doubt := _why_unconfirmed(context, restore, until)):
            raise NotArchivedError(
                f"the archive ends at {restore.describe_end()}, before the target, and the source may have committed "
                "more",
                cause=doubt,
                advice=Message(
                    "See ", suggest("archive status"), ", or to restore all that is archived, leave out --until"
                ),
            )
        unless_complete.pop_all()
    return restore


def _why_unconfirmed(context: JobContext, restore: Restore, until: float) -> Text:
    """Return '' if the cluster confirms that the source had no further commit up to a Unix time, or else why not.

    The archive alone cannot tell a quiet source from a cluster that has stopped.
    """
    if not context.knows_cluster:
        return "only its running cluster can tell, which --admin would name"
    try:
        status = context.client.status()
    except AdminError as error:
        return Message("cannot ask the cluster: ", error)
    stored = restore.state.metadata.archive
    if stored is None or stored.cluster != status.cluster_id:
        return f"{context.client.url} is not of the cluster that has written this archive"
    if (archive := status.archive) is None:
        return "the cluster has no leader that reports an archive"
    if archive.source_relays or restore.ends_relayed:
        return "it gets its transactions from another server, and may lag"
    if archive.confirmed is None or archive.confirmed < until:
        return "the cluster has not confirmed that it was quiet until then"
    if restore.archive_end < archive.confirmed_index:
        return "the cluster has uploaded more than this command has found"
    return ""
