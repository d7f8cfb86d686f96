"""Pure functions that apply the rules of `dbserver.parallel_safety` to the polls of a source and its replica.

A session can log statements whatever the global format is, and a replica may have applied them before its next poll,
or only after a restart with other settings. So the log lists each replica from the first statement on, until a poll has
shown it past the last one. If it has threads at any poll in between, it is in doubt.
"""

from collections.abc import Mapping

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.parallel_apply import THREADS, WORKERS, describe_serial
from kingbus_node.dbserver.parallel_safety import (
    DEPENDENCY_TRACKING,
    DOMAIN,
    FORMAT,
    STATEMENTS,
    WRITE_SETS,
    ApplySource,
    Hazard,
    SourceLog,
    apply_source,
    format_hazard,
    worker_hazard,
    write_set_hazard,
)
from kingbus_node.store.metadata import Metadata, OpenStatements
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text


def unsafe_apply(
    endpoint: Address, replica: PolledServer, source: PolledServer | None, metadata: Metadata
) -> Hazard | None:
    """Return why a replica's workers can leave it with other rows than the source's, or None.

    `source` is None if this leader has never reached it.
    """
    dialect = replica.dialect
    if replica.upstream is None or not replica.parallel.has_workers:
        return None
    if source is not None and source.dialect.flavor is not dialect.flavor:
        return None
    if dialect.is_mariadb:
        settings = source_settings(source, metadata)
        hazard = None if settings is None else format_hazard(dialect, settings[FORMAT])
        return hazard or (STATEMENTS if _may_get_statements(endpoint, metadata) else None)
    # Release 0.5.0 gave all servers write sets together. This one may have been away when they ended on the source.
    writer = source if source is not None and source.parallel.has_chosen_write_sets else replica
    if writer is replica and not replica.parallel.is_own:
        return None
    return write_set_hazard(writer.dialect, writer.parallel.binlog_format)


def source_settings(source: PolledServer | None, metadata: Metadata) -> dict[str, str] | None:
    """Return the source's `FORMAT` and `DOMAIN`: from its last poll, or in a standby from the log. None if unknown."""
    if source is not None:
        return {FORMAT: source.parallel.binlog_format, DOMAIN: source.parallel.domain}
    stored = stored_variables(metadata) if metadata.settings.standby else None
    if stored is None or FORMAT not in stored.global_values:
        return None
    return {name: str(stored.global_values.get(name, "")) for name in (FORMAT, DOMAIN)}


def _may_get_statements(endpoint: Address, metadata: Metadata) -> bool:
    """Return whether the log has statements that no leader has seen this replica get past."""
    if (record := metadata.rows_only) is None:
        return False
    if (known := metadata.open_statements) is None:  # failover has only just been turned on
        return record.is_interrupted
    return record.is_interrupted or record.interruptions != known.interruptions or str(endpoint) in known.servers


def open_statements(metadata: Metadata, replicas: Mapping[Address, PolledServer | None]) -> OpenStatements | None:
    """Return the new value of `Metadata.open_statements`. It is stored together with the doubts of the same polls.

    `replicas` has all managed servers but the source, each with its current poll, if it has one.
    """
    if (record := metadata.rows_only) is None:
        return None
    known = metadata.open_statements or OpenStatements(record.interruptions, ())
    if record.is_interrupted:
        return OpenStatements(record.interruptions, sorted(map(str, replicas)))
    position = MariadbState.parse(record.since).position()
    last = [gtid for domain, gtid in position.items() if str(domain) not in metadata.forgotten_domains]

    def is_open(endpoint: Address, status: PolledServer | None) -> bool:
        if record.interruptions != known.interruptions:  # its poll may be older than those statements
            return True
        if str(endpoint) not in known.servers or status is None:
            return str(endpoint) in known.servers
        # The command that makes a server a replica checks its backlog itself.
        if status.upstream is None or status.unfinished or not status.dialect.is_mariadb:
            return False
        return not all(map(status.gtids.highest().reaches, last))

    return OpenStatements(record.interruptions, sorted(str(at) for at, one in replicas.items() if is_open(at, one)))


def describe_unsafe_apply(dialect: Dialect, hazard: Hazard) -> str:
    """Return the phrase that follows the address of a replica with `unsafe_apply`."""
    if dialect.is_mariadb:
        how = f"Run STOP SLAVE SQL_THREAD; SET GLOBAL {THREADS} = 0; START SLAVE SQL_THREAD there, and correct my.cnf"
    else:
        how = f"Run SET PERSIST {DEPENDENCY_TRACKING} = 'COMMIT_ORDER' on all servers"
    return f"applies in parallel, which can change rows, because {hazard.cause}. {how}. Or else {hazard.remedy}"


def describe_serial_catch_up(replica: PolledServer) -> str:
    """Return the remedy for a MySQL replica that has stopped at a transaction that its workers began too early.

    The wrong dependencies are in the binlog, so they would also stop a new copy.
    """
    restart = "STOP REPLICA SQL_THREAD; SET GLOBAL {} = {}; START REPLICA SQL_THREAD"
    return (
        f"The source's write sets may have let it apply two transactions in the wrong order. Run there: "
        f"{restart.format(WORKERS, 1)}. Once it has caught up, run: {restart.format(WORKERS, replica.parallel.workers)}"
    )


def source_log(state: LogState, source: PolledServer | None) -> ApplySource | None:
    """Describe the source by its last poll, which is newer than the log's records."""
    if source is not None and not source.dialect.is_mariadb:
        return source.dialect
    if state.flavor is Flavor.MYSQL:
        return apply_source(state)
    settings = source_settings(source, state.metadata)
    return None if settings is None else SourceLog.of(state, settings)


def one_worker_hazard(state: LogState, source: PolledServer | None) -> Hazard | None:
    """Return why the source's MySQL replicas must have only one worker, or None. More can stop, but change no rows."""
    writer = source.dialect if source is not None else source_log(state, None)
    return None if writer is None or isinstance(writer, SourceLog) else worker_hazard(writer)


def why_slow(endpoint: Address, replica: PolledServer, source: PolledServer | None, state: LogState) -> Text:
    """Return why a replica must do without its fastest settings, as a phrase that follows its address; or ''."""
    dialect = replica.dialect
    if not dialect.is_mariadb and (hazard := one_worker_hazard(state, source)):
        return describe_serial(endpoint, dialect, hazard)
    if source is None or dialect.flavor is not source.dialect.flavor:
        return ""
    if dialect.is_mariadb:
        log = source_log(state, source)
        if not isinstance(log, SourceLog) or not replica.has_few_workers:
            return ""
        hazard = log.thread_hazard(dialect, replica.parallel.domain, replica.gtids.highest())
        return "" if hazard is None else describe_serial(endpoint, dialect, hazard)
    if source.parallel.tracking != "COMMIT_ORDER":
        return ""
    return (
        f"applies in parallel only what the source has committed together, because {WRITE_SETS.cause}. If it falls "
        f"behind, {WRITE_SETS.remedy}"
    )
