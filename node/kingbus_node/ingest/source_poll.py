"""Polls the source for what its binlog stream does not show.

That is whatever a new dump would check, an address that has moved (`address_watch`), other semi-sync replicas
(`source.other_replicas`), changed variables, imports, a binlog reset, and how long it keeps its binlogs.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.api.source import WaitsFor
from kingbus_node.binlog.position import GTIDS_ON, FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import Interrupter, ServerConnection
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, QueryError, Refused
from kingbus_node.dbserver.facts.binlog_retention import BinlogRetention, read_binlog_retention
from kingbus_node.dbserver.facts.binlog_status import BinlogStatus, read_binlog_status
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.semi_sync import SemiSync, read_semi_sync
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.semi_sync_dumps import enough_other_replicas
from kingbus_node.ingest.address_watch import AddressDecision, AddressWatch, Sighting
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register
from kingbus_node.source.commit_progress import CommitProgress
from kingbus_node.source.other_replicas import log_not_acknowledging, may_stop_acknowledging
from kingbus_node.source.reader import HEARTBEAT, SourceReader
from kingbus_node.source.refusals import login_advice
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.source.variables import Listing, is_withheld, list_globals, read_source_variables, utc_offset
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.store.source_variables import SourceVariables, stored_variables
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text

logger = logging.getLogger(__name__)

INTERVAL: Final = 10.0
_AFTER_DENIED_LOGIN: Final = 300.0  # failed logins can lock an account
_LOOK_AGAIN_AFTER: Final = 1.0
_QUIET_AFTER: Final = 15.0
"""Seconds without a transaction after which a failing poll puts the dump in doubt."""
_TIMEOUT: Final = 5.0
_VOLATILE_AFTER: Final = 3

Change = Callable[[Metadata], Changes]


class ChangeDetector:
    """A filter that keeps variables that change all the time, such as a plugin's counter, from filling the log."""

    def __init__(self) -> None:
        self._last: Mapping[str, str | None] = {}
        self._streaks: dict[str, int] = {}  # in how many polls in a row each variable has changed

    def has_changed(self, listing: Listing) -> bool:
        """Record a poll. Return whether a stable variable has changed, or a volatile one has come to rest."""
        now = {name: None if is_withheld(name, text) else text for name, text in listing.items()}
        changed = {name for name, _ in now.items() ^ self._last.items()}
        settled = any(count > _VOLATILE_AFTER and name not in changed for name, count in self._streaks.items())
        self._last, self._streaks = now, {name: self._streaks.get(name, 0) + 1 for name in changed}
        return settled or any(count <= _VOLATILE_AFTER for count in self._streaks.values())


@dataclass(frozen=True, slots=True)
class _Findings:
    """The last poll's findings about the dump with the number `connection`."""

    connection: int = 0
    failure: Text | None = None  # why the server behind the address could not be checked
    overdue_since: float | None = None  # see `AddressWatch`
    acknowledgers_missing: int = 0
    has_semi_sync: bool = False
    has_left_group: bool = False


class SourcePoll:
    """A thread that polls the source while a reader is connected to it. Call `start` and `stop` once.

    The poll refuses nothing itself. It makes the reader connect again, which repeats the checks and reports the reason.
    """

    def __init__(
        self,
        settings: SourceSettings,
        replica: ReplicaIdentity,
        log: Log,
        propose: Callable[[Change, float], object],
        commits: Callable[[Address], CommitProgress | None],
    ) -> None:
        """`propose` is `MetadataWriter.update` for the current term."""
        self._settings = settings
        self._replica = replica
        self._log = log
        self._propose = propose
        self._commits = commits
        self._due = threading.Event()
        self._interrupter = Interrupter()
        self._detector = ChangeDetector()
        self._watch = AddressWatch()
        self._latest: SourceVariables | None = None
        self._findings = _Findings()
        self._retention: tuple[str | None, BinlogRetention | None] = (None, None)  # after its server's identity
        self._unchecked = 0  # polls in a row that have not got as far as checking the server

    def start(self, reader: SourceReader, find_imports: Callable[[ServerConnection], None], delay: float = 0.0) -> None:
        """Start the thread. It does not poll during the first `delay` seconds."""
        threading.Thread(target=self._run, args=(reader, find_imports, delay), name="source-poll", daemon=True).start()

    def poll_now(self) -> None:
        """Poll at once: the reader has begun a file, as after a restart, or the source's replicas have changed."""
        self._due.set()

    def stop(self) -> None:
        """Stop polling. Does not wait for a source that hangs."""
        self._interrupter.stop()
        self._due.set()

    def with_findings(self, status: SourceStatus) -> SourceStatus:
        """Return the reader's `status` with what the polls know about its dump. An idle dump alone proves nothing."""
        found = self._findings
        (identity, retention) = self._retention
        if identity == status.identity:  # it matters most while the cluster is not connected
            status = replace(status, retention=retention)
        if status.state is not SourceState.CONNECTED or found.connection != status.connections:
            return status
        status = replace(
            status, acknowledgers_missing=found.acknowledgers_missing, source_has_semi_sync=found.has_semi_sync
        )
        if found.overdue_since is not None:
            doubt = "its address leads to another server, whose newest transactions do not arrive"
            return replace(status, doubt=doubt, lag_seconds=time.monotonic() - found.overdue_since)
        if found.has_left_group:
            doubt = (
                "the server answers, but is not online in its group. Rejoin it, or lead its address to another member"
            )
            return replace(status, doubt=doubt, lag_seconds=status.lag_seconds or None)
        if found.failure is not None and status.quiet_seconds >= _QUIET_AFTER:
            failing = Message("no transactions arrive, and a new connection to its address fails: ", found.failure)
            return replace(status, doubt=failing, lag_seconds=status.lag_seconds or None)
        return status

    def _run(self, reader: SourceReader, find_imports: Callable[[ServerConnection], None], delay: float) -> None:
        self._interrupter.stopped.wait(delay)
        pause = INTERVAL
        failing = False
        while self._sleep(pause):
            pause = INTERVAL
            dump = reader.tracker.connection
            current = reader.status()
            if dump is None or current.state is not SourceState.CONNECTED or current.connections != dump.number:
                continue
            try:
                pause = self._poll(reader, dump.info, current, find_imports)
                failing = False
            except ConsensusError as error:
                logger.debug("cannot store the source's variables now: %s", error)
            except Exception as error:  # noqa: BLE001 - whatever the source answers, the node must go on
                if not failing and not self._interrupter.stopped.is_set():
                    logger.warning("cannot poll the source; clients get its last known variables: %s", error)
                if self._unchecked >= (1 if isinstance(error, Refused) else 2):  # a single timeout means little
                    advice = login_advice(error, current.endpoint, has_logged_in=True)
                    self._findings = _Findings(current.connections, failure=Message(error, advice))
                failing = True
                is_denied = isinstance(error, Refused) and error.code in UNKNOWN_LOGIN
                if is_denied and self._settings.failover.mode == "off":  # failover keeps trying the account anyway
                    pause = _AFTER_DENIED_LOGIN

    def _poll(
        self,
        reader: SourceReader,
        at_login: SourceInfo,
        current: SourceStatus,
        find_imports: Callable[[ServerConnection], None],
    ) -> float:
        """Poll once, and return the seconds until the next time. `at_login` and `current` describe the same dump."""
        state = self._log.state
        identity = at_login.identity
        self._unchecked += 1
        with self._connect(current) as connection:
            is_same = read_identity(connection).key == identity
            try:
                info = check_and_register(
                    connection, self._settings, self._replica, HEARTBEAT, state.flavor, register=False
                )
            except Refused as error:
                if not is_same:
                    raise
                logger.warning("source %s: connecting again, because %s", current.endpoint, error)
                reader.reconnect()
                return INTERVAL
            self._unchecked, self._findings = 0, replace(self._findings, failure=None)
            step = self._watch.observe(_sighting(connection, info, current, state))
            if not is_same:
                self._findings = _Findings(current.connections, overdue_since=self._watch.overdue_since)
                if step is AddressDecision.FOLLOW:
                    logger.warning("%s now leads to %s instead of %s", current.endpoint, info.identity, identity)
                    reader.reconnect(to=info.identity)
                return _LOOK_AGAIN_AFTER if step is AddressDecision.LOOK_AGAIN else INTERVAL
            if info.has_left_group and len(self._settings.endpoints) > 1:
                logger.warning("source %s: connecting again, because it has left its group", current.endpoint)
                reader.reconnect()
                return INTERVAL
            commits = self._commits(current.endpoint)
            if commits is not None and commits.stall in (WaitsFor.DISK, WaitsFor.SERVER):
                return INTERVAL  # each question about its binlog would leave a session hanging
            semi_sync = _semi_sync(connection, info)
            missing = 0 if at_login.semi_sync else max(0, semi_sync.needed - semi_sync.clients)
            self._findings = _Findings(
                current.connections,
                acknowledgers_missing=missing,
                has_semi_sync=semi_sync.needed > 0,
                has_left_group=info.has_left_group,
            )
            if semi_sync.needed and may_stop_acknowledging(self._settings):
                self._look_for_other_replicas(reader, connection, at_login)
            self._retention = identity, _retention(connection, info)
            listing = list_globals(connection)
            self._store_gtid_mode(reader, at_login, info.gtid_mode)
            variables = self._read_variables(connection, listing)
            # While commits wait, MariaDB may block the question, and keep the session even after it is closed.
            may_block = info.dialect.blocks_binlog_queries and semi_sync.waiting > 0 and not at_login.semi_sync
            binlog = None if may_block else _binlog_status(connection)
            variables = replace(variables, binlog_filters=_binlog_filters(binlog, state.metadata))
            # The dump of a source that was reset only waits, with heartbeats.
            if binlog is not None and not binlog.end.reaches(FilePosition(current.file or "", current.position or 0)):
                logger.warning("the source's binlog ends before %s %s", current.file, current.position)
                reader.reconnect()
            else:
                find_imports(connection)
        self._store_variables(identity, variables)
        return INTERVAL

    def _look_for_other_replicas(
        self, reader: SourceReader, connection: ServerConnection, at_login: SourceInfo
    ) -> None:
        """Record that the source has enough other semi-sync replicas, if it has, and stop acknowledging.
        A dump that began before MariaDB's semi-sync was turned on does not acknowledge, but the next one would.
        """
        metadata = self._log.state.metadata
        all_marked = at_login.is_marked or not at_login.semi_sync
        others = metadata.other_acknowledgers
        if not others and (others := enough_other_replicas(connection, metadata.cluster_uuid, all_marked=all_marked)):
            self._store(at_login.identity, lambda known: known.difference(Metadata.other_acknowledgers.to(others)))
            if not at_login.semi_sync:
                log_not_acknowledging(connection.endpoint, others)
        if others and at_login.semi_sync:
            reader.reconnect()

    def _sleep(self, seconds: float) -> bool:
        """Wait until the next poll is due. Return False once stopped."""
        if not self._interrupter.stopped.is_set():
            self._due.wait(seconds)
            self._due.clear()
        return not self._interrupter.stopped.is_set()

    @contextmanager
    def _connect(self, status: SourceStatus) -> Iterator[ServerConnection]:
        """Open a brief connection, so as not to block the slot that the source keeps for administrators."""
        try:
            opened = ServerConnection.open(
                status.endpoint, self._settings, self._interrupter.wakeup, self._interrupter.track, _TIMEOUT
            )
            with closing(opened) as connection:
                connection.set_timeout(_TIMEOUT)
                yield connection
        finally:
            self._interrupter.close()

    def _read_variables(self, connection: ServerConnection, listing: Listing) -> SourceVariables:
        if self._detector.has_changed(listing) or self._latest is None:
            self._latest = None  # so that a failed read is repeated
            self._latest = read_source_variables(connection, listing)
            return self._latest
        # Daylight saving time changes the offset without changing any variable of MariaDB.
        return replace(self._latest, utc_offset=utc_offset(connection))

    def _store_gtid_mode(self, reader: SourceReader, at_login: SourceInfo, mode: str) -> None:
        is_checked = self._log.state.metadata.by_position or at_login.gtid_mode != GTIDS_ON
        if mode != GTIDS_ON and not is_checked:
            reader.reconnect()  # which checks that all nodes can do without GTIDs, and records the mode
        else:
            self._store(at_login.identity, lambda metadata: metadata.difference(Metadata.gtid_mode.to(mode)))

    def _store_variables(self, identity: str, variables: SourceVariables) -> None:
        self._store(
            identity, lambda known: {} if stored_variables(known) == variables else variables.to_metadata(identity)
        )

    def _store(self, identity: str, make_change: Change) -> None:
        """Propose a change, if there is one and the log's source is still the server `identity`."""

        def change(metadata: Metadata) -> Changes:
            is_current = metadata.source.key == identity and not self._interrupter.stopped.is_set()
            return make_change(metadata) if is_current else {}

        if change(self._log.state.metadata):
            self._propose(change, time.monotonic() + _TIMEOUT)


def _semi_sync(connection: ServerConnection, info: SourceInfo) -> SemiSync:
    """Observe the source's semi-sync. A Kingbus cluster, or a server that cannot show it, never waits."""
    if info.clusters:
        return SemiSync()
    try:
        return read_semi_sync(connection)
    except QueryError as error:
        logger.debug("source %s: cannot read its semi-sync state: %s", connection.endpoint, error)
        return SemiSync()


def _retention(connection: ServerConnection, info: SourceInfo) -> BinlogRetention | None:
    """Return None for a Kingbus cluster, whose variables do not show its retention, or if the server cannot tell."""
    if info.clusters:
        return None
    try:
        return read_binlog_retention(connection)
    except (QueryError, Refused, LookupError, ValueError) as error:
        logger.debug("source %s: cannot read how long it keeps its binlogs: %s", connection.endpoint, error)
        return None


def _sighting(connection: ServerConnection, info: SourceInfo, current: SourceStatus, state: LogState) -> Sighting:
    """Describe the server `info`. `current` and `state` were read before it was asked."""
    is_writable = not info.clusters and read_variable(connection, "read_only") in ("0", "OFF")
    log_gtids = state.executed
    return Sighting(
        time=time.monotonic(),
        identity=info.identity,
        is_primary=is_writable and not (info.replicates or info.has_left_group),
        executed=info.gtids.executed,
        has_log=not compare(info.gtids, log_gtids).missing(),
        dump_identity=str(current.identity),
        dump_is_idle=current.lag_seconds == 0,
        log_gtids=None if log_gtids is None else log_gtids.union(state.unlogged),
    )


def _binlog_status(connection: ServerConnection) -> BinlogStatus | None:
    try:
        return read_binlog_status(connection)
    except QueryError, Refused:  # the account may lack REPLICATION CLIENT
        return None


def _binlog_filters(status: BinlogStatus | None, metadata: Metadata) -> str:
    """Return the source's binlog filters as the log stores them; those that it has, if they could not be read."""
    if status is None:
        stored = stored_variables(metadata)
        return "" if stored is None else stored.binlog_filters
    return " and ".join(f"{name}={value}" for name, value in status.filters.items())
