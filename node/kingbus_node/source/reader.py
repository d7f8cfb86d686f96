"""The thread that replicates from the source: it chooses the endpoint, and retries.

Each round waits until all proposed entries are committed, so that the end of the log is known. Then it opens a dump
(`connector`) and reads it (`dump`). After a failure it tries the next endpoint, with backoff. Source and network errors
never end the thread; `stop`, lost leadership and a failed log do.
"""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from functools import partial
from typing import Final

from kingbus_node.api.source import MissingTransactions
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.errors import Cause, Disconnected, Refused, ServerError, Stopped, StreamError, Unanswered
from kingbus_node.raft.errors import ConsensusError, NoSpaceError, NotLeaderError
from kingbus_node.source.batch import TARGET
from kingbus_node.source.checks import ReplicaIdentity, switch_endpoints
from kingbus_node.source.connector import Connector, Reserve
from kingbus_node.source.dump import DumpContext, IngestDump, OpenedDump
from kingbus_node.source.errors import Diverged, OtherServer, PositionGone, UnexpectedFile
from kingbus_node.source.extra_dump import ExtraDumps
from kingbus_node.source.hand_over import MAX_HAND_OVER, hand_over
from kingbus_node.source.live import Lender
from kingbus_node.source.missing import MissingFinder
from kingbus_node.source.proposal_queue import Proposer
from kingbus_node.source.refusals import login_advice
from kingbus_node.source.settings import Switch
from kingbus_node.source.status import SourceState, SourceStatus, StatusTracker
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.log import Log
from kingbus_node.util.addresses import Address
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.threads import in_thread

logger = logging.getLogger(__name__)

HEARTBEAT: Final = 2.0
"""Seconds of silence after which the source is asked to send a heartbeat, or sooner: see `heartbeat_period`."""
_TRIES: Final = 8
_FREE_SPACE_INTERVAL: Final = 1.0  # seconds between checks for free space
_MAX_RETRY_DELAY: Final = 3600.0
"""The maximum retry delay in seconds. Each retry of a large transaction that is corrupt near its end writes its first
part to disk again, so after `_TRIES` such attempts in a row the delay doubles each time.
"""


class SourceReader:
    """A thread that replicates from the source in `settings` by proposing log entries to `consensus`."""

    def __init__(
        self,
        settings: SourceSettings,
        log: Log,
        consensus: Proposer,
        replica: ReplicaIdentity,
        *,
        heartbeat: float = HEARTBEAT,
        entry_bytes: int = TARGET,
        on_end: Callable[[], None] = lambda: None,
        switch: Switch | None = None,
        lend: Lender | None = None,
        on_ack: Callable[[float], None] = lambda _seconds: None,
        on_file: Callable[[], None] = lambda: None,
        reserve: Reserve | None = None,
        takes_over: bool = False,
        has_encrypted_volume: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the reader. Nothing runs before `start`, which may be called once.

        log: the log that `consensus` writes.
        entry_bytes: the target size of entries.
        switch: the source switch that `settings` come from, if the log has other settings.
        lend: hands the connection to the Raft loop once caught up (`live`). Without it, this thread does all reading.
        on_ack: called after each acknowledgement with the seconds since the source's commit.
        on_file: called in the thread whenever a dump starts, or reaches another file.
        reserve: keeps a session on which a dump can start without a login.
        takes_over: another reader, on any node, has just stopped. The first dump then starts on that session.
        has_encrypted_volume: returns ``storage.encrypted_volume``, without which no log begins with encrypted binlogs.
        on_end: called in the thread when it ends, after `stop` or when nothing more can be proposed.

        The owner must pass only commits of this reader's own leader term to `committed`. Another leader may have
        written a different entry at the same index, which must not be acknowledged.
        """
        self._settings = settings
        self._on_end = on_end
        self._first = 0 if switch is None else settings.endpoints.index(switch.endpoint)
        self.tracker = StatusTracker(settings.endpoints, heartbeat, on_file, settings.failover.silence_timeout)
        self._context = DumpContext(
            log, consensus, self.tracker, heartbeat, entry_bytes, lend, on_ack, has_encrypted_volume
        )
        self._stopped = self._context.interrupter.stopped
        self._connector = Connector(self._context, settings, replica, switch, reserve, takes_over=takes_over)
        self._missing = MissingFinder(log)
        self._thread = threading.Thread(target=self._run, name="source-reader", daemon=True)
        # The files of the `UnexpectedFile`s since the last failure. With only the last one, two such files would each
        # end the dump that accepts the other, without a pause.
        self._rechecked: set[str] = set()
        self._is_reconnecting = False  # `reconnect` has ended the connection, so its endpoint has not failed
        self._has_successor = False
        self._can_hand_over = False  # a dump is running whose source needs `hand_over`
        self._hand_over: Future[None] | None = None
        self._corrupt = False  # the last connection ended on corrupt data
        self._wasted_attempts = 0  # consecutive failed attempts that left part of a large transaction in the log

    # From other threads

    def start(self) -> None:
        self.tracker.set_state(SourceState.CONNECTING)
        self._thread.start()

    def stop(self, timeout: float = 30.0, *, has_successor: bool = False) -> bool:
        """Propose the complete transactions received, and end the thread. Return False if it outlasts `timeout`.
        `has_successor`: another reader is about to start, and the connection stays open until it has (`hand_over`).
        """
        self._has_successor = has_successor
        self._stopped.set()
        if not (has_successor and self._can_hand_over):
            self._context.interrupter.stop()
        self._context.wakeup.set()
        self._context.returned.set()
        if self._thread.is_alive():
            self._thread.join(timeout)
        return not self._thread.is_alive()

    def await_hand_over(self) -> None:
        """After `stop`, wait until the connection is closed."""
        if self._hand_over is not None:
            wait([self._hand_over], MAX_HAND_OVER)

    def reconnect(self, to: str | None = None) -> None:
        """End the current connection. The next one checks again that the source continues the log.
        `to`: the identity of the server to prefer, if the address leads to several.
        """
        if to is not None:
            self._connector.prefer(to)
        self._is_reconnecting = True
        self._context.interrupter.interrupt()

    def committed(self, index: int) -> None:
        """Report that entries up to `index` are committed and may be acknowledged. Fast and thread-safe."""
        self._context.commit_index = index
        self._context.wakeup.set()

    def status(self) -> SourceStatus:
        return self.tracker.snapshot()

    # The thread

    def _run(self) -> None:
        error: str | None = None
        try:
            self._try_endpoints()
        except NotLeaderError:
            logger.info("replication from the source stopped: this node is no longer the leader")
        except ConsensusError as failure:
            logger.info("replication from the source stopped: %s", failure)
            error = str(failure)
        finally:
            self.tracker.set_state(SourceState.STOPPED, error)
            self._on_end()

    def _try_endpoints(self) -> None:
        """Try the endpoints in turn until the reader is stopped. After a useful connection, start with the first."""
        endpoints = self._settings.endpoints
        retry = self._settings.retry
        status = self.tracker
        backoff = Backoff(retry.initial, retry.max)
        index = self._first
        if (ready := self._connector.reserve_endpoint()) is not None:
            index = endpoints.index(ready)
        while not self._stopped.is_set():
            status.endpoint = endpoints[index]
            started = time.monotonic()
            connections = status.connections
            transactions = status.counters.transactions
            if self._attempt(endpoints[index]):
                continue
            self._rechecked.clear()
            index = (index + 1) % len(endpoints)
            progressed = status.counters.transactions > transactions
            if status.connections > connections and (progressed or time.monotonic() - started > retry.max):
                index = 0
                backoff.reset()
            if progressed:
                self._wasted_attempts = 0
            if index == 0:
                self._stopped.wait(min(backoff.next() * 2 ** max(0, self._wasted_attempts - _TRIES), _MAX_RETRY_DELAY))

    def _attempt(self, endpoint: Address) -> bool:
        """Run one connection until it ends. Return True to retry the endpoint. `ConsensusError` ends the thread."""
        self._is_reconnecting = False
        try:
            self._context.consensus.check_free_space()
            self._commit_pending()
            self._read(self._connector.open(endpoint))
        except PositionGone as error:
            logger.info("%s; resuming by GTID if the transactions have them", error)
            self._connector.record_purged_file()
            return True
        except OtherServer as error:
            logger.debug("%s", error)
            return True
        except UnexpectedFile as error:
            logger.info("%s; reconnecting to compare it with the log", error)
            self._rechecked.add(error.file)
            return True
        except NoSpaceError as error:
            self._fail(SourceState.CONNECTING, error.problem, cause=Cause.NO_SPACE)
            self._stopped.wait(_FREE_SPACE_INTERVAL)
            return True
        except Refused as error:
            advice = _advice(error, switch_endpoints(endpoint, self._settings), by_position=self._connector.by_position)
            has_logged_in, has_failover = (
                self._context.log.state.file is not None,
                self._settings.failover.mode != "off",
            )
            login = login_advice(error, endpoint, has_logged_in=has_logged_in, has_failover=has_failover)
            dumps = ExtraDumps(endpoint, self._settings, self._context.interrupter)
            lacked = self._missing.find(error, self.tracker.info, dumps)
            cause = error.known_cause or (Cause.OTHER_HISTORY if isinstance(error, Diverged) else None)
            self._fail(SourceState.REFUSED, Message(error, advice, login), error.missing, cause, lacked)
        except (ServerError, CorruptLogError) as error:  # another node may have an intact copy of the log
            self._corrupt = isinstance(error, StreamError)
            if self._is_reconnecting and isinstance(error, Disconnected):
                self.tracker.set_state(SourceState.CONNECTING)
                self._stopped.wait(self._settings.retry.initial)
                return True
            self._fail(SourceState.CONNECTING, error, cause=self._cause_of(error))
        except ConsensusError:
            raise
        except Exception as error:
            logger.exception("unexpected error while replicating from the source")
            self._fail(SourceState.REFUSED, error)
        finally:
            self._context.interrupter.close()
        return False

    def _read(self, opened: OpenedDump) -> None:
        """Read a dump until an exception ends it. Then close its connection, or hand over to the next reader."""
        info = opened.info
        self._can_hand_over = info.semi_sync and not (info.dialect.is_mariadb or info.clusters)
        try:
            IngestDump(self._context, opened, self._rechecked).run()
        except (NotLeaderError, Stopped) as end:
            has_successor = self._has_successor or isinstance(end, NotLeaderError)
            if self._can_hand_over and has_successor and self.status().semi_sync:
                self._context.interrupter.close()
                self._hand_over = in_thread("hand-over", partial(hand_over, opened.link))
            raise
        finally:
            self._can_hand_over = False
            if self._hand_over is None:
                opened.link.close()

    def _cause_of(self, error: Exception) -> Cause | None:
        has_semi_sync = self._settings.failover.mode != "off" or self._context.log.state.metadata.semi_sync
        # A reserve session that is left has got no answer either, so the whole server hangs.
        may_be_blocked = isinstance(error, Unanswered) and not self._connector.has_reserve
        return Cause.SESSIONS_BLOCKED if has_semi_sync and may_be_blocked else None

    def _fail(
        self,
        state: SourceState,
        reason: Exception | Text | Problem,
        missing: str | None = None,
        cause: Cause | None = None,
        lacked: MissingTransactions | None = None,
    ) -> None:
        if not self._stopped.is_set():  # otherwise `stop` is the cause
            error = reason if isinstance(reason, Problem) else Message(reason) or type(reason).__name__
            self.tracker.record_failure(state, error, missing, cause, lacked)

    def _commit_pending(self) -> None:
        """Wait for all proposals to commit and cancel any open transaction, so that the end of the log is known."""
        self._wait_committed(self._context.consensus.last_index)
        if self._context.log.state.open_index is not None:
            self._wait_committed(self._context.consensus.propose([Entry(Kind.CANCEL)]))
            if self._corrupt:
                self._wasted_attempts = min(self._wasted_attempts + 1, _TRIES + 16)

    def _wait_committed(self, index: int) -> None:
        while not self._context.consensus.wait_committed(index, time.monotonic() + 0.5):
            if self._stopped.is_set():
                raise Stopped("stopped while waiting for the log")


def _advice(error: Refused, endpoints: Sequence[Address], *, by_position: bool) -> Text:
    """Return the advice to append to the refusal of a source that has diverged, if any."""
    if isinstance(error, Diverged) and by_position:
        return Message(
            ". Without GTIDs, the log can continue only this server's own history. To begin a new one, run ",
            suggest("source switch", *endpoints, "--reset-log"),
            ", and rebuild the replicas",
        )
    if isinstance(error, Diverged) and not error.missing:
        # Files and positions differ. Only an administrator can tell whether the GTIDs denote the same transactions.
        return Message(
            " (If this is the correct server and it has lost no data, run ",
            suggest("source switch", *endpoints),
            " to resume by GTID.)",
        )
    return ""
