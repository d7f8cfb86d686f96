"""Plans binlog_format = ROW for the servers of a failover, and the parallel apply that depends on it.

MariaDB's default is MIXED. Statements cannot be applied in parallel (`dbserver.parallel_safety`) or rewound, and they
replicate temporary tables. Sessions keep their format until they end, so ROW goes into my.cnf, and comes with the
restart that failover needs anyway.
"""

from collections.abc import Sequence
from dataclasses import replace

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.parallel_safety import DOMAIN, FORMAT, ApplySource, SourceLog
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.copies.cluster import ClusterView


def plan_format(servers: Sequence[ServerPlan]) -> None:
    """List ROW for all servers alike, except where the DBA has chosen a format. Raises OperationError.

    The first server is the source. It is not restarted for the format alone, and if it keeps another one, so do the
    candidates. Call this after the other settings are planned.
    """
    source, *candidates = servers
    if not source.dialect.is_mariadb:  # MySQL's default is ROW
        return
    if source.option_lines:
        _list_row(source)
    if source.binlog_format == "ROW":
        for server in candidates:
            _list_row(server)


def _list_row(server: ServerPlan) -> None:
    origin = _origin(server)
    if server.variables[FORMAT] == "ROW":
        is_lacking = origin == "SQL" and bool(server.option_lines)  # the restart for those would undo a SET GLOBAL
    else:
        is_lacking = origin in ("COMPILE-TIME", "AUTO")
    if is_lacking:
        server.option_lines[FORMAT] = "ROW"


def _origin(server: ServerPlan) -> str:
    """Return where a MariaDB server's binlog_format comes from."""
    with naming(server.address):
        return server.session.value(
            "SELECT GLOBAL_VALUE_ORIGIN FROM information_schema.SYSTEM_VARIABLES WHERE VARIABLE_NAME = 'BINLOG_FORMAT'"
        )


def plan_standby_apply(servers: Sequence[ServerPlan], cluster: ClusterView | None) -> None:
    """Plan the workers of a standby's servers. Only its log describes their source, so before the cluster runs, that
    is left to the fill. Raises OperationError.
    """
    source = None if cluster is None else cluster.source_log()
    for server in servers:
        with naming(server.address):
            server.plan_parallel_apply(source)


def plan_parallel_apply(servers: Sequence[ServerPlan], cluster: ClusterView | None) -> None:
    """Plan each server's workers. The first one is the source. Raises OperationError.

    A replica gets MariaDB's threads only if they are safe now. Any other server may count on the source's planned
    format, because the command that makes it a replica checks again.
    """
    source = servers[0]
    present: ApplySource | None
    planned: ApplySource | None
    if source.dialect.is_mariadb:
        planned = SourceLog(source.binlog_format, source.variables[DOMAIN])
        present = _present_log(source) if cluster is None else cluster.source_log(source.variables)
    else:
        present = planned = source.dialect
    for server in servers:
        with naming(server.address):
            server.plan_parallel_apply(present if server.channels else planned)
        if server is source and not server.parallel.statements:  # it applies nothing, so the candidates' notes suffice
            server.parallel = replace(server.parallel, hazard=None)
        elif FORMAT in source.option_lines and (hazard := server.parallel.hazard) and server.channels:
            remedy = f"restart {source.address} with its new lines"
            server.parallel = replace(server.parallel, hazard=replace(hazard, remedy=remedy))


def _present_log(source: ServerPlan) -> SourceLog:
    """Describe a source that no cluster reads. Only a replica that has caught up is sure to get nothing but rows."""
    return SourceLog(
        source.variables[FORMAT],
        source.variables[DOMAIN],
        rows_since=MariadbState.expect(source.binlog_state),
        logs_statements=_origin(source) == "SQL",  # older sessions keep the earlier format
    )


def recommendation(servers: Sequence[ServerPlan]) -> str:
    """Recommend ROW. Return '' if all servers log rows, or will once they have the planned settings."""
    others = [one for one in servers if one.binlog_format != "ROW"]
    if not others:
        return ""
    if all(one.can_persist for one in others):
        how = "Run SET PERSIST binlog_format = 'ROW' there"
    else:
        how = "Run SET GLOBAL binlog_format = 'ROW' there, and put it into my.cnf"
    return (
        f"binlog_format = ROW is recommended on {', '.join(str(one.address) for one in others)}. With another format, "
        "a former source often needs a rebuild, and replication can stop because a candidate loses its temporary "
        f"tables when it restarts. {how}."
    )
