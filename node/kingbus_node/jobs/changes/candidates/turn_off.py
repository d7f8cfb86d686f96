"""The job ``kingbus failover off``.

The nodes first stop managing the servers, or they would undo what follows. They go on acknowledging until the source
has stopped waiting, so no commit hangs. A server stays listed until it has its own settings back, so the same command
continues after a kill, and finishes a server that was away.
"""

import contextlib
from collections.abc import Collection, Iterator, Mapping, Sequence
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
from kingbus_node.util.files import exists
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

_AGAIN: Final = "Then run this command again."
_FENCE: Final = ("super_read_only", "offline_mode")
_DRAIN_HOOK: Final = "If the servers have the shutdown hook that drains them, such as a pod's preStop, remove it."


@dataclass(frozen=True, slots=True)
class TurnOffResult:
    source: Address
    was_on: bool  # failover was on, or an interrupted run or an edit of the files had left parts of it behind
    work_left: Sequence[Text] = ()


def turn_failover_off(context: JobContext) -> TurnOffResult:
    """Stop managing the servers, and give them their own settings back. Raises OperationError, ServerError, AdminError,
    ConfigError and OSError.
    """
    with context.cluster.change(context.client, context.observer) as deployment, contextlib.ExitStack() as stack:
        return _TurningOff(context, deployment, stack).run()


class _TurningOff:
    """Turns failover off in the nodes' settings and on the servers. `stack` closes the sessions that it opens."""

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
        """Take the steps that are still missing, also after a kill, or after an edit has turned failover off."""
        settings = self._files.config.source
        source = self._source
        failover = settings.failover
        # After an edit of the files, the running nodes may still have failover on.
        is_on = failover.mode != "off" or self._cluster.has_failover
        self._refuse_standby()
        self._check_cluster()
        with naming(source):
            session = self._log_in_to_source()
            # Candidates or an admin account in the files are left over from an interrupted run or an edit.
            if not (is_on or failover.candidates or failover.admin_user_file or self._has_leftovers(session)):
                return TurnOffResult(source, was_on=False)
        others = [server for server in settings.servers if server != source]
        sessions, away = self._reach(others)
        was_on = is_on or bool(others) or self._has_leftovers(session)
        if is_on:
            self._confirm()

        self._close_to_writes(sessions, {read_user(settings), read_user(admin_settings(settings))})
        # Some node keeps managing the servers until the user restarts it.
        if is_on and not self._stop_managing(others):
            return TurnOffResult(source, was_on, [_AGAIN])
        with naming(source):
            left = self._restore_source(session, is_on=is_on, was_on=was_on)
            restore_parallel_apply(session)
            has_semi_sync = session.after_changes(lambda: read_semi_sync(session).is_enabled, assumed=False)
        left += self._restore_others(sessions)
        self._forget(list(away), keeps_semi_sync=has_semi_sync)
        if was_on:
            self._observer.note(_DRAIN_HOOK)
        left += [_describe_absent(server, why) for server, why in away.items()]
        return TurnOffResult(source, was_on, left)

    def _refuse_standby(self) -> None:
        if self._client.status().is_standby:
            raise OperationError(
                f"the cluster is a standby of {self._source}, and needs failover to manage its own servers. Nothing "
                "was changed",
                Reason.SETTINGS,
                advice=Message("First run ", suggest("source take-over")),
            )

    def _log_in_to_source(self) -> DbaSession:
        """Log in to the source, and refuse another server that has taken its address."""
        session = self._log_in(self._source)
        if read_identity(session).name != self._cluster.source_identity.name:
            raise OperationError(
                f"{self._source} is not the server that was the source: its server_uuid or server_id differs",
                Reason.WRONG_SERVER,
                advice=Message("See ", suggest("status")),
            )
        return session

    def _confirm(self) -> None:
        question = (
            f"Turn failover off? Commits may then exist only on {self._source}, and nothing replaces it if it fails."
        )
        if not self._context.confirm(question):
            raise OperationError(
                "failover is still on",
                Reason.NOT_CONFIRMED,
                advice="To turn it off without a confirmation prompt, add --yes",
            )

    def _close_to_writes(self, sessions: Mapping[Address, DbaSession], node_users: Collection[str]) -> None:
        """Keep writes away from the servers other than the source, which the leader is about to stop watching."""
        for server, session in sessions.items():
            with naming(server):
                session.lock_for_changes()  # from now on, it is not promoted
        self._check_cluster()  # a promotion may have begun before the locks were taken
        for server, session in sessions.items():
            with naming(server):
                retired_server.close(session, self._cluster, node_users)

    def _check_cluster(self) -> None:
        """Refuse if a promotion is running, or has replaced the source since this job began.

        Also refuse if the source takes no writes, because only failover could make it writable again.
        """
        primary = self._client.primary()
        if primary.promotion or primary.server != str(self._source):
            raise OperationError(
                "the source is being replaced", Reason.BUSY, advice="Wait for that, and run this again"
            )
        if self._cluster.has_failover and not primary.open:
            raise OperationError(
                f"the source {self._source} takes no writes, and with failover off Kingbus could not make it writable "
                "again",
                Reason.IN_USE,
                advice=Message("Fix the source first: see ", suggest("status")),
            )

    def _log_in(self, server: Address) -> DbaSession:
        with first_login():
            session = DbaSession(self._context.login, server, self._observer, job=Job.PREPARE)
        return self._stack.enter_context(contextlib.closing(session))

    def _reach(self, servers: Sequence[Address]) -> tuple[Mapping[Address, DbaSession], Mapping[Address, Text]]:
        """Log in to the servers. Return the sessions, and for each server that is left for a later run, the reason.

        An address that is another name of the source is in neither.
        """
        sessions = {}
        away: dict[Address, Text] = {}
        for server in servers:
            try:
                with naming(server):
                    session = self._log_in(server)
                    # Until a channel has connected, it does not show whether the server is a replica of the cluster.
                    if any(not (one.source.uuid or one.source.server_id) for one in read_channels(session)):
                        away[server] = "it has not connected to its source yet"
                    elif read_identity(session).name != self._cluster.source_identity.name:
                        sessions[server] = session
            except OperationError as error:
                if error.reason is not Reason.LOGIN:
                    raise
                away[server] = Message(error.__cause__)
        return sessions, away

    def _has_leftovers(self, source: DbaSession) -> bool:
        """Return whether failover has left settings on the source, as when it was turned off by an edit."""
        has_script = exists(self._context.cluster.path / failover_off.file_name(self._source))
        return has_script or set(_FENCE) <= read_persisted(source).keys()

    def _stop_managing(self, others: Sequence[Address]) -> bool:
        """Set the nodes' failover mode to off, and return whether all of them have it. If not, the nodes that the user
        must restart have been named.

        The `others` stay listed as candidates until they have their own settings back.
        """

        def edit(section: Document) -> None:
            section["endpoints"] = [str(self._source)]
            section["failover"] = (section.get("failover") or {}) | {"mode": "off", "candidates": [*map(str, others)]}
            section.pop("standby", None)  # left from before a takeover, and not valid without failover

        self._observer.step("Let the nodes stop managing the servers")
        self._files.change_source(edit)
        self._deployment.apply()
        # A dry run has not changed the nodes, so it goes on as if they had the new mode.
        if self._observer.dry_run:
            return True
        self._check_cluster()
        return all(client.status(local=True).failover == "off" for client in self._deployment.clients().values())

    def _restore_source(self, session: DbaSession, *, is_on: bool, was_on: bool) -> list[Text]:
        """Give the source its own settings back, and let it start unfenced. Return the work that is left to the DBA.

        `is_on`: failover was on when this run began. `was_on`: it was, or it had left settings or servers behind.
        """
        persists = session.dialect.has_set_persist
        # On MySQL, the script or the persisted fence shows whether anything is left to restore. MariaDB persists
        # nothing that would show it, so it is always restored.
        if not (is_on or self._has_leftovers(session)) and persists:
            return []
        unfencing = [f"RESET PERSIST IF EXISTS {name}" for name in _FENCE] if persists else []
        self._restore_settings(session, *unfencing)
        left: list[Text] = []
        if was_on and not persists:
            left += [
                f"Remove the lines for failover from my.cnf on {session.address}, or it starts fenced and read-only.",
                "Keep those for the binlog and the server_id.",
            ]
        if read_access(session).mode is not AccessMode.READ_WRITE:
            left.append(f"{session.address} takes no writes: see docs/tasks/take-writes-without-the-cluster.md.")
        return left

    def _restore_others(self, sessions: Mapping[Address, DbaSession]) -> list[str]:
        """Give the other servers their own settings back. Return the work that is left to the DBA."""
        left: list[str] = []
        for server, session in sessions.items():
            with naming(server):
                left += self._restore_other(session)
                restore_parallel_apply(session)
        return left

    def _restore_other(self, session: DbaSession) -> Iterator[str]:
        """Restore a replica, so that it admits readers, and yield the work that is left to the DBA.

        Any other server keeps its fence, and so does a former source with errant transactions.
        """
        name = session.address
        cluster = self._cluster
        was_source = cluster.was_source(read_identity(session))
        has_diverged = was_source and cluster.errant_gtids(session, read_position(session))
        if has_diverged or not retired_server.is_replica(session, cluster):
            self._observer.note(f"{name} is no replica, or has errant transactions. It keeps any fence.")
            return
        self._restore_settings(session)
        # On MySQL, the fence is persisted and can be removed here. On MariaDB, it is in my.cnf.
        if session.dialect.has_set_persist:
            # A replica that has restarted since the nodes stopped managing it is still fenced. If it is read-only, it
            # can safely admit readers.
            if read_access(session).is_fenced and read_access(session).is_read_only:
                session.run("SET GLOBAL offline_mode = OFF")
            retired_server.release_replica(session)
        else:
            yield f"Remove the lines for failover from my.cnf on {name}, or it starts fenced. Keep read_only too."

    def _restore_settings(self, session: DbaSession, *last: str) -> None:
        """Run the script that ``source prepare`` has saved for the server, and then the statements `last`.

        Without a script, only semi-sync is turned off.
        """
        script = self._context.cluster.path / failover_off.file_name(session.address)
        if exists(script):
            self._observer.step(f"Give {session.address} the settings that {script} has saved")
            session.run(*failover_off.read_statements(script), *last)
            session.perform(script.unlink, lambda: None)  # so that `prepare` saves the settings again
            return
        # There are none if the server does not have the endless semi-sync timeout that the nodes set.
        if statements := failover_off.default_statements(session):
            self._observer.step(f"Turn semi-sync off on {session.address}, whose earlier settings are not known")
        session.run(*statements, *last)

    def _forget(self, away: Sequence[Address], *, keeps_semi_sync: bool) -> None:
        """Remove failover from the cluster's settings. The servers that are `away` stay listed, for a later run.

        `keeps_semi_sync`: the source's own settings have semi-sync on, so the nodes go on acknowledging.
        """

        def edit(section: Document) -> None:
            section["endpoints"] = [str(self._source)]
            if away:
                section["failover"] = (section.get("failover") or {}) | {"candidates": [*map(str, away)]}
                # The read replicas that were reached are finished, so they leave the settings.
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


def _describe_absent(server: Address, why: Text) -> Message:
    return Message(
        f"{server} keeps its settings for failover, and starts fenced: ",
        why,
        ". Run this command again when it is back, or ",
        suggest("candidates retire", server),
        ".",
    )
