"""Polls a managed server. A poll changes nothing, and sends no statement that hangs while commits wait."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from kingbus_node.dbserver.cascades import CascadeReader
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.events import list_events
from kingbus_node.dbserver.facts.access import ACCESS_VARIABLES, Access
from kingbus_node.dbserver.facts.binlog_files import read_gtid_purged
from kingbus_node.dbserver.facts.channels import ChannelStatus, channel_options, read_channels
from kingbus_node.dbserver.facts.drain import DRAIN_VARIABLE, is_drained
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.group import read_group
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC_STATUS, SEMI_SYNC_VARIABLES, SemiSync
from kingbus_node.dbserver.facts.sessions import read_registered_replicas, read_sessions
from kingbus_node.dbserver.facts.variables import Variables, read_persisted, read_status, read_variables
from kingbus_node.dbserver.managed.blockers import backup_lock_holder
from kingbus_node.dbserver.managed.cluster_sessions import (
    ClusterIdentity,
    describe_other_readers,
    describe_running_stop,
)
from kingbus_node.dbserver.managed.database_list import CREATIONS_STATUS, read_database_list, read_database_names
from kingbus_node.dbserver.managed.lost_accounts import VisibleAccounts
from kingbus_node.dbserver.managed.parallel_state import ParallelState
from kingbus_node.dbserver.managed.quick_skips import SKIP_STATUS, SkipReader
from kingbus_node.dbserver.managed.repeated_transactions import RepeatReader
from kingbus_node.dbserver.managed.requirements import (
    FLUSH_AT_COMMIT,
    JUDGED_VARIABLES,
    LOSSY_FLUSH,
    promotion_blockers,
    refuse_member,
    unsafe_applier_settings,
)
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Upstream, retries_briefly, upstream_of
from kingbus_node.dbserver.managed.variable_origins import MODE_VARIABLES, OriginReader, Origins
from kingbus_node.dbserver.markers import has_unfinished_work, is_held_by_command, read_marks
from kingbus_node.dbserver.parallel_apply import PARALLEL_VARIABLES, has_few_workers
from kingbus_node.dbserver.prefetch import Reader, prefetch
from kingbus_node.dbserver.queries import Queries

BOOT_TIME: Final = (
    "SELECT UNIX_TIMESTAMP() - CAST(CAST(VARIABLE_VALUE AS UNSIGNED) AS SIGNED) "
    "FROM performance_schema.global_status WHERE VARIABLE_NAME = 'Uptime'"
)
"""The query for when a server started, in Unix seconds.

Both values derive from the time at which the statement began, so no delay or clock step changes the result. Uptime
wraps around if the clock is set to before the start, which the cast undoes.
"""
_POLLED_VARIABLES: Final = (
    *("server_id", "server_uuid", "max_connections", "event_scheduler", "persisted_globals_load", DRAIN_VARIABLE),
    "hostname",
    *ACCESS_VARIABLES,
    *MODE_VARIABLES,
    *SEMI_SYNC_VARIABLES,
    *JUDGED_VARIABLES,
    *PARALLEL_VARIABLES,
)


def poll_server(
    connection: Queries,
    cluster: ClusterIdentity,
    origin_reader: OriginReader,
    repeat_reader: RepeatReader,
    skip_reader: SkipReader,
    cascade_reader: CascadeReader,
    *,
    is_routine: bool,
) -> PolledServer:
    """Read a server's state. `is_routine`: nobody asked for this poll, so a dump may be loading there."""
    dialect = connection.dialect
    server = prefetch(connection, *_first_readers(dialect))
    refuse_member(read_group(server))  # it may have joined since the login
    variables = read_polled_variables(server)
    status = _read_polled_status(server)
    access = Access.of(dialect, variables)
    semi_sync = SemiSync.of(variables, status)
    other_readers = describe_other_readers(server, cluster)
    boot = read_boot(server)
    origins = origin_reader.read(server, boot, variables) if dialect.has_set_persist else None
    persisted = read_persisted(server)
    mode_changed, starts_fenced = _startup_state(server, variables, persisted, access, origins)
    grants = read_grants(server)
    blockers = tuple(promotion_blockers(dialect, variables, semi_sync, grants))
    disabled_events = _disabled_events(server)
    databases = read_database_list(server, status)
    # MySQL (seen on 8.4.2) crashes if its list of sources is read while a dump has dropped that table. A dump can
    # reach the source and its replicas at any time. A server that Kingbus fills gets its GTIDs only afterwards.
    channels = read_channels(server)
    may_be_loading = not _needs_list(channels) if is_routine else not (channels or read_gtids(server).executed)
    server = prefetch(connection, *_last_readers(channels, may_be_loading=may_be_loading))
    has_list = None if may_be_loading else _has_list(server)
    upstream = _upstream(server, channels, has_list) if channels else None
    # Read the GTIDs after the other state, so that they include every commit made before the semi-sync state was read.
    gtids = read_gtids(server)
    # With semi-sync on, a waiting commit could block the statements that list binlogs.
    replicating = None if semi_sync.is_enabled else upstream
    may_repeat = dialect.is_mariadb and replicating is not None
    return PolledServer(
        dialect=dialect,
        identity=ServerIdentity.of(variables),
        hostname=variables.get("hostname", ""),
        privileges=grants.global_privileges,
        visible_accounts=VisibleAccounts.of(dialect, grants),
        access=access,
        semi_sync=semi_sync,
        gtids=gtids,
        upstream=upstream,
        has_list=has_list,
        mode_changed=mode_changed,
        starts_fenced=starts_fenced,
        scheduler_on=variables.get("event_scheduler", "ON") == "ON",
        disabled_events=disabled_events,
        connections=int(status["threads_connected"]),
        max_connections=int(variables["max_connections"]),
        databases=databases,
        purged=read_gtid_purged(server),
        ignores_errors=bool(unsafe_applier_settings(variables)),
        has_lossy_flush=variables.get(FLUSH_AT_COMMIT) in LOSSY_FLUSH,
        syncs_binlog=variables.get("sync_binlog") == "1",
        has_few_workers=has_few_workers(dialect, variables),
        may_skip_cascades=upstream is not None and cascade_reader.is_at_risk(server, variables),
        parallel=ParallelState.of(dialect, variables, persisted),
        repeated_gtid=repeat_reader.read(server, boot, gtids) if may_repeat else "",
        quick_skip=skip_reader.read(server, status, replicating, gtids) if is_routine else "",
        prepared_xa=_prepared_xa(server) if channels and access.is_fenced and not dialect.is_mariadb else None,
        blockers=blockers,
        other_readers=other_readers,
        binlog_filters=(),
        backup="" if upstream is None else _describe_backup(server),
        stopping="" if upstream is None else describe_running_stop(server, cluster),
        unproven_boot=None if origins is None or origins.reads_files else boot,
        boot=boot,
        uptime=int(status["uptime"]),
        is_drained=is_drained(variables),
        is_held=is_held_by_command(server),
        unfinished=has_unfinished_work(server),
        marks=read_marks(server),  # second, because a command sets them before it finishes
    )


def _first_readers(dialect: Dialect) -> Iterator[Reader]:
    """Yield the readers that every poll starts with, in the order in which it calls them."""
    yield from (read_group, read_polled_variables, _read_polled_status, read_sessions, read_registered_replicas)
    yield from (read_boot, read_persisted if dialect.has_set_persist else _has_set_mode, read_grants)
    yield from (_disabled_events, read_database_names, read_channels)


def _last_readers(channels: Sequence[ChannelStatus], *, may_be_loading: bool) -> Iterator[Reader]:
    """Yield the readers that end a poll of a server with these channels, in the order in which it calls them."""
    if not may_be_loading:
        yield _has_list
    if channels:
        yield partial(_upstream, channels=channels, has_list=None)
    yield from (read_gtids, read_gtid_purged, is_held_by_command, read_persisted, has_unfinished_work, read_marks)
    if channels:
        yield from (read_sessions, _describe_backup)


def _read_polled_status(server: Queries) -> Variables:
    return read_status(server, ("threads_connected", "uptime", CREATIONS_STATUS, *SEMI_SYNC_STATUS, *SKIP_STATUS))


def read_polled_variables(server: Queries) -> Variables:
    return read_variables(server, (*_POLLED_VARIABLES, *server.dialect.required_for_failover))


def read_upstream(server: Queries) -> Upstream | None:
    """Return the state of replication, or None if the server is no replica. This is cheaper than a poll."""
    if not (channels := read_channels(server)):
        return None
    return _upstream(server, channels, _has_list(server) if _needs_list(channels) else None)


def _needs_list(channels: Sequence[ChannelStatus]) -> bool:
    """Return whether the list of sources decides how a replica is judged: only its receiver has stopped."""
    return bool(channels) and channels[0].applying and not channels[0].receiving


def _upstream(server: Queries, channels: Sequence[ChannelStatus], has_list: bool | None) -> Upstream:
    options = dict(channels[0].options)
    if server.dialect.has_source_list:
        for row in _performance_schema(server, "replication_connection_configuration", channels[0].name) or ():
            options |= channel_options(server.dialect, row)
        # SHOW REPLICA STATUS does not tell whether the list is in use, but nothing else needs so few retries.
        options.setdefault("CONNECTION_AUTO_FAILOVER", int(retries_briefly(options)))
    return upstream_of(channels, options, has_list=bool(has_list))


def _has_list(server: Queries) -> bool | None:
    if not server.dialect.has_source_list:
        return False
    rows = _performance_schema(server, "replication_asynchronous_connection_failover", "")
    return None if rows is None else bool(rows)


def _performance_schema(server: Queries, table: str, channel: str) -> Sequence[Mapping[str, str | None]] | None:
    """Return a channel's rows of a replication table, or None if the account lacks the optional SELECT."""
    try:
        return server.table(f"SELECT * FROM performance_schema.{table} WHERE CHANNEL_NAME = {quote(channel)}")
    except QueryError, Refused:
        return None


def _disabled_events(server: Queries) -> tuple[str, ...] | None:
    with contextlib.suppress(QueryError):  # MariaDB's event table may be locked, corrupt or disabled
        events = list_events(server, "STATUS <> 'ENABLED'", server.dialect.brief_query_prefix)
        return tuple(sorted(event.name for event in events))
    return None


def _prepared_xa(server: Queries) -> frozenset[str] | None:
    """Return the transactions that belong to no session. Unlike XA RECOVER, this needs only PROCESS."""
    with contextlib.suppress(Refused):  # `promotion_blockers` names the missing privilege
        rows = server.query(
            "SELECT trx_id FROM information_schema.INNODB_TRX "
            "WHERE trx_mysql_thread_id = 0 AND trx_state = 'RUNNING' AND trx_rows_modified > 0"
        )
        return frozenset(str(row[0]) for row in rows)
    return None


def _describe_backup(server: Queries) -> str:
    holder = "" if server.dialect.is_mariadb else backup_lock_holder(server)
    return holder and f"cannot stop replication while {holder} holds LOCK INSTANCE FOR BACKUP: end the backup first"


def _startup_state(
    server: Queries, variables: Variables, persisted: Variables, access: Access, origins: Origins | None
) -> tuple[bool, bool | None]:
    """Return whether the access mode has changed since startup, and whether the server starts fenced (or None)."""
    if origins is not None:
        fenced = all(persisted.get(name) == "ON" for name in ("super_read_only", "offline_mode"))
        return origins.mode_changed, fenced and variables.get("persisted_globals_load") == "ON"
    if _has_set_mode(server):
        return True, None
    return False, access.is_fenced and access.is_read_only


def _has_set_mode(server: Queries) -> bool:
    """Return whether a statement has set the access mode since startup. Only MariaDB answers this."""
    changed = server.required_value(
        "SELECT COUNT(*) FROM information_schema.SYSTEM_VARIABLES "
        "WHERE VARIABLE_NAME IN ('READ_ONLY', 'INIT_CONNECT') AND GLOBAL_VALUE_ORIGIN = 'SQL'"
    )
    return changed != "0"


def read_boot(server: Queries) -> int:
    query = BOOT_TIME.replace("performance_schema", "information_schema") if server.dialect.is_mariadb else BOOT_TIME
    return int(server.required_value(query))
