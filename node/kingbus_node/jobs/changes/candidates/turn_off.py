"""The job ``kingbus failover off``.

The nodes first stop managing the servers, or they would undo what follows. They go on acknowledging until the source
has stopped waiting, so no commit hangs. A server stays listed until it has its own settings back, so the same command
continues after a kill, and finishes a server that was away.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.parallel_setup import restore_parallel_apply
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.facts.access import AccessMode, read_access
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.semi_sync import read_semi_sync
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.jobs.changes.candidates import retired_server
from kingbus_node.jobs.changes.prepare import failover_off
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.jobs.cluster_files.location import Deployment
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.util.addresses import Address
from kingbus_node.util.suggestions import suggest

_AGAIN: Final = "Then run this command again."
_FENCE: Final = ("super_read_only", "offline_mode")
_DRAIN_HOOK: Final = "If the servers have the shutdown hook that drains them, such as a pod's preStop, remove it."


@dataclass(frozen=True, slots=True)
class TurnOffResult:
    source: Address
    was_on: bool  # or an earlier run, or an edit, had left work
    work_left: Sequence[str] = ()


def turn_failover_off(context: JobContext) -> TurnOffResult:
    """Stop managing the servers, and give them their own settings back. Raises OperationError, ServerError, AdminError,
    ConfigError and OSError.
    """
    with context.cluster.change(context.client, context.observer) as deployment, contextlib.ExitStack() as stack:
        return _TurningOff(context, deployment, stack).run()


class _TurningOff:
    def __init__(self, context: JobContext, deployment: Deployment, stack: contextlib.ExitStack) -> None:
        self._context = context
        self._client = context.client
        self._observer = context.observer
        self._deployment = deployment
        self._files = deployment.files
        self._stack = stack
        self._cluster = read_cluster(self._client)
        self._source = self._cluster.source

    def run(self) -> TurnOffResult:
        settings = self._files.config.source
        source = self._source
        failover = settings.failover
        is_on = failover.mode != "off" or self._cluster.has_failover
        self._check_cluster()
        with naming(source):
            session = self._log_in(source)
            if read_identity(session).name != self._cluster.source_identity.name:
                raise OperationError(
                    f"{source} is not the server that was the source: its server_uuid or server_id differs. See "
                    "`kingbus status`"
                )
            if not (is_on or failover.candidates or failover.admin_user_file or self._has_leftovers(session)):
                return TurnOffResult(source, was_on=False)
        others = [server for server in settings.servers if server != source]
        sessions, away = self._reach(others)
        was_on = is_on or bool(others) or self._has_leftovers(session)
        question = f"Turn failover off? Commits may then exist only on {source}, and nothing replaces it if it fails."
        if is_on and not self._context.confirm(question):
            raise OperationError("failover is still on. To turn it off without a confirmation prompt, add --yes")

        users = {read_user(settings), read_user(admin_settings(settings))}
        for server, other in sessions.items():
            with naming(server):
                other.lock_for_changes()  # from now on, it is not promoted
        self._check_cluster()
        for server, other in sessions.items():
            with naming(server):
                retired_server.close(other, self._cluster, users)
        if is_on and not self._stop_managing(others):
            return TurnOffResult(source, was_on, [_AGAIN])
        with naming(source):
            # A MariaDB shows no sign that outlasts the nodes' settings.
            is_due = is_on or self._has_leftovers(session) or not session.dialect.has_set_persist
            left = list(self._restore_source(session, was_on=was_on)) if is_due else []
            restore_parallel_apply(session)
            waits = session.after_changes(lambda: read_semi_sync(session).is_enabled, assumed=False)
        for server, other in sessions.items():
            with naming(server):
                left += self._restore_other(other)
                restore_parallel_apply(other)
        self._forget(list(away), keeps_semi_sync=waits)
        if was_on:
            self._observer.note(_DRAIN_HOOK)
        for server, why in away.items():
            left.append(
                f"{server} keeps its settings for failover, and starts fenced: {why}. Run this command again when it "
                f"is back, or {suggest('candidates retire', server)}."
            )
        return TurnOffResult(source, was_on, left)

    def _check_cluster(self) -> None:
        """Refuse while only failover could make a server writable."""
        primary = self._client.primary()
        if primary.promotion or primary.server != str(self._source):
            raise OperationError("the source is being replaced. Wait for that, and run this again", Reason.BUSY)
        if self._cluster.has_failover and not primary.open:
            raise OperationError(
                f"the source {self._source} takes no writes, and with failover off Kingbus could not make it writable "
                "again. Fix the source first: see `kingbus status`",
                Reason.IN_USE,
            )

    def _log_in(self, server: Address) -> DbaSession:
        with first_login():
            session = DbaSession(self._context.login, server, self._observer, job=Job.PREPARE)
        return self._stack.enter_context(contextlib.closing(session))

    def _reach(self, servers: Sequence[Address]) -> tuple[Mapping[Address, DbaSession], Mapping[Address, str]]:
        """Return the sessions, except with other names of the source, and why the remaining servers have none."""
        sessions = {}
        away = {}
        for server in servers:
            try:
                with naming(server):
                    session = self._log_in(server)
                    if any(not (one.source.uuid or one.source.server_id) for one in read_channels(session)):
                        away[server] = "it has not connected to its source yet"
                    elif read_identity(session).name != self._cluster.source_identity.name:
                        sessions[server] = session
            except OperationError as error:
                if error.reason is not Reason.LOGIN:
                    raise
                away[server] = str(error.__cause__)
        return sessions, away

    def _has_leftovers(self, source: DbaSession) -> bool:
        """Return whether failover has left settings on the source, as when it was turned off by an edit."""
        has_script = (self._context.cluster.path / failover_off.file_name(self._source)).exists()
        return has_script or set(_FENCE) <= read_persisted(source).keys()

    def _stop_managing(self, others: Sequence[Address]) -> bool:
        """Return whether no node manages the servers any more. Otherwise the nodes to restart have been named."""

        def edit(section: Document) -> None:
            section["endpoints"] = [str(self._source)]
            section["failover"] = (section.get("failover") or {}) | {"mode": "off", "candidates": [*map(str, others)]}

        self._observer.step("Let the nodes stop managing the servers")
        self._files.change_source(edit)
        self._deployment.apply()
        if self._observer.dry_run:
            return True
        self._check_cluster()
        return all(client.status(local=True).failover == "off" for client in self._deployment.clients().values())

    def _restore_source(self, session: DbaSession, *, was_on: bool) -> Iterator[str]:
        persists = session.dialect.has_set_persist
        self._restore_settings(session, *(f"RESET PERSIST IF EXISTS {name}" for name in _FENCE if persists))
        if was_on and not persists:
            yield f"Remove the lines for failover from my.cnf on {session.address}, or it starts fenced and read-only."
            yield "Keep those for the binlog and the server_id."
        if read_access(session).mode is not AccessMode.READ_WRITE:
            yield f"{session.address} takes no writes: see docs/tasks/take-writes-without-the-cluster.md."

    def _restore_other(self, session: DbaSession) -> Iterator[str]:
        name = session.address
        cluster = self._cluster
        was_source = cluster.was_source(read_identity(session))
        has_diverged = was_source and cluster.errant_gtids(session, read_position(session))
        if has_diverged or not retired_server.is_replica(session, cluster):
            self._observer.note(f"{name} is no replica, or has errant transactions. It keeps any fence.")
            return
        self._restore_settings(session)
        if session.dialect.has_set_persist:
            if read_access(session).is_fenced and read_access(session).is_read_only:  # it has restarted meanwhile
                session.run("SET GLOBAL offline_mode = OFF")
            retired_server.release_replica(session)
        else:
            yield f"Remove the lines for failover from my.cnf on {name}, or it starts fenced. Keep read_only too."

    def _restore_settings(self, session: DbaSession, *last: str) -> None:
        script = self._context.cluster.path / failover_off.file_name(session.address)
        if script.exists():
            self._observer.step(f"Give {session.address} the settings that {script} has saved")
            session.run(*failover_off.read_statements(script), *last)
            session.perform(script.unlink, lambda: None)  # so that `prepare` saves the settings again
            return
        if statements := failover_off.default_statements(session):
            self._observer.step(f"Turn semi-sync off on {session.address}, whose earlier settings are not known")
        session.run(*statements, *last)

    def _forget(self, away: Sequence[Address], *, keeps_semi_sync: bool) -> None:
        def edit(section: Document) -> None:
            section["endpoints"] = [str(self._source)]
            if away:
                section["failover"] = (section.get("failover") or {}) | {"candidates": [*map(str, away)]}
                for server in set(self._files.config.source.failover.read_replicas).difference(away, [self._source]):
                    retired_server.remove_server(section, server, self._source)
            else:
                section.pop("failover", None)
            if not keeps_semi_sync:  # or status would report a source that does not wait
                section["semi_sync"] = False

        self._observer.step("Remove failover from the cluster's settings")
        self._files.change_source(edit)
        self._deployment.apply()
        if not (keeps_semi_sync or self._observer.dry_run):
            self._client.set_source({"semi_sync": False})  # a node's file only seeds this setting
