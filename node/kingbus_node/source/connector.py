"""Opens a dump: logs in to one endpoint, checks the source, and requests the events that continue the log."""

from __future__ import annotations

import itertools
import logging
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, nullcontext
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus_node.binlog.position import GTIDS_ON, FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end, read_gtid_position
from kingbus_node.dbserver.facts.identity import STRIDE, read_identity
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
from kingbus_node.source.resume import DumpPlan, make_plan, plan_by_position
from kingbus_node.source.settings import Switch
from kingbus_node.source.variables import list_globals, read_source_variables
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.source_variables import SourceVariables, stored_variables
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_STRIDES: Final = 4_000
_IDS: Final = 1 << 32
"""The number of possible server_ids. With id 0, a dump stops at the binlog's end."""
_TRIES_FOR_WANTED: Final = 16
_TURNS_FOR_POLLER: Final = 15
_TURN: Final = 0.3  # seconds


class Connector:
    """Opens one reader's dumps. `switch`: the source switch that `settings` come from, if the log has others."""

    def __init__(
        self,
        context: DumpContext,
        settings: SourceSettings,
        replica: ReplicaIdentity,
        switch: Switch | None,
        check_members: Callable[[], None],
        all_marked: Callable[[Metadata], bool],
    ) -> None:
        self.by_position = False
        """Whether the last dump was planned without GTIDs."""
        self._check_members = check_members
        self._all_marked = all_marked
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

    def open(self, endpoint: Address) -> OpenedDump:
        """Request a dump. The log must have no open transaction and no uncommitted entry. Raises ServerError."""
        context, settings, log, interrupter = self._context, self._settings, self._log, self._context.interrupter
        with closing(self._log_in(endpoint)) as connection:
            if (wanted := next(self._wanted, None)) and wanted != read_identity(connection).key:
                raise OtherServer(f"{endpoint} did not lead to {wanted}")
            self._wanted = iter(())
            replica = self._replica_identity(connection.dialect)
            info = check_and_register(connection, settings, replica, context.heartbeat, log.state.flavor)
            switch = None if self._switch is None or self._switch.is_committed(log.state.metadata) else self._switch
            same = source_identity(log.state) == info.identity and switch is None
            refuse_unequal_gtids(endpoint, info, log.state.metadata.source)
            if switch is None:
                avoid_former_member(info, log.state.metadata.source, has_other_endpoints=len(settings.endpoints) > 1)
            extra = ExtraDumps(endpoint, settings, interrupter)
            if not same:
                info = with_purged(connection, info, extra)
            context.status.record_source(info)
            with self._allowance.granted_to(info) if switch is None else nullcontext():
                plan = self._plan(connection, info, replica.server_id, switch)
            if same and plan.position is None:  # the source has purged a file; a refusal must name the missing GTIDs
                info = with_purged(connection, info, extra)
            if plan.last_file is not None and plan.position is None and not (switch is not None and switch.forced):
                # A dump by GTID alone would not notice if the same GTID is another transaction there.
                if info.group is not None and info.group.galera is not None:
                    refuse_drifted_member(log, info, extra)
                else:
                    refuse_reused_gtid(log, plan.last_file.format, info, extra)
            variables = self._new_variables(connection, info, same=same)
            state = log.state
            with refusing_bad_replies(connection):
                info, changes = settle_semi_sync(
                    connection, info, settings, state.metadata, all_marked=self._all_marked(state.metadata)
                )
            changes |= metadata_changes(state, info, plan, switch)
            if variables is not None and (
                Metadata.source.name in changes or variables != stored_variables(state.metadata)
            ):
                changes |= variables.to_metadata(info.identity)
            link = connection.start_dump(plan.command, context.wakeup, plan.connect_state)
            return OpenedDump(link, info, plan, changes)

    def _log_in(self, endpoint: Address) -> ServerConnection:
        """Connect. On a full source, give the poller a few seconds to get in first: see `reserved_connection`."""
        settings, interrupter = self._settings, self._context.interrupter
        connect = partial(ServerConnection.open, endpoint, settings, interrupter.wakeup, interrupter.track)
        for _ in range(0 if settings.failover.mode == "off" else _TURNS_FOR_POLLER):
            with ExitStack() as stack:
                connection = stack.enter_context(closing(connect()))
                if not shuts_out_poller(connection):
                    stack.pop_all()
                    return connection
            if interrupter.stopped.wait(_TURN):
                break
        return connect()

    def _plan(self, connection: ServerConnection, info: SourceInfo, server_id: int, switch: Switch | None) -> DumpPlan:
        """Plan the dump by GTID if that cannot miss a transaction, and else by position."""
        log, state, start = self._log, self._log.state, self._settings.start
        file_is_gone = self._purged_file == (info.identity, state.file_id)
        reset_log = switch is not None and switch.reset_log
        self.by_position = info.gtid_mode != GTIDS_ON or (state.metadata.by_position and not reset_log)
        if not self.by_position:
            position = partial(read_gtid_position, connection)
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
        if not state.metadata.by_position:
            self._check_members()
        end = partial(_binlog_end, connection)
        return plan_by_position(
            log, info, server_id, start, file_is_gone=file_is_gone, binlog_end=end, reset_log=reset_log
        )

    def record_purged_file(self) -> None:
        """Record that the source has purged the log's last file, so that the next dump does not ask for it."""
        info = self._context.status.info
        self._purged_file = None if info is None else (info.identity, self._log.state.file_id)

    def _new_variables(self, connection: ServerConnection, info: SourceInfo, *, same: bool) -> SourceVariables | None:
        """Read the variables of a new or changed source, so that the log has them before that source's first event."""
        state = self._log.state
        if same and state.metadata.source == source_metadata(info, state):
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

    def _replica_identity(self, dialect: Dialect) -> ReplicaIdentity:
        """Return the replica identity to present to the source.
        MariaDB first ends any dump with the same server_id, and blocks logins until it has ended. A hung leader or a
        half-open connection could block them for a long time, so each MariaDB connection uses a new server_id.
        """
        if dialect.has_server_uuid:
            return self._replica
        server_id = self._replica.server_id + STRIDE * random.randrange(1, _STRIDES)
        return replace(self._replica, server_id=server_id % _IDS or STRIDE)


def _binlog_end(connection: ServerConnection) -> FilePosition:
    try:
        return read_binlog_end(connection)
    except (QueryError, Refused) as error:
        raise Refused(f"source.start: current needs REPLICATION CLIENT on a source without GTIDs: {error}") from error
