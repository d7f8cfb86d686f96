"""Opens a dump: logs in to one endpoint, checks the source, and requests the events that continue the log."""

import itertools
import logging
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, nullcontext
from functools import partial
from typing import Final, Protocol

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import GTIDS_ON, FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import CONNECT_TIMEOUT, QUERY_TIMEOUT, ServerConnection
from kingbus_node.dbserver.errors import QueryError, Refused, ServerError, Unanswered
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end, read_gtid_position
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.reserved_connection import shuts_out_poller
from kingbus_node.source.anonymous import has_anonymous_after
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register, refusing_bad_replies
from kingbus_node.source.dump import DumpContext, OpenedDump
from kingbus_node.source.errors import OtherServer
from kingbus_node.source.extra_dump import ExtraDumps, with_purged
from kingbus_node.source.galera_drift import refuse_drifted_member
from kingbus_node.source.group_members import CatchUpAllowance, avoid_former_member, refuse_unequal_gtids
from kingbus_node.source.gtid_reuse import refuse_reused_gtid
from kingbus_node.source.metadata import source_identity, source_metadata
from kingbus_node.source.metadata_changes import metadata_changes
from kingbus_node.source.other_replicas import settle_semi_sync
from kingbus_node.source.refusals import ANONYMOUS_WHILE_ON
from kingbus_node.source.reserve_session import ReserveSession
from kingbus_node.source.resume import DumpPlan, make_plan, plan_by_position
from kingbus_node.source.settings import Switch
from kingbus_node.source.variables import list_globals, read_source_variables
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.source_variables import SourceVariables, stored_variables
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_TRIES_FOR_WANTED: Final = 16
_TURNS_FOR_POLLER: Final = 15
_TURN: Final = 0.3  # seconds
_SHORT_TIMEOUT: Final = 3.0
"""Seconds to wait for a new login or for the reserve session, while the other one is still to be tried."""

_GtidPositions = Mapping[tuple[str, int], MariadbState | None]


class Reserve(Protocol):
    """The part of `ingest.reserve_keeper.ReserveKeeper`, in a higher layer, that a reader needs."""

    def peek(self, settings: SourceSettings) -> ReserveSession | None: ...

    def take(self, settings: SourceSettings) -> ReserveSession | None: ...


class Connector:
    """Opens one reader's dumps. For the arguments, see `SourceReader`."""

    def __init__(
        self,
        context: DumpContext,
        settings: SourceSettings,
        replica: ReplicaIdentity,
        switch: Switch | None,
        reserve: Reserve | None,
        *,
        takes_over: bool,
    ) -> None:
        self._reserve = reserve
        self._takes_over = takes_over
        self._has_timed_out = False
        self.by_position = False
        """Whether the last dump was planned without GTIDs."""
        self._wanted: Iterator[str] = iter(())  # the server that each of the next connections must reach
        self._context = context
        self._log = context.log
        self._settings = settings
        self._replica = replica
        self._switch = switch
        self._purged_file: tuple[str, int] | None = None  # the source's identity, and the file's id in the log
        self._skip_variables = False
        self._allowance = CatchUpAllowance()

    def prefer(self, identity: str) -> None:
        """Try several connections to reach this server, before taking any that the address leads to. Thread-safe."""
        self._wanted = itertools.repeat(identity, _TRIES_FOR_WANTED)

    @property
    def has_reserve(self) -> bool:
        return self._peek_reserve() is not None

    def reserve_endpoint(self) -> Address | None:
        """Return the endpoint of the reserve session, if the next dump is to start on that."""
        session = self._peek_reserve() if self._takes_over else None
        return None if session is None else session.connection.endpoint

    def open(self, endpoint: Address) -> OpenedDump:
        """Request a dump. The log must have no open transaction and no uncommitted entry. Raises ServerError.

        A reader that takes over starts on the reserve session. Once a dump has ended, something may have changed, so
        the next one logs in again. It uses the reserve session only if waiting commits seem to block that login.
        """
        takes_over, self._takes_over = self._takes_over, False
        if takes_over and (opened := self._open_on_reserve(endpoint)):
            return opened
        timeout = _SHORT_TIMEOUT if self.has_reserve and not self._has_timed_out else CONNECT_TIMEOUT
        self._has_timed_out = False
        try:
            return self._open_with_login(endpoint, timeout)
        except Unanswered:
            self._has_timed_out = True  # the source may just be slow
            if opened := self._open_on_reserve(endpoint):
                return opened
            raise

    def _peek_reserve(self) -> ReserveSession | None:
        return None if self._reserve is None or self._pending_switch() else self._reserve.peek(self._settings)

    def _pending_switch(self) -> Switch | None:
        return None if self._switch is None or self._switch.is_committed(self._log.state.metadata) else self._switch

    def _open_on_reserve(self, endpoint: Address) -> OpenedDump | None:
        """Return None unless this succeeds: a new login then tells what is wrong.

        The source's variables and its other semi-sync replicas are left to the poll, which follows at once.
        """
        session = self._peek_reserve()
        if self._reserve is None or session is None or session.connection.endpoint != endpoint:
            return None
        if (session := self._reserve.take(self._settings)) is None:
            return None
        connection = session.connection
        context = self._context
        try:
            with closing(session):
                connection.track(context.interrupter)
                for each in session.connections:
                    each.set_timeout(_SHORT_TIMEOUT)
                info = session.activate(self._log)
                info, plan = self._check_history(connection, info, session.replica, session.gtid_positions)
                changes = metadata_changes(self._log.state, info, plan, None)
                changes |= self._log.state.metadata.difference(Metadata.other_acknowledgers.to(0))
                link = connection.start_dump(plan.command, context.wakeup, plan.connect_state)
        except ServerError as error:
            logger.info("source %s: cannot use the reserve session: %s", endpoint, error)
            return None
        logger.info("source %s: continuing on the reserve session", endpoint)
        return OpenedDump(link, info, plan, changes)

    def _open_with_login(self, endpoint: Address, timeout: float) -> OpenedDump:
        context = self._context
        settings = self._settings
        log = self._log
        with closing(self._log_in(endpoint, timeout)) as connection:
            if (wanted := next(self._wanted, None)) and wanted != read_identity(connection).key:
                raise OtherServer(f"{endpoint} did not lead to the expected server, {wanted}")
            self._wanted = iter(())
            replica = self._replica.for_dump(connection.dialect)
            info = check_and_register(connection, settings, replica, context.heartbeat, log.state.flavor)
            info, plan = self._check_history(connection, info, replica, {})
            connection.set_timeout(timeout)
            variables = self._new_variables(connection, info)
            state = log.state
            # A cluster that has binlogs goes on, because commits may wait for it. Its status is degraded.
            if state.flavor is None and variables and variables.encrypts_binlog and not context.has_encrypted_volume():
                raise Refused(
                    f"{endpoint} encrypts its binlog, and the nodes would store it unencrypted. Put their data "
                    "directories on encrypted volumes, and set storage.encrypted_volume: true"
                )
            with refusing_bad_replies(connection):
                info, changes = settle_semi_sync(connection, info, settings, state.metadata)
            changes |= metadata_changes(state, info, plan, self._pending_switch())
            if variables is not None and (
                Metadata.source.name in changes or variables != stored_variables(state.metadata)
            ):
                changes |= variables.to_metadata(info.identity)
            link = connection.start_dump(plan.command, context.wakeup, plan.connect_state)
            return OpenedDump(link, info, plan, changes)

    def _is_same(self, info: SourceInfo) -> bool:
        return source_identity(self._log.state) == info.identity and self._pending_switch() is None

    def _check_history(
        self, connection: ServerConnection, info: SourceInfo, replica: ReplicaIdentity, known: _GtidPositions
    ) -> tuple[SourceInfo, DumpPlan]:
        """Plan the dump, or refuse a source that does not continue the log."""
        settings = self._settings
        log = self._log
        switch = self._pending_switch()
        same = self._is_same(info)
        connection.set_timeout(QUERY_TIMEOUT)
        refuse_unequal_gtids(connection.endpoint, info, log.state.metadata.source)
        if switch is None:
            avoid_former_member(info, log.state.metadata.source, has_other_endpoints=len(settings.endpoints) > 1)
        extra = ExtraDumps(connection.endpoint, settings, self._context.interrupter)
        if not same:
            info = with_purged(connection, info, extra)
        self._context.status.record_source(info)
        with self._allowance.granted_to(info) if switch is None else nullcontext():
            plan = self._plan(connection, info, replica.server_id, known)
        if same and plan.position is None:  # the source has purged a file; a refusal must name the missing GTIDs
            info = with_purged(connection, info, extra)
        is_trusted = switch is not None and (switch.forced or switch.has_newest)
        if plan.last_file is not None and plan.position is None and not is_trusted:
            # A dump by GTID alone would not notice if the same GTID is another transaction there.
            if info.group is not None and info.group.galera is not None:
                refuse_drifted_member(log, info, extra)
            else:
                refuse_reused_gtid(log, plan.last_file.format, info, extra)
        return info, plan

    def _log_in(self, endpoint: Address, timeout: float) -> ServerConnection:
        """Connect. On a full source, give the poller a few seconds to get in first: see `reserved_connection`."""
        settings = self._settings
        interrupter = self._context.interrupter
        is_promotion = (switch := self._pending_switch()) is not None and switch.is_promotion

        def connect() -> ServerConnection:
            connection = ServerConnection.open(
                endpoint, settings, interrupter.wakeup, interrupter.track, timeout, takes_batches=is_promotion
            )
            connection.set_timeout(timeout)
            return connection

        for _ in range(0 if settings.failover.mode == "off" else _TURNS_FOR_POLLER):
            with ExitStack() as stack:
                connection = stack.enter_context(closing(connect()))
                if not shuts_out_poller(connection):
                    stack.pop_all()
                    return connection
            if interrupter.stopped.wait(_TURN):
                break
        return connect()

    def _plan(self, connection: ServerConnection, info: SourceInfo, server_id: int, known: _GtidPositions) -> DumpPlan:
        """Plan the dump by GTID if that cannot miss a transaction, and else by position."""

        def position(file: str, offset: int) -> MariadbState | None:
            return known[file, offset] if (file, offset) in known else read_gtid_position(connection, file, offset)

        log = self._log
        state = self._log.state
        start = self._settings.start
        switch = self._pending_switch()
        file_is_gone = self._purged_file == (info.identity, state.file_id)
        reset_log = switch is not None and switch.reset_log
        self.by_position = info.gtid_mode != GTIDS_ON or (state.metadata.by_position and not reset_log)
        if not self.by_position:
            plan = make_plan(
                log, info, server_id, start, file_is_gone=file_is_gone, gtid_position=position, switch=switch
            )
            if (
                info.dialect.has_gtid_mode
                and plan.last_file is not None
                and plan.position is None
                and source_identity(state) == info.identity
                and not (switch is not None and switch.forced)
                and has_anonymous_after(connection, plan.last_file.file.source_end)
            ):
                raise Refused(ANONYMOUS_WHILE_ON)
            return plan
        end = partial(_binlog_end, connection)
        return plan_by_position(
            log, info, server_id, start, file_is_gone=file_is_gone, binlog_end=end, reset_log=reset_log
        )

    def record_purged_file(self) -> None:
        """Record that the source has purged the log's last file, so that the next dump does not ask for it."""
        info = self._context.status.info
        self._purged_file = None if info is None else (info.identity, self._log.state.file_id)

    def _new_variables(self, connection: ServerConnection, info: SourceInfo) -> SourceVariables | None:
        """Read the variables of a new or changed source, so that the log has them before that source's first event."""
        state = self._log.state
        if self._is_same(info) and state.metadata.source == source_metadata(info, state):
            return None
        # Replication must not depend on them: if reading them breaks this connection, the next one does without.
        self._skip_variables = not self._skip_variables
        if not self._skip_variables:
            return None
        variables = None
        try:
            variables = read_source_variables(connection, list_globals(connection))
        except (QueryError, Refused) as error:
            logger.warning("source %s: cannot read its variables: %s", connection.endpoint, error)
        self._skip_variables = False
        return variables


def _binlog_end(connection: ServerConnection) -> FilePosition:
    try:
        return read_binlog_end(connection)
    except (QueryError, Refused) as error:
        raise Refused(f"source.start: current needs REPLICATION CLIENT on a source without GTIDs: {error}") from error
