"""The process in which the leader rewinds a former source, with the command's own steps: see `healing`.

It logs in with the nodes' admin account, and asks the core process what the command asks the admin API. It ends at once
when the core process exits, hangs or stops leading. That is as safe as killing the command.
"""

import contextlib
import logging
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Final

from pymysql.constants import ER

from kingbus_node.api.failover import RejoinCheck, RejoinState
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job, privilege_refusal, rewind_privileges
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.privileged_clients import FencePassed
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.protection import OTHER_CLUSTERS_SOURCE, against_options
from kingbus_node.failover.rejoin_decisions import RejoinDecision, after_failure
from kingbus_node.healing.calls import RewindRequests, RewindTask
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.journal import Command, unfinished_command
from kingbus_node.jobs.copies.logins import Endpoint
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle, UnprovableError
from kingbus_node.jobs.recovery.rewind.progress import RejoinProgress, RejoinRecord, RejoinResult
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer
from kingbus_node.jobs.recovery.rewind.source_comparison import SourceComparison
from kingbus_node.jobs.recovery.rewind.steps import RejoinRun, rebuild_advice
from kingbus_node.store.state import LogState
from kingbus_node.util.children import run_child
from kingbus_node.util.control import CallError, ControlSocket
from kingbus_node.util.job_process import CONFIRM_TIMEOUT, JobChild
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger("kingbus_node.rewind.automatic")

_CALL_TIMEOUT: Final = 3600.0  # an upload may be slow, and `CONFIRM_TIMEOUT` notices a core process that hangs
_PASSING_ERRORS: Final = (ER.SERVER_SHUTDOWN, ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK, ER.QUERY_INTERRUPTED)


class _CoreClient:
    """The `LeaderRequests` of a rewind, and its other calls to the core process. Methods raise CallError."""

    def __init__(self, core: ControlSocket) -> None:
        self._core = core

    def check(self, identity: ServerIdentity) -> RejoinCheck:
        return self._core.call(_CALL_TIMEOUT, RewindRequests.check, identity)

    def rejoin(self, *, provisioning: bool) -> None:
        self._core.call(_CALL_TIMEOUT, RewindRequests.rejoin, provisioning=provisioning)

    def locate(self, gtid: str) -> tuple[int, int] | None:
        return self._core.call(_CALL_TIMEOUT, RewindRequests.locate, gtid)

    def forget(self, replica: str) -> bool:
        return self._core.call(_CALL_TIMEOUT, RewindRequests.forget, replica)

    def state(self) -> LogState:
        return LogState.from_json(self._core.call(_CALL_TIMEOUT, RewindRequests.state))

    def keep(self, path: Path, result: RejoinResult) -> str:
        """Have the cluster keep the file with the errant transactions, and return the command that fetches it."""
        file_id = self._core.call(_CALL_TIMEOUT, RewindRequests.keep, path, result.errant_gtids, result.transactions)
        return str(suggest("source errant fetch", file_id))  # it is stored in the server's journal


class _LogObserver(Observer):
    """Writes the steps and notes of a rewind to the node's log."""

    def __init__(self, task: RewindTask) -> None:
        super().__init__()
        self._server = task.server

    def step(self, text: Text) -> None:
        self.note(text)

    def note(self, text: Text) -> None:
        logger.info("rewind of %s: %s", self._server, str(text).strip())


class _Rewind:
    """The work of the process that rewinds one server."""

    def __init__(self, task: RewindTask, core: ControlSocket) -> None:
        self._task = task
        self._core = core
        self._leader = _CoreClient(core)

    def run(self) -> None:
        """Try the rewind once, and report the result to the core process."""
        tempfile.tempdir = str(self._task.directory)  # a pod has little room elsewhere
        try:
            failure = self._attempt()
        except (ServerError, OperationError, CallError, OSError) as error:
            failure = after_failure(self._task.server, error)
        self._core.call(CONFIRM_TIMEOUT, RewindRequests.finish, failure)

    def _attempt(self) -> RejoinDecision | None:
        """Rewind the server. Return None if it has rejoined, or else the decision that the cluster is to record.

        That decision is stored in the cluster's log, so its reason and its advice are plain text.
        """
        task = self._task
        login = replace(Login.of_node(self._task.admin), tag=self._task.tag)
        with contextlib.closing(DbaSession(login, task.server, _LogObserver(task), job=Job.INSPECT)) as session:
            # Some privileges are needed only after the undo, when it would be too late to stop.
            if missing := session.grants.missing(rewind_privileges(session.dialect)):
                raise privilege_refusal(session.grants, login.user, task.server, Job.REWIND, missing)
            session.take_on(Job.REWIND)
            server = ReturningServer(session, self._leader, self._cluster())
            # The leader chose the server before this process locked it, and much may have changed in between.
            if held := _why_left_alone(server):
                return held
            can_compare = not server.cluster.has_external_source
            comparison = SourceComparison(server, lambda: _source_of(server.cluster, login), accept_differences=False)
            try:
                RejoinRun(server, None, task.directory, self._leader.keep).rewind(comparison)
            except FencePassed as error:  # each further attempt would leave more sessions with a waiting commit
                advice = Message("Then run ", suggest("source rejoin", task.server, "--rewind"))
                return RejoinDecision(RejoinState.REFUSED, str(error), advice)
            except CannotUndoError as error:
                # A server that shuts down can cause any refusal. Then this query fails, and the leader tries again.
                session.value("SELECT 1")
                if isinstance(error, UnprovableError) and not can_compare:
                    return _needs_login(server, error)
                if is_passing(error):  # `run` then handles it as a failure of this attempt
                    raise
                return _refused(server, error)
            # The server has rejoined, but has the mark that it is not compared. In a standby, only a user can do that.
            if comparison.why_not_compared and can_compare:
                raise OperationError(
                    "it has not been compared with the source", Reason.NOT_COMPARED, cause=comparison.why_not_compared
                )
        return None

    def _cluster(self) -> ClusterView:
        task = self._task
        return ClusterView(
            nodes=(),  # the leader points the server at one
            source=task.source,
            server_id=task.server_id,
            reader_id=task.admin.server_id,
            replicas=task.replicas,
            has_failover=True,
            state=self._leader.state(),
            read_state=self._leader.state,
            filtered_users=task.filtered_users,
            api=None,
        )


def _source_of(cluster: ClusterView, admin: Login) -> Endpoint:
    if cluster.has_external_source:
        raise OperationError("the nodes' admin account is not sent to an external source", Reason.LOGIN)
    return Endpoint(admin, cluster.source)


def is_passing(refusal: CannotUndoError) -> bool:
    """Return whether a refusal has a temporary cause, such as a lock timeout, so that a later attempt may succeed."""
    cause = refusal.__cause__
    # An UnprovableError means that the source could not be read for the comparison.
    return isinstance(refusal, UnprovableError) or (isinstance(cause, QueryError) and cause.code in _PASSING_ERRORS)


def _refused(server: ReturningServer, refusal: CannotUndoError) -> RejoinDecision:
    advice = rebuild_advice(refusal, server.address, server.cluster)
    return RejoinDecision(RejoinState.REFUSED, str(refusal), str(advice))


def _needs_login(server: ReturningServer, refusal: UnprovableError) -> RejoinDecision:
    """Return the decision in a standby about a rewind that only a comparison could prove."""
    options = against_options(server.cluster.state)
    command = suggest("source rejoin", server.address, "--rewind", *options)
    advice = Message("Run ", command, f". {OTHER_CLUSTERS_SOURCE.removesuffix('.')}" if options else "")
    return RejoinDecision(RejoinState.REFUSED, str(refusal), str(advice))


def _why_left_alone(server: ReturningServer) -> RejoinDecision | None:
    """Return why the leader must not rewind the server, as the decision to record; None if it may."""
    session = server.session
    if server.status.is_drained:  # an administrator has drained the server, and is about to stop it
        return RejoinDecision(RejoinState.WAITING, "it is drained", "Restart it")
    command = unfinished_command(session)
    if command is Command.REWIND and RejoinProgress.of(RejoinRecord.read(session, command)).is_rebuilt:
        command = Command.REBUILD  # after its copy, a rebuild keeps the same record as a rewind
    # The leader can continue a rewind. Any other command is for the user who began it to finish.
    if command is not None and command is not Command.REWIND:
        reason = Message(command.suggestion, " has not finished on it")
        return RejoinDecision(RejoinState.REFUSED, reason, "Run that again")
    if Mark.DIFFERS in server.status.marks:  # the refusal of a command, or one that a leader had no time to record
        return _refused(
            server, CannotUndoError("a comparison has found that it differs from the source", Obstacle.DIFFERS)
        )
    # No rewind has begun on it, and its identity is not that of any former source.
    is_due = server.check.was_source or str(server.address) in server.cluster.state.metadata.unrewound.servers
    if command is None and not is_due:
        return RejoinDecision(RejoinState.LEFT, "another server has its address now")
    return None


if __name__ == "__main__":
    run_child(lambda task, core: JobChild("rewind", core, _Rewind(task, core).run))
