"""Runs the source reader on the leader, and initializes the cluster metadata.

The rules:

1. Work starts when the leader term's first entry is committed, so that all earlier commits are known here. The leader
   cancels any transaction that its predecessor left open, proposes missing cluster metadata, and starts a new reader at
   the end of the committed log. Simulation: ``leave-open``, seed 10; ``read-at-once``, seed 10.
2. After the term ends, its reader's proposals are rejected (see `cluster.leader_term`) and the reader is not notified
   of commits, because another leader may fill an index that it proposed. So it never acknowledges an uncommitted event.
   Its thread is stopped shortly afterwards. Simulation: ``read-on``, seed 24.
3. A reader is never reused in another term, because its view of the log may be stale. Within a term, a new reader
   starts only after the previous one has ended, so that their proposals cannot interleave.
4. A source switch takes effect by reading from the new source. The log records the new source together with its first
   events; until then, every new reader on any leader uses the old one. So the cluster never switches to a server that
   does not respond, and there is nothing to roll back.
5. Errors are retried with backoff for as long as the term lasts. They never stop the node.
6. A reloaded configuration restarts the reader only if it concerns the connection, and never during a source switch.
7. A reader that directly follows another, in a new term or with new settings, starts on this node's reserve session.
"""

import contextlib
import logging
import time
import uuid
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.driver import Feed
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.cluster.metadata import MetadataWriter
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import ConfigError
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.client.connection import ServerConnection, brief_connection
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.semi_sync_dumps import end_earlier_dumps, enough_other_replicas
from kingbus_node.ingest.reserve_keeper import ReserveKeeper
from kingbus_node.ingest.source_poll import SourcePoll
from kingbus_node.ingest.source_probe import SourceProbe
from kingbus_node.ingest.unlogged import UnloggedRecorder
from kingbus_node.raft.errors import (
    ConsensusClosedError,
    ConsensusError,
    DeadlineError,
    NotLeaderError,
    OutcomeUnknownError,
)
from kingbus_node.raft.expected_cluster import is_successor
from kingbus_node.source.checks import ReplicaIdentity
from kingbus_node.source.commit_monitor import CommitMonitor, Target
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.reader import SourceReader
from kingbus_node.source.settings import (
    Switch,
    effective_settings,
    first_endpoint,
    override_warnings,
    reader_must_reconnect,
    seed,
)
from kingbus_node.source.status import ActiveDump, SourceState, SourceStatus
from kingbus_node.source.variables import row_logging_warnings
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

_QUERY_TIMEOUT: Final = 3.0
_FIRST_RETRY: Final = 0.1
_MAX_RETRY: Final = 5.0
_POLL_INTERVAL: Final = 0.005
_FIRST_POLL_AFTER_PROMOTION: Final = 1.0
"""Seconds. The reader has just read what the poll reads, and the poll would take time from the promotion."""
REFUSAL_TIMEOUT: Final = 3.0
"""Seconds of refusals after which a switch to a new source is abandoned."""
FIRST_EVENT_TIMEOUT: Final = 15.0
_BACKOFF_RESET_AFTER: Final = 10.0


@dataclass(frozen=True, slots=True)
class _Totals:
    """The summed counters of the source readers that have ended, so that metrics do not restart with each reader."""

    events: int = 0
    bytes: int = 0
    transactions: int = 0
    connections: int = 0
    acks: int = 0

    def plus(self, reader: SourceReader) -> _Totals:
        status = reader.status()
        return _Totals(
            self.events + status.events,
            self.bytes + status.bytes,
            self.transactions + status.transactions,
            self.connections + status.connections,
            self.acks + status.acks,
        )


@dataclass(frozen=True, slots=True)
class _Reading:
    """The newest reader with all that belongs to it, in one object so that other threads see them atomically."""

    reader: SourceReader
    leader_term: LeaderTerm
    poll: SourcePoll
    before: _Totals  # of the earlier readers


class IngestManager:
    """The manager of the leader's source reader. Call `start` and `stop` once each; the rest is thread-safe."""

    def __init__(
        self,
        live: LiveConfig,
        log: Log,
        cluster: Cluster,
        reserve: ReserveKeeper,
        lend: Callable[[LeaderTerm, Feed], AbstractContextManager[None]] | None = None,
        on_ack: Callable[[float], None] = lambda _seconds: None,
    ) -> None:
        """For `lend`, see `Cluster.attach_feed`; for `on_ack`, see `SourceReader`.

        No reader runs until `start` has been called and `set_leader_term` has reported a leader term.
        """
        self._on_ack = on_ack
        self._lend = lend
        self._cluster = cluster
        self._monitor = CommitMonitor(self._source_to_monitor, self._poll_now, lambda: log.state.executed)
        self.reserve = reserve
        self._takes_over = False  # the next reader directly follows another
        self._tidied: ActiveDump | None = None  # the last dump whose predecessors were ended
        self.metadata = MetadataWriter(log)
        self._live = live
        self._log = log
        self._thread = LeaderThread("ingest", self._lead)
        self._changed = self._thread.changed
        self._reader_ended = False
        self._restart = False
        self._pending: set[int] = set()  # uncommitted entries that change the source settings
        self._idle = False  # replication is stopped or paused by a command
        self._applied = False  # the last committed settings are in effect
        self._paused: LeaderTerm | None = None
        self._attempt: tuple[LeaderTerm, Switch] | None = None
        self._warned = False
        self._saw_semi_sync = False  # the log records it only when the reader connects
        self._reading: _Reading | None = None
        self._probe: tuple[UnloggedRecorder, SourceProbe] | None = None  # those of the running reader
        live.subscribe(self._on_reload)

    @property
    def _config(self) -> Config:
        return self._live.current

    def _on_reload(self, _config: Config) -> None:
        with self._changed:
            self._changed.notify_all()

    def start(self) -> None:
        self._thread.start()
        self._monitor.start()

    def stop(self, timeout: float = 30.0) -> None:
        """Stop replicating. Complete transactions that were already received are proposed first."""
        self._monitor.stop()
        self._thread.stop(timeout)

    def await_hand_over(self) -> None:
        """After `stop`, give the next leader's dump a moment to replace this node's: see `source.hand_over`."""
        if (reading := self._reading) is not None:
            reading.reader.await_hand_over()

    def set_leader_term(self, leader_term: LeaderTerm | None) -> None:
        """Set the current leader term, or None if this node is not the leader. This is a `TermListener`."""
        with self._changed:
            if leader_term is None:
                self._pending.clear()
            self._thread.set_term(leader_term)

    def reload_settings(self, leader_term: LeaderTerm, index: int) -> None:
        """Reconnect with the source settings of entry `index` once it is committed. Does not block."""
        with self._changed:
            self._pending.add(index)
        self._reload_committed(leader_term.commit_index)

    def _reload_committed(self, committed: int) -> None:
        with self._changed:
            due = {index for index in self._pending if index <= committed}
            if due:
                self._pending -= due
                self._restart = True
                self._applied = False
                self._changed.notify_all()

    def pause(self, leader_term: LeaderTerm, timeout: float) -> bool:
        """Pause replication until `resume` or the end of the term. Return True once all that was read is committed.
        After `timeout` seconds, resume and return False. Raises `NotLeaderError`.
        """
        deadline = time.monotonic() + timeout
        with self._changed:
            self._paused = leader_term
            self._restart = True
            self._changed.notify_all()
            is_idle = self._changed.wait_for(lambda: self._idle or leader_term.ended, timeout)
        try:
            if is_idle and leader_term.wait_committed(leader_term.last_index, deadline):
                return True
        except OutcomeUnknownError as error:  # it concerns received events; the command has changed nothing yet
            raise NotLeaderError(error.leader) from error
        self.resume()
        return False

    def await_applied(self, leader_term: LeaderTerm, timeout: float) -> bool:
        """Wait until the committed source settings are in effect, and return False on a timeout.
        They are in effect when the reader has restarted with them, or has stopped and all that it read is committed.
        """
        deadline = time.monotonic() + timeout
        with self._changed:
            if self._thread.term is not leader_term:  # a new leader term starts with the committed settings
                return True
            applied = self._changed.wait_for(
                lambda: (self._applied and not self._pending) or leader_term.ended, timeout
            )
            is_idle = self._idle
        try:
            return applied and (not is_idle or leader_term.wait_committed(leader_term.last_index, deadline))
        except NotLeaderError:
            return True

    def resume(self) -> None:
        with self._changed:
            self._paused = self._attempt = None
            self._restart = True
            self._changed.notify_all()

    def switch_source(self, switch: Switch, leader_term: LeaderTerm, timeout: float) -> Text | None:
        """Switch to another source while paused. Return None once the log records it and replication has resumed.

        Otherwise return the reason; nothing has changed and replication is still paused. Raises `DeadlineError` if
        nothing commits for `timeout` seconds, so that the outcome is unknown; `NotLeaderError` if nothing was started;
        and `OutcomeUnknownError` if only the next leader knows the outcome.
        """
        leader_term.check()
        with self._changed:
            self._paused, self._attempt = None, (leader_term, switch)
            self._restart = True
            self._changed.notify_all()
        try:
            reason = self._await_switch(switch, leader_term)
            is_paused = reason is not None and self.pause(leader_term, timeout)
        except NotLeaderError as error:  # the switch may still be committed
            raise OutcomeUnknownError(error.leader) from error
        if reason is None:
            with self._changed:
                self._attempt = None  # the next reader uses the settings in the log
                self._changed.notify_all()
            return None
        if not is_paused:
            raise DeadlineError(
                "the first events from the new source are not committed, so the outcome of the switch is unknown",
                advice=Message("check ", suggest("source show"), " once the cluster has a quorum"),
            )
        if switch.is_committed(self._log.state.metadata):  # it was committed at the last moment
            self.resume()
            return None
        return reason

    def _await_switch(self, switch: Switch, leader_term: LeaderTerm) -> Text | None:
        """Wait until a new source's first events are committed. Return None, or the reason for giving up."""
        started = time.monotonic()
        refused_at: float | None = None
        while not (switch.is_committed((state := self._log.state).metadata) and source_identity(state)):
            leader_term.check()
            now = time.monotonic()
            status = self.status()
            if switch.is_promotion and status.endpoint == switch.endpoint and status.error and not status.identity:
                return status.error  # it is down or unfit. No server takes writes while this is retried
            refused_at = (refused_at or now) if status.state is SourceState.REFUSED else None
            if now - started >= FIRST_EVENT_TIMEOUT or (refused_at is not None and now - refused_at >= REFUSAL_TIMEOUT):
                return status.error or f"no events were received from it for {now - started:.0f} s"
            time.sleep(_POLL_INTERVAL)  # there is no event to wait on, so poll
        return None

    def ask_source(self, query: str, seconds: float) -> int | None:
        """Answer a `serve.calls.SourceQuery` with the log index to wait for: ``level`` to catch
        up with the source, ``untold`` to record its unlogged GTIDs. Return None on a timeout or without a reader.
        """
        running = self._probe
        if running is None:
            return None
        recorder, probe = running
        return probe.source_catch_up_index(seconds) if query == "level" else recorder.record(seconds)

    def source_clock(self, seconds: float) -> float | None:
        running = self._probe
        return None if running is None else running[1].clock(seconds)

    def committed(self, index: int) -> None:
        """Tell the reader of commits up to `index`. Call it in the Raft thread, so it sees only those of its term."""
        if self._pending:
            self._reload_committed(index)
        reading = self._reading
        if reading is not None and reading.leader_term is self._thread.term:
            reading.reader.committed(index)

    def status(self) -> SourceStatus:
        """Return the source status, with counters summed over all leader terms."""
        reading = self._reading
        is_leader = self._thread.term is not None
        metadata = self._log.state.metadata
        endpoint = first_endpoint(self._config, metadata)
        if reading is None:
            return SourceStatus(
                SourceState.STOPPED,
                endpoint,
                commits=self._monitor.progress(endpoint),
                has_reserve=self.reserve.is_ready,
            )
        status = reading.poll.with_findings(reading.reader.status())
        totals = reading.before
        if not is_leader:
            status = replace(status, endpoint=endpoint)
        return replace(
            status,
            events=totals.events + status.events,
            bytes=totals.bytes + status.bytes,
            transactions=totals.transactions + status.transactions,
            reconnects=max(0, totals.connections + status.connections - 1),
            acks=totals.acks + status.acks,
            warnings=_current_warnings(status, metadata),
            commits=self._monitor.progress(status.endpoint),
            has_reserve=self.reserve.is_ready,
        )

    def count_other_replicas(self) -> int:
        """Ask the source now: see `enough_other_replicas`. 0 if it does not answer."""
        metadata = self._log.state.metadata
        endpoint = self.status().endpoint
        settings = effective_settings(self._config, metadata)
        try:
            with brief_connection(endpoint, settings, _QUERY_TIMEOUT) as connection:
                return enough_other_replicas(connection, metadata.cluster_uuid, all_marked=True)
        except ServerError as error:
            logger.info("source %s: cannot count its other semi-sync replicas: %s", endpoint, error)
            return 0

    def _on_file(self) -> None:
        self._poll_now()
        self._monitor.look_again()

    def _poll_now(self) -> None:
        if (reading := self._reading) is not None:
            reading.poll.poll_now()

    def _source_to_monitor(self) -> Target | None:
        """Return how to reach the source, if this node is to watch it for waiting commits.
        The leader does. Without a quorum there is none, so every node watches a source that uses semi-sync.
        """
        if self._thread.term is None and self._cluster.has_quorum_contact:
            return None
        metadata = self._log.state.metadata
        status = self.status()
        if status.semi_sync or status.source_has_semi_sync:
            self._saw_semi_sync = True
        has_semi_sync = self._saw_semi_sync or metadata.semi_sync or metadata.other_acknowledgers
        if not has_semi_sync and status.state is not SourceState.CONNECTED:
            return None
        settings = effective_settings(self._config, metadata).model_copy(update={"endpoints": (status.endpoint,)})
        return Target(settings, status.identity if status.state is SourceState.CONNECTED else None)

    # The thread

    def _lead(self, leader_term: LeaderTerm) -> None:
        backoff = Backoff(_FIRST_RETRY, _MAX_RETRY)
        self._takes_over = True
        while not self._thread.is_over(leader_term):
            started = time.monotonic()
            try:
                if self._run_reader(leader_term):
                    continue
            except ConfigError as error:
                logger.error("cannot replicate from the source: %s", error)
            except (NotLeaderError, ConsensusClosedError) as error:
                logger.debug("the source reader is stopping: %s", error)
            except ConsensusError as error:
                logger.warning("cannot start the source reader yet; retrying: %s", error)
            except Exception:
                logger.exception("unexpected error while running the source reader; retrying")
            if time.monotonic() - started > _BACKOFF_RESET_AFTER:
                backoff.reset()
            self._thread.wait(leader_term, backoff.next(), lambda: self._restart)

    def _run_reader(self, leader_term: LeaderTerm) -> bool:
        """Run one reader until the term ends, the reader ends or a restart is requested. Return True to restart."""
        with self._changed:
            self._restart = self._reader_ended = self._idle = False
            switch = self._attempt[1] if self._attempt is not None and self._attempt[0] is leader_term else None
        self._cancel_open(leader_term)
        uuid = self._init_metadata(leader_term)
        metadata = self._log.state.metadata if switch is None else Metadata(Metadata.settings.to(switch.settings))
        with self._changed:
            self._idle = metadata.settings.stopped or self._paused is leader_term
            self._applied = self._idle and not self._restart
            self._changed.notify_all()
        takes_over, self._takes_over = self._takes_over, False
        if self._idle:
            reason = (
                f"resume it with {suggest('source start')}"
                if metadata.settings.stopped
                else "a source switch is in progress"
            )
            logger.info("replication from the source is stopped: %s", reason)
            self._wait(leader_term)
            return self._restart
        config = self._config
        settings = effective_settings(config, metadata)
        identity = ReplicaIdentity(settings.server_id, uuid, port=config.serve.listen.port)
        propose = partial(self.metadata.update, leader_term)
        poll = SourcePoll(settings, identity, self._log, propose, self._monitor.progress)
        reader = SourceReader(
            settings,
            self._log,
            leader_term,
            identity,
            on_end=self._on_reader_end,
            switch=switch,
            lend=None if self._lend is None else partial(self._lend, leader_term),
            on_ack=self._on_ack,
            on_file=self._on_file,
            reserve=self.reserve,
            takes_over=takes_over,
            has_encrypted_volume=lambda: self._config.storage.encrypted_volume,
        )
        probe = SourceProbe(settings, reader.tracker, self._log)
        recorder = UnloggedRecorder(self._log, probe, propose)
        previous = self._reading
        totals = _Totals() if previous is None else previous.before.plus(previous.reader)
        self._reading = _Reading(reader, leader_term, poll, totals)
        try:
            reader.start()
            delay = _FIRST_POLL_AFTER_PROMOTION if switch is not None and switch.is_promotion else 0.0
            poll.start(reader, partial(self._after_poll, reader, recorder), delay)
            with self._changed:
                self._applied = not self._restart
                self._changed.notify_all()
            self._probe = recorder, probe
            self._wait_while_current(leader_term, config, metadata)
            self._takes_over = self._restarts_at_once(reader, leader_term) and self.reserve.renew()
        finally:
            self._probe = None
            poll.stop()
            self._stop_reader(reader, leader_term)  # before anything else that may fail: nothing would stop it later
            probe.close()
        if switch is not None:  # the outcome of the switch is known once the reader's entries are committed
            self._await_commit(leader_term, leader_term.last_index)
        return self._restart

    def _restarts_at_once(self, reader: SourceReader, leader_term: LeaderTerm) -> bool:
        """Return whether a connected reader is about to be replaced. Commits may wait for it although it has
        acknowledged none yet, as when semi-sync has just been enabled.
        """
        is_ending = self._thread.is_over(leader_term) or self._log.state.metadata.settings.stopped
        is_connected = reader.status().state is SourceState.CONNECTED
        return self._restart and not is_ending and self._paused is not leader_term and is_connected

    def _after_poll(self, reader: SourceReader, recorder: UnloggedRecorder, connection: ServerConnection) -> None:
        """End the earlier dumps, once for each new one, and look for imports. Before a dump, KILL could be blocked."""
        dump = reader.tracker.connection
        has_failover = self._config.source.failover.mode != "off"
        if has_failover and dump is not None and dump is not self._tidied and dump.info.lock is not None:
            end_earlier_dumps(connection, self._log.state.metadata.cluster_uuid, dump.info.lock)
            self._tidied = dump
        recorder.poll(connection)

    def _stop_reader(self, reader: SourceReader, leader_term: LeaderTerm) -> None:
        """Stop the reader and wait for it. Its last proposals must not interleave with those of the next reader."""
        while not reader.stop(has_successor=self._takes_over or self._thread.is_over(leader_term)):
            logger.warning("still waiting for the source reader to stop: the log is not accepting its entries")
            if self._thread.is_over(leader_term):
                return  # its proposals are rejected from now on

    def _wait(self, leader_term: LeaderTerm, until: Callable[[], bool] = bool) -> bool:
        """Wait for `until`. Return False instead if the term or the reader ends, or a restart is requested."""
        self._thread.wait(leader_term, until=lambda: self._reader_ended or self._restart or until())
        return not (self._thread.is_over(leader_term) or self._reader_ended or self._restart)

    def _wait_while_current(self, leader_term: LeaderTerm, config: Config, metadata: Metadata) -> None:
        """`_wait` for the reader of `config` and `metadata`, and request a restart if a reload needs another one."""
        settings = effective_settings(config, metadata)

        def is_reloaded() -> bool:
            return self._config is not config and self._attempt is None

        while self._wait(leader_term, is_reloaded):
            config = self._config
            if reader_must_reconnect(settings, effective_settings(config, metadata)):
                logger.info("reconnecting to the source with the reloaded configuration")
                with self._changed:
                    self._restart = True

    def _on_reader_end(self) -> None:
        with self._changed:
            self._reader_ended = True
            self._changed.notify_all()

    def _cancel_open(self, leader_term: LeaderTerm) -> None:
        """Cancel a transaction that an earlier leader left unfinished. All earlier entries are committed by now."""
        index = self._log.state.open_index
        if index is not None:
            logger.info("cancelling the unfinished transaction that begins with entry %d", index)
            self._await_commit(leader_term, leader_term.propose([Entry(Kind.CANCEL)]))

    def _init_metadata(self, leader_term: LeaderTerm) -> str:
        """Propose any missing initial metadata, and return the cluster's server_uuid."""
        metadata = self._log.state.metadata
        if not self._warned:
            self._warned = True
            for warning in override_warnings(self._config, metadata):
                logger.warning("%s", warning)
        while self._missing_metadata(metadata):
            with contextlib.suppress(DeadlineError):  # retry for as long as the term lasts
                self.metadata.update(leader_term, self._missing_metadata, time.monotonic() + 0.5)
            self._check(leader_term)
            metadata = self._log.state.metadata
        return metadata.cluster_uuid

    def _missing_metadata(self, metadata: Metadata) -> Changes:
        """Return the initial cluster metadata that the log lacks.

        A cluster created from another cluster's log gets its own server_uuid. Both may be running, as after restoring a
        copy, and the source would disconnect one of two replicas with the same UUID. The new cluster may also lack
        transactions that the old one acknowledged, so the source is not protected until that is verified again.
        """
        missing: Changes = {}
        known = metadata.cluster_uuid
        cluster = self._cluster.cluster_id
        derived = str(uuid.uuid5(uuid.NAMESPACE_OID, cluster)) if is_successor(cluster) else None
        if not known or known != (derived or known):
            missing = Metadata.cluster_uuid.to(derived or str(uuid.uuid4()))
            missing |= Metadata.protected.to(()) | Metadata.promotion.to(None)
        if Metadata.settings.name not in metadata:
            missing |= Metadata.settings.to(seed(self._config))
        return missing

    def _await_commit(self, leader_term: LeaderTerm, index: int) -> None:
        while not leader_term.wait_committed(index, time.monotonic() + 0.5):
            self._check(leader_term)

    def _check(self, leader_term: LeaderTerm) -> None:
        """Raise `ConsensusClosedError` on shutdown, or `NotLeaderError` if the term has ended."""
        if self._thread.is_stopping:
            raise ConsensusClosedError("the node is being stopped")
        leader_term.check()


def _current_warnings(status: SourceStatus, metadata: Metadata) -> tuple[str, ...]:
    """Return the reader's warnings, with the one about binlog_format updated: it dates from the login."""
    variables = stored_variables(metadata)
    return status.warnings if variables is None else status.login_warnings + row_logging_warnings(variables)
