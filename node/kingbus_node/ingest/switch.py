"""Source switches: pause the reader, check the new server, and commit the switch together with its first data."""

import contextlib
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import GTIDS_ON, HOW_TO_TURN_GTIDS_ON
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.filtered_replicas import find_filtered
from kingbus_node.cluster.forwarding import outcome_unknown
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import ConfigError
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.dbserver.errors import DeadlineMissedError, Disconnected, ServerError
from kingbus_node.dbserver.errors import Refused as SourceRefused
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.preflight import Preflight, check_gtid_reuse, run_preflight
from kingbus_node.ingest.source_choice import describe_recovery
from kingbus_node.raft.errors import (
    ChangeRefusedError,
    ConsensusClosedError,
    ConsensusError,
    ConsensusFailedError,
    DeadlineError,
    NotLeaderError,
)
from kingbus_node.retention.controller import PurgeUnfinishedError
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.source import settings
from kingbus_node.source.checks import OWN_REPLICA, ReplicaIdentity
from kingbus_node.source.errors import OwnReplica
from kingbus_node.source.gtid_gaps import deleted_domains
from kingbus_node.source.resume import refuse_other_server
from kingbus_node.store.entry import Json
from kingbus_node.store.errors import UnknownFileNameError
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, ForcedSwitch, Metadata
from kingbus_node.store.state import LogState
from kingbus_node.util import runtime
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message, ProblemError, Text
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

COMMIT_TIMEOUT: Final = 60.0
CATCH_UP_TIMEOUT: Final = 30.0
STALL_TIMEOUT: Final = 3.0
"""Seconds without progress after which the wait for the new source ends."""
MAX_QUEUE_TIME: Final = 2.0
"""Seconds that a source command may run before other commands are rejected instead of queued."""
_POLL_INTERVAL: Final = 0.5


class CommandLock:
    """A lock that serializes source commands, since each depends on the result of the previous one.

    A command waits for a short one. Once the holder has run for `MAX_QUEUE_TIME`, further commands are rejected at
    once, because waiting ones would soon occupy every command thread.
    """

    def __init__(self) -> None:
        self._changed = runtime.Condition()
        self._holder: tuple[str, float] | None = None

    @contextlib.contextmanager
    def hold(self, command: str) -> Iterator[None]:
        """Hold the lock. `command` describes the command, for the error that concurrent commands get."""
        with self._changed:
            while self._holder is not None:
                other, started = self._holder
                elapsed = runtime.monotonic() - started
                if elapsed >= MAX_QUEUE_TIME:
                    raise CommandRejected(
                        f"{other} (for {elapsed:.0f} s so far): try again when it has finished", Rejection.UNAVAILABLE
                    )
                self._changed.wait(MAX_QUEUE_TIME - elapsed)
            self._holder = command, runtime.monotonic()
        try:
            yield
        finally:
            with self._changed:
                self._holder = None
                self._changed.notify_all()


class SourceSwitcher:
    """Switches the cluster to another source server. Thread-safe. Raises `CommandRejected`, or errors that
    `as_rejection` converts to it.
    """

    def __init__(
        self,
        live: LiveConfig,
        log: Log,
        cluster: Cluster,
        ingest: IngestManager,
        replicas: Callable[[], Iterable[ReplicaReport]],
    ) -> None:
        self.lock = CommandLock()
        self._live = live
        self._log = log
        self._cluster = cluster
        self._ingest = ingest
        self._replicas = replicas

    @property
    def _config(self) -> Config:
        return self._live.current

    def switch(
        self, leader_term: LeaderTerm, changes: Mapping[str, Json], *, force: bool, accept_purged: bool, reset_log: bool
    ) -> None:
        """Switch the source. The reader is paused first, so that the log does not change during the checks. The new
        source gets a short time to catch up, so that a switch right after a promotion succeeds. Everything happens in
        one leader term, because another leader may have read more than the new source has.
        """
        self._refuse_bypassing_failover(changes)
        with self.lock.hold("the source is being switched"):
            if self._cluster.expected_voters:
                raise ConsensusError(Message("replication has not started yet: ", self._cluster.waiting_for))
            self._ingest.ask_source("untold", MAX_QUEUE_TIME)  # the last chance to query the old source
            with self.paused(leader_term):
                self.switch_paused(leader_term, changes, force=force, accept_purged=accept_purged, reset_log=reset_log)

    def check_last_source(self) -> None:
        """Reject the archive's last source unless it has the log's transactions. Once a cluster that awaits its source
        has been started, failover no longer allows a switch to the right server.
        """
        state = self._log.state
        current = settings.effective_settings(self._config, state.metadata)
        replica = ReplicaIdentity(current.server_id, state.metadata.cluster_uuid, port=self._config.serve.listen.port)
        try:
            result = run_preflight(
                current, replica, state.flavor, state.executed, deleted_domains(self._log), state.unlogged
            )
            if state.metadata.by_position:
                refuse_other_server(state, result.info)
        except ServerError as error:
            advice = describe_recovery(self._config)
            raise CommandRejected(
                "cannot replicate from the archive's last source", cause=error, advice=advice
            ) from error
        if result.missing not in ("", state.metadata.settings.accept_missing):
            raise self._lacks_archived(result)

    def _lacks_archived(self, result: Preflight) -> CommandRejected:
        advice = describe_recovery(self._config)
        text = f"{result.endpoint} lacks {result.missing}, which the archive holds"
        return CommandRejected(text, advice=advice, missing=result.missing)

    def _refuse_bypassing_failover(self, changes: Mapping[str, Json]) -> None:
        """Reject a switch to another server while failover is on: only a promotion fences the old source first.

        Three switches are still allowed. One to the current source recovers from a restore or a purge there. One to the
        configured endpoints follows a configuration that no longer names the current source. And after a bootstrap from
        the archive, no server is read or routed to until an administrator has said which one is the source.
        """
        configured = self._config.source
        metadata = self._log.state.metadata
        if settings.is_standby(self._config, metadata):
            self._refuse_other_external_source(changes)
            return
        if configured.failover.mode == "off" or (metadata.writable is False and metadata.settings.stopped):
            return
        current = settings.first_endpoint(self._config, metadata)
        wanted = self._settings_after(changes).endpoints
        if wanted != (current,) and (current in configured.servers or wanted != configured.endpoints):
            remedy: Text = Message("Use ", suggest("source promote", wanted[0]))
            if wanted[0] in configured.failover.read_replicas:
                remedy = (
                    f"{wanted[0]} is a read replica, so it cannot be promoted either. Move it from "
                    "source.failover.read_replicas to source.failover.candidates"
                )
            # One summary, because `remedy` may begin with a host name, which would count as advice in lower case.
            summary = f"source.failover is on, and a switch would leave {current} writable. "
            raise CommandRejected(Message(summary, remedy, ", or set source.failover.mode to off first"))

    def _refuse_other_external_source(self, changes: Mapping[str, Json]) -> None:
        """Reject a standby's switch to a server that its file does not name. One that it names may need a switch too,
        as after a purge.
        """
        named = changes.get("endpoints")
        listed = self._config.source.standby.endpoints
        if not isinstance(named, list) or any(Address.parse(str(one), MYSQL_PORT) not in listed for one in named):
            raise CommandRejected(
                "a standby reads from the servers in source.standby.endpoints",
                advice=Message("Change that setting. To promote one of its own, run ", suggest("source take-over")),
            )

    def _settings_after(self, changes: Mapping[str, Json]) -> SourceSettings:
        switched = settings.after_switch(self._config, self._log.state.metadata, changes)
        return settings.effective_settings(self._config, Metadata(Metadata.settings.to(switched)))

    @contextlib.contextmanager
    def paused(self, leader_term: LeaderTerm) -> Iterator[None]:
        """Pause the reader once all that it has read is committed. It resumes after an error, or through
        `switch_paused` or `switch_to_promoted`.
        """
        if not self._ingest.pause(leader_term, COMMIT_TIMEOUT):
            raise DeadlineError("events from the current source are not committed yet: check that there is a quorum")
        try:
            yield
        except BaseException:
            self._ingest.resume()
            raise

    def switch_paused(
        self,
        leader_term: LeaderTerm,
        changes: Mapping[str, Json],
        *,
        force: bool = False,
        accept_purged: bool = False,
        reset_log: bool = False,
    ) -> None:
        """Check the new source and start reading from it. Call this inside `paused`. For the options, see `Switch`."""
        result = self._check_source(changes, force=force, accept_purged=accept_purged, reset_log=reset_log)
        state = self._log.state
        wanted = settings.after_switch(self._config, state.metadata, changes, result.missing)
        if reset_log:
            wanted = replace(wanted, forced=())
        elif result.missing and isinstance(state.executed, MariadbState):
            wanted = replace(wanted, forced=(*wanted.forced, ForcedSwitch(result.missing, state.executed.to_json())))
        switch = settings.Switch(wanted, result.endpoint, accept_purged, reset_log, force)
        self._switch(leader_term, switch)

    def switch_to_promoted(self, leader_term: LeaderTerm, endpoint: Address, *, has_newest: bool) -> None:
        """Start reading from a candidate that has applied the whole log. Call this inside `paused`.

        Applications are waiting, so there is no preflight. That only waits for a server to catch up, and gives better
        advice: the reader checks the same before it requests a dump. For `has_newest`, see `Switch`.
        """
        wanted = settings.after_promotion(self._config, self._log.state.metadata, endpoint)
        self._switch(leader_term, settings.Switch(wanted, endpoint, is_promotion=True, has_newest=has_newest))

    def reset_after(self, leader_term: LeaderTerm, common: ExecutedSet, changes: Changes) -> bool:
        """Reset the log of a standby, and read what its source has after `common`. Call this inside `paused`.

        Return False if the source has purged some of that, so that the log begins at the source's present state.
        `changes` are committed with the reset.
        """
        state = self._log.state
        current = settings.effective_settings(self._config, state.metadata)
        replica = ReplicaIdentity(current.server_id, state.metadata.cluster_uuid, port=self._config.serve.listen.port)
        result = run_preflight(current, replica, state.flavor, common)
        start = "current" if result.purged else common.to_json()
        wanted = replace(settings.after_switch(self._config, state.metadata, {"start": start}), forced=())
        self._switch(leader_term, settings.Switch(wanted, result.endpoint, reset_log=True, changes=changes))
        return not result.purged

    def _switch(self, leader_term: LeaderTerm, switch: settings.Switch) -> None:
        reason = self._ingest.switch_source(switch, leader_term, COMMIT_TIMEOUT)
        if reason is not None:
            raise CommandRejected(Message("cannot replicate from the new source: ", reason, ". Nothing was changed"))

    def _check_source(
        self, changes: Mapping[str, Json], *, force: bool, accept_purged: bool, reset_log: bool
    ) -> Preflight:
        """Check the new source, or raise `CommandRejected`. The result lists missing GTIDs only with `force`."""
        state = self._log.state
        wanted = self._settings_after(changes)
        replica = ReplicaIdentity(wanted.server_id, state.metadata.cluster_uuid, port=self._config.serve.listen.port)
        deleted = deleted_domains(self._log)
        started = progressed = runtime.monotonic()
        missing_before = ""
        while True:
            result = _preflight(wanted, replica, state, deleted, reset_log=reset_log)
            wanted = wanted.model_copy(update={"endpoints": (result.endpoint,)})  # do not retry unreachable endpoints
            if filtered := find_filtered(self._log.state.metadata, result.info.identity):
                raise CommandRejected(Message(f"{result.endpoint} ", filtered.describe("Switch to another server")))
            if not reset_log and _continues_by_position(state, result):
                refuse_other_server(state, result.info)
                return replace(result, missing="")  # the dump compares the server's binlog with the log
            if not force:
                self._refuse_own_replica(result)
            if result.missing != missing_before:
                missing_before = result.missing
                progressed = runtime.monotonic()
            if result.purged and not accept_purged:
                raise CommandRejected(
                    f"{result.endpoint} has purged binary logs that Kingbus needs (missing: {result.purged})",
                    advice="Switch to a server that still has them, or skip them with --accept-purged; replicas that "
                    "lack them are then refused",
                    missing=result.purged,
                )
            if not result.missing:
                return result
            if force:
                logger.warning("forcing the switch to %s, although it lacks %s", result.endpoint, result.missing)
                return result
            now = runtime.monotonic()
            if now - progressed >= STALL_TIMEOUT or now - started >= CATCH_UP_TIMEOUT:
                raise self._has_not_caught_up(wanted, state, result)
            runtime.sleep(_POLL_INTERVAL)  # another server's progress can only be polled

    def _has_not_caught_up(self, wanted: SourceSettings, state: LogState, result: Preflight) -> CommandRejected:
        """Return the rejection of a server that still lacks transactions of the log. Asks it whether it has reused
        their GTIDs, because the advice depends on that.
        """
        lacks = f"{result.endpoint} lacks {result.missing}"
        if gtid := check_gtid_reuse(self._log, wanted, result):
            return CommandRejected(
                f"{lacks}, and has reused {gtid} for a different transaction",
                cause="it was written to after a restore, so the missing transactions cannot be replayed to it",
                advice="Switch to a server that matches the log, or use --reset-log and rebuild the replicas",
                missing=result.missing,
            )
        if state.metadata.awaits_source:
            return self._lacks_archived(result)
        at = f". It is at {result.position}" if result.position else ""
        return CommandRejected(
            f"{lacks}, which the log holds{at}",
            advice="Let it catch up. If it was restored and has had no writes since, replay the transactions from "
            "Kingbus (docs/tasks/replay-missing-transactions.md). With --force, the new source never gets them, "
            "while replicas keep them",
            missing=result.missing,
        )

    def _refuse_own_replica(self, result: Preflight) -> None:
        """Refuse a MariaDB server that seems to replicate from this node. MariaDB does not reveal its source to this
        account, and a matching server_id is no proof, because any client can choose one.
        """
        if result.info.dialect.has_server_uuid or not result.info.replicates:  # source/checks.py checks by UUID
            return
        for reader in self._replicas():
            if reader.server_id == result.info.server.server_id:
                advice = Message(
                    f"If {reader.user} from {reader.host} is a different replica with the same server_id "
                    f"{reader.server_id}, run ",
                    suggest("replicas kill", reader.identity),
                    ", or switch with --force",
                )
                raise CommandRejected(f"{result.endpoint} {OWN_REPLICA}", advice=advice)


def _preflight(
    wanted: SourceSettings, replica: ReplicaIdentity, state: LogState, deleted: Collection[int], *, reset_log: bool
) -> Preflight:
    """Compare the new source with the log in `state`, or with an empty one if the log is to be reset."""
    log_gtids = None if reset_log else state.executed
    try:
        return run_preflight(wanted, replica, state.flavor, log_gtids, deleted, state.unlogged)
    except OwnReplica:
        if state.metadata.by_position and not reset_log:  # the usual advice would cost it its position
            raise CommandRejected("a change of server needs GTIDs", advice=HOW_TO_TURN_GTIDS_ON) from None
        raise


def _continues_by_position(state: LogState, result: Preflight) -> bool:
    """Return whether the log can only be continued by file and position, because it or the server lacks GTIDs."""
    return state.file is not None and (state.metadata.by_position or result.info.gtid_mode != GTIDS_ON)


@contextlib.contextmanager
def as_rejection() -> Iterator[None]:
    """Convert a command's errors to `CommandRejected`. NotLeaderError and DeadlineMissedError pass through, for the
    caller to handle.
    """
    try:
        yield
    except NotLeaderError, DeadlineMissedError:
        raise
    except ConfigError as error:
        raise CommandRejected(Message.join("; ", error.problems), Rejection.INVALID) from error
    except ChangeRefusedError as error:
        raise _rejection(error, Rejection.CONFLICT) from error
    except UnknownFileNameError as error:
        raise _rejection(error, Rejection.NOT_FOUND) from error
    except (DeadlineError, PurgeUnfinishedError) as error:
        raise _rejection(error, Rejection.TIMED_OUT) from error
    except SourceRefused as error:
        raise _rejection(error, Rejection.CONFLICT) from error
    except Disconnected as error:
        raise CommandRejected("cannot query the server", Rejection.REMOTE_FAILED, cause=error) from error
    except ServerError as error:
        raise _rejection(error, Rejection.REMOTE_FAILED) from error
    except (ConsensusFailedError, ConsensusClosedError) as error:
        raise outcome_unknown(str(error)) from error
    except ConsensusError as error:
        raise _rejection(error, Rejection.UNAVAILABLE) from error


def _rejection(error: ProblemError, kind: Rejection) -> CommandRejected:
    """Return a rejection with the error's own summary, cause and advice."""
    problem = error.problem
    return CommandRejected(problem.summary, kind, cause=problem.cause, advice=problem.advice)
