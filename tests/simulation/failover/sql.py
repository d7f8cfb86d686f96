"""Interprets the SQL that `ManagedServer` sends, so that its guards and the order of its statements are simulated too.

A statement that is not known here fails the run.
"""

import re
from collections import defaultdict
from functools import lru_cache

from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.cascades import LOAD_CASCADES, LOAD_CASCADES_IN_APPLIER
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.drain import DRAIN_MARK, mark_sql
from kingbus_node.dbserver.facts.variables import ER_UNKNOWN_SYSTEM_VARIABLE
from kingbus_node.dbserver.managed.base import ER_LOCK_WAIT_TIMEOUT, LOCK_WAIT_TIMEOUT

from .server import Channel, parse_gtids

CLUSTER_SERVER_ID = 900
_HANDLERS = []


def _handles(pattern):
    def register(handler):
        _HANDLERS.append((re.compile(pattern), handler))
        return handler

    return register


@lru_cache(512)
def _parse(sql):
    for pattern, handler in _HANDLERS:
        if found := pattern.match(sql):
            return handler, found.groups()
    raise NotImplementedError(f"the model of a server does not know this statement: {sql}")


def execute(server, sql):
    handler, arguments = _parse(sql)
    return handler(server, *arguments)


# Queries


@_handles(r"SELECT UNIX_TIMESTAMP")
def _clock(server):
    return [(str(server.scheduler.unix_time),)]


@_handles(r"SELECT @@GLOBAL\.(server_\w+|gtid_\w+)$")
def _variable(server, name):
    identity, gtids = server.identity, server.gtids()
    values = {"server_id": identity.server_id, "server_uuid": identity.uuid, "gtid_slave_pos": gtids.applied}
    values |= {"gtid_executed": gtids.executed, "gtid_binlog_state": gtids.executed, "gtid_owned": gtids.committing}
    return [(str(values[name]),)]


@_handles(r"SELECT @@GLOBAL\.(kingbus_\w+|group_replication_\w+)$")
def _optional_variable(server, name):
    if name not in server.variables:
        raise QueryError(ER_UNKNOWN_SYSTEM_VARIABLE, f"Unknown system variable '{name}'")
    return [(server.variables[name],)]


@_handles(r"SHOW GLOBAL STATUS LIKE 'Slaves_running'")
def _running_channels(server):
    return [("Slaves_running", "0" if server.channel is None else "1")]


@_handles(r"SHOW GLOBAL (?:VARIABLES|STATUS)")
def _variables(server):
    switches = {"read_only": server.is_read_only, "offline_mode": server.is_fenced, "event_scheduler": False}
    switches["rpl_semi_sync_source_enabled"] = server.has_semi_sync
    return [
        *((name, "ON" if value else "OFF") for name, value in switches.items()),
        ("init_connect", init_connect.FENCE_INIT_CONNECT if server.is_fenced else ""),
        ("init_replica", (DRAIN_MARK if server.is_drained else "") + LOAD_CASCADES_IN_APPLIER),
        ("gtid_domain_id", "0"),
        ("rpl_semi_sync_source_wait_sessions", str(len(server.waiting))),
        *server.variables.items(),
    ]


@_handles(r"SELECT USER\(\)")
def _own_account(_server):
    return [("kingbus@node",)]


@_handles(r"SHOW PROCESSLIST")
def _sessions(server):
    """Only the first commit shows that it waits for an acknowledgement. The others queue up behind it."""
    return [
        defaultdict(
            str,
            Id=str(client.id),
            User="app",
            Command="Query" if client.commit else "Sleep",
            State="Waiting for semi-sync ACK" if client.commit in server.waiting[:1] else "",
        )
        for client in server.clients
    ]


@_handles(r"SHOW (?:ALL )?(?:REPLICA|SLAVE)S? STATUS")
def _channels(server):
    if (channel := server.channel) is None:
        return []
    row = {
        "Master_Host": channel.node,
        "Master_Port": "3306",
        "Master_User": "repl",
        "Master_Server_Id": str(CLUSTER_SERVER_ID) if channel.knows_source else "",
        "Master_UUID": server.cluster_uuid if channel.knows_source and not server.dialect.is_mariadb else "",
        "Slave_IO_Running": "Yes" if channel.is_connected else "Connecting" if channel.is_receiving else "No",
        "Slave_SQL_Running": "Yes" if channel.is_applying else "No",
        "Auto_Position": "1",
        "Last_IO_Errno": "2003" if channel.has_failed else "",
        "Last_IO_Error": "cannot connect to its source" if channel.has_failed else "",
        "Last_SQL_Errno": str(channel.error),
        "Last_SQL_Error": f"failed executing transaction '{channel.failed.gtid}'" if channel.error else "",
        "Replicate_Ignore_DB": "shop" if channel.has_filter else "",
    }
    return [row | dict.fromkeys(("Master_Log_File", "Relay_Master_Log_File"), "")]


@_handles(r"SHOW (?:MASTER|BINARY LOG) STATUS")
def _binlog_end(server):
    """Report one file, in which each transaction takes one byte."""
    return [defaultdict(str, File="bin.000001", Position=str(len(server.binlog)))]


@_handles(r"SHOW BINLOG EVENTS IN \S+ FROM (\d+) LIMIT (\d+)")
def _binlog_events(server, position, limit):
    """List the GTID events. A skipped transaction has none on MariaDB, and one with the server's own id on MySQL."""
    events = []
    for one in server.binlog[int(position) :]:
        if one in server.skipped and server.dialect.is_mariadb:
            continue
        writer = server.identity if one in server.skipped else one.writer
        info = f"BEGIN GTID {one.gtid}" if server.dialect.is_mariadb else f"SET @@SESSION.GTID_NEXT= '{one.gtid}'"
        events.append({"Event_type": "Gtid", "Server_id": str(writer.server_id), "Info": info})
    return events[: int(limit)]


@_handles(r"SELECT (?:WAIT_FOR_EXECUTED_GTID_SET|MASTER_GTID_WAIT)\('([^']*)', (\d+)")
def _await_gtids(server, text, seconds):
    def has_applied():
        if server.dialect.is_mariadb:
            return int(server.applied.rpartition("-")[2] or 0) >= int(text.rpartition("-")[2])
        return not server.gtids().lacks(parse_gtids(server.dialect.flavor, text))

    return [("0" if server.scheduler.wait_until(has_applied, int(seconds)) else "1",)]


@_handles(r"SELECT COUNT\(\*\) FROM information_schema.INNODB_TRX WHERE trx_rows_modified")
def _open_writes(server):
    return [(str(server.open_writes),)]


@_handles(r"SELECT LOWER\(VARIABLE_NAME\) FROM information_schema.SYSTEM_VARIABLES")
def _volatile_variables(server):
    return [(name,) for name in server.volatile]


@_handles(r"(?i).*(?:information|performance)_schema\.|XA RECOVER")
def _nothing(_server):
    """The model has no scheduled events, locks on tables, or long statements."""
    return []


# Changes


@_handles(r"SET SESSION autocommit = 1, sql_mode = ''")
def _set_up_session(_server):
    return []


@_handles(r"SET SESSION sql_mode = IF\(UNIX_TIMESTAMP\(NOW\(6\)\) < ([\d.]+)")
def _check_deadline(server, deadline):
    if server.scheduler.unix_time >= float(deadline):
        raise QueryError(1231, "Variable 'sql_mode' can't be set to the value of 'too late'")


@_handles(r"SET SESSION sql_mode = .*'drained', ")
def _check_drain(server):
    if server.is_drained:
        raise QueryError(1231, "Variable 'sql_mode' can't be set to the value of 'drained'")


@_handles(r"SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON")
def _persist_fence(server):
    server.starts_fenced = True


@_handles(r"RESET PERSIST IF EXISTS (?:super_read_only|offline_mode)")
def _unpersist_fence(server):
    server.starts_fenced = False


@_handles(r"SET (?:GLOBAL|PERSIST) innodb_flush_log_at_trx_commit = 1")
def _flush_commits(server):
    server.has_lossy_flush = False


@_handles(r"SET GLOBAL sync_binlog = 1")
def _sync_binlog(server):
    server.polled.pop("syncs_binlog", None)


@_handles(r"SET GLOBAL (slave_parallel_\w+) = (.*)")
def _set_variable(server, name, value):
    server.variables[name] = value


@_handles(r"SET (GLOBAL|PERSIST) (sql_mode) = '(.*)'")
def _set_setting(server, scope, name, value):
    server.settings[name] = value
    server.volatile.add(name)
    if scope == "PERSIST":
        server.options[name] = value


@_handles(r"SET GLOBAL tx_read_only = ")
def _refuse_privileged_writes(_server):
    """Do nothing, because no client of the model passes read_only."""


@_handles(r"(SET GLOBAL init_(?:replica|slave) .*)")
def _mark(server, sql):
    server.is_drained = sql == mark_sql(server.dialect, drained=True)


@_handles(r"SET GLOBAL rpl_semi_sync.*_enabled = (\d)$")
def _set_semi_sync(server, value):
    server.set_semi_sync(enabled=value == "1")


@_handles(r"SET GLOBAL (?:super_)?read_only = (\d)(?:, (.*))?$")
def _set_read_only(server, value, more):
    boot = server.boot
    if value == "1" and not server.is_read_only:
        is_free = server.scheduler.wait_until(lambda: not server.waiting, LOCK_WAIT_TIMEOUT)
        if not is_free or server.boot != boot:
            raise QueryError(ER_LOCK_WAIT_TIMEOUT, "Lock wait timeout exceeded")
    server.is_read_only, server.mode_changed = value == "1", True
    if more:
        execute(server, f"SET {more}")


@_handles(r"SET GLOBAL (?:offline_mode|init_connect) = (.*)")
def _set_fence(server, value):
    server.set_fenced(fenced=value in ("1", init_connect.FENCED_SQL))


@_handles(r"(KILL .*|BEGIN NOT ATOMIC .*)")
def _kill(server, sql):
    for soft, number in re.findall(r"KILL (SOFT )?(\d+)", sql):
        server.kill(int(number), is_soft=bool(soft))


@_handles(r"SET GLOBAL gtid_slave_pos = '(.*)'")
def _set_position(server, position):
    _require_stopped(server)
    server.applied = position


@_handles(r"STOP (.*)")
def _stop(server, threads):
    if (channel := server.channel) is not None:
        channel.is_receiving = channel.is_connected = False
        channel.is_applying = channel.is_applying and "IO_THREAD" in threads


@_handles(re.escape(LOAD_CASCADES))
def _load_cascades(_server):
    """Do nothing, because the model has no tables."""


@_handles(r"FLUSH LOCAL BINARY LOGS")
def _rotate_binlog(server):
    """Do nothing, because the model has transactions and no files."""


@_handles(r"FLUSH ENGINE LOGS")
def _log_flush(server):
    server.log_flush()


@_handles(r"START ")
def _start(server):
    server.start_replication()


@_handles(r"CHANGE .*_HOST = '([^']+)'")
def _change_source(server, node):
    _require_stopped(server)
    server.channel = server.channel or Channel(node, is_receiving=False, is_applying=False)
    server.channel.node, server.channel.knows_source = node, False


@_handles(r"RESET (?:REPLICA|SLAVE) .*ALL")
def _reset(server):
    _require_stopped(server)
    server.channel = None


def _require_stopped(server):
    if server.channel is not None and server.channel.is_receiving:
        raise QueryError(1198, "This operation cannot be performed with a running replica")
