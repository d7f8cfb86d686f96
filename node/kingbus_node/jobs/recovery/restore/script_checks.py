"""The conditions, in SQL, under which the frozen restore script refuses a server before it changes anything.

The server's own wait functions mean "at least", and it applies a log under any settings, so it notices few of them.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.dialect import quote
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import has_gtid
from kingbus_node.jobs.recovery.restore.writers import reserved_server_ids
from kingbus_node.serve.dump.mysql_start import writer_uuids
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.store.state import LogState

VARIABLES_TABLE: Final = {
    Flavor.MYSQL: "performance_schema.global_variables",
    Flavor.MARIADB: "information_schema.GLOBAL_VARIABLES",
}
MARIADB_THREADS: Final = """(SELECT COUNT(*) FROM information_schema.PROCESSLIST
        WHERE USER = 'system user' AND COMMAND IN ('Connect', 'Slave_IO', 'Slave_SQL'))"""
"""The number of MariaDB's replication threads, without the parallel workers."""
_MARIADB_IS_FENCED: Final = "LEFT(CAST(@@GLOBAL.init_connect AS BINARY), 6) = 'SIGNAL'"
_NEWER: Final = "This server has transactions past the end of the restore: use an older backup"


class Check(NamedTuple):
    """Two SQL expressions: when to refuse, and what to say. MySQL cuts the message after 200 characters."""

    condition: str
    message: str


def checks(restore: Restore, flavor: Flavor, own_id: int) -> Iterator[Check]:
    """Yield all checks, in the order in which they are made. Raises StoreError."""
    if flavor is Flavor.MYSQL:
        yield Check(
            f"FIND_IN_SET(@@server_uuid, {quote(','.join(sorted(writer_uuids(restore.state))))})",
            "CONCAT('This server has server_uuid ', @@server_uuid, ', the same as a source: delete auto.cnf')",
        )
    ids = ", ".join(map(str, sorted(reserved_server_ids(restore.catalog, restore.state, own_id))))
    yield Check(
        f"@@server_id IN ({ids})",
        "CONCAT('This server has server_id ', @@server_id, ', the same as a source or Kingbus: set another')",
    )
    yield from _role_checks(flavor)
    yield from _setting_checks(flavor, restore.state)
    yield from _mysql_gtid_checks(restore) if flavor is Flavor.MYSQL else _mariadb_gtid_checks(restore)
    yield from _made_up_checks(restore.state)
    if (source := stored_variables(restore.state.metadata)) is not None and source.binlog_filters:
        advice = "SET @accept_differences = 1 to leave the databases behind its filter as in the backup"
        yield Check("@accept_differences IS NULL", quote(f"The source has a binlog filter: {advice}"))


def _role_checks(flavor: Flavor) -> Iterator[Check]:
    yield Check(
        "EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%')",
        "'This server is a live source: a replica is reading its binlog. Use a new server'",
    )
    is_mysql = flavor is Flavor.MYSQL
    threads = "(SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER = 'system user')"
    yield Check(
        f"{threads if is_mysql else MARIADB_THREADS} > 0",
        "'This server is a live replica: use a new one. To repeat a restore, stop replication first'",
    )
    if not is_mysql:
        yield Check(f"{_variable(flavor, 'wsrep_on')} = 'ON'", "'This server is in a Galera cluster: use a new one'")
    remedy = "clear offline_mode" if is_mysql else "remove the SIGNAL from init_connect"
    yield Check(
        "@@offline_mode = 1" if is_mysql else _MARIADB_IS_FENCED,
        f"'This server is fenced, like a source or candidate: use a new one. On a copy, {remedy}'",
    )


def _setting_checks(flavor: Flavor, state: LogState) -> Iterator[Check]:
    """Yield the checks of the settings that the script cannot change for the replay."""
    yield Check(
        "@@event_scheduler = 'ON' AND EXISTS (SELECT 1 FROM information_schema.EVENTS WHERE STATUS = 'ENABLED')",
        "'This server runs the scheduled events of the backup: set event_scheduler=OFF, and reload it'",
    )
    yield Check(
        f"{_variable(flavor, 'replica_skip_errors', 'slave_skip_errors')} NOT IN ('OFF', '')",
        "'This server would hide lost changes: restart it without replica_skip_errors or slave_skip_errors'",
    )
    if flavor is Flavor.MYSQL:
        yield Check("@@gtid_mode <> 'ON'", "'This server cannot replicate by GTID: set gtid_mode=ON'")
    else:
        yield Check(
            f"{_variable(flavor, 'secure_timestamp')} = 'YES'",
            "'This server ignores the times of replayed statements: restart it without secure_timestamp'",
        )
    if (source := stored_variables(state.metadata)) is None:
        return
    values = source.global_values
    # The value is missing if it was not recorded. Only 0 makes names case-sensitive, so 1 and 2 count as equal.
    if isinstance(names := values.get("lower_case_table_names"), int):
        yield Check(
            f"@@lower_case_table_names {'=' if names else '<>'} 0",
            f"'This server treats the case of names differently: initialize one with lower_case_table_names={names}'",
        )
    if values.get("partial_revokes"):
        yield Check(
            f"{_variable(flavor, 'partial_revokes')} = 'OFF'",
            "'This server would ignore partial revokes: run SET PERSIST partial_revokes = ON'",
        )
    # A logged statement names only the zone SYSTEM, so the server would run it in its own time zone.
    if values.get("time_zone") == "SYSTEM" and values.get("binlog_format", "ROW") != "ROW":
        offset = "TIMESTAMPDIFF(SECOND, CONVERT_TZ({0}, 'SYSTEM', '+00:00'), {0})"
        then = offset.format(f"FROM_UNIXTIME({state.timestamp})")
        yield Check(
            f"{source.utc_offset} NOT IN ({offset.format('NOW()')},\n        {then})",
            quote(f"This server has another time zone: restart it with {values.get('system_time_zone')} in TZ"),
        )


def _made_up_checks(state: LogState) -> Iterator[Check]:
    """Refuse a server that would have to replay a statement for which it makes up values: see `made_up_rows`."""
    assert state.executed is not None
    for gtid in state.metadata.altered_tables.gtids:
        if not has_gtid(state.executed, gtid):  # the record goes into the log ahead of its statement
            continue
        if state.flavor is Flavor.MYSQL:
            lacks = f"NOT GTID_SUBSET('{gtid}', @@GLOBAL.gtid_executed)"
        else:
            domain, _, sequence = MariadbGtid.parse(gtid)
            lacks = f"{_applied_sequence(domain)} < {sequence}"
        yield Check(
            f"@accept_differences IS NULL AND {lacks}",
            f"'Rows may differ after {gtid}: use a newer backup, or SET @accept_differences = 1'",
        )


def _variable(flavor: Flavor, *names: str) -> str:
    """Return SQL for the value of a global variable with one of these names; NULL if the server has none."""
    listed = ", ".join(map(quote, names))
    return f"(SELECT MAX(VARIABLE_VALUE) FROM {VARIABLES_TABLE[flavor]}\n        WHERE VARIABLE_NAME IN ({listed}))"


def _mysql_gtid_checks(restore: Restore) -> Iterator[Check]:
    """Yield the checks of the server's GTIDs. The script sets ``@allowed``."""
    state = restore.state
    yield Check(
        "NOT GTID_SUBSET(@@GLOBAL.gtid_executed, @allowed)",
        f"CONCAT('{_NEWER}. ', GTID_SUBTRACT(@@GLOBAL.gtid_executed, @allowed))",
    )
    # The source once wrote transactions without GTIDs. Only one of the first GTIDs after them proves that a server has
    # those.
    if later := state.metadata.gtids_after_anonymous:
        yield Check(
            f"GTID_SUBSET('{later}', GTID_SUBTRACT('{later}', @@GLOBAL.gtid_executed))",
            "'This server may lack transactions that have no GTID: use a newer backup, or kingbus restore --into'",
        )
    too_old = "This server needs binlogs that were purged: use a newer backup"
    if restore.cold is not None:
        too_old = (
            f"This server needs binlogs in cold storage: thaw {restore.cold.name} and older objects, or use a newer "
            "backup"
        )
    imported = state.unlogged
    abandoned = GtidSet.parse(state.metadata.settings.accept_missing)  # in the log, but never on the source
    for needed, message in (
        (state.purged, too_old),
        (
            imported,
            f"This server lacks an import that is in no binlog: use a newer backup or earlier target. {imported}",
        ),
        (abandoned, f"A forced source switch gave up {abandoned}: add that to gtid_purged"),
    ):
        # The replay cannot or must not supply these GTIDs, so the server needs them already. Each set may be empty.
        if needed:
            yield Check(f"NOT GTID_SUBSET('{needed}', @@GLOBAL.gtid_executed)", quote(message))


def _mariadb_gtid_checks(restore: Restore) -> Iterator[Check]:
    """Yield the checks of the server's position against the end of the restore, and against its own binlog."""
    end = MariadbState.expect(restore.state.executed)
    yield Check(is_beyond(end), f"'{_NEWER}'")
    # A copy of a source has the position in its binlog. Sequence numbers need not ascend, so an equal position counts.
    for domain in end.position():
        logged = ", ".join(f"IFNULL({_sequence('@@gtid_binlog_state', gtid)}, 0)" for gtid in end if gtid[0] == domain)
        yield Check(
            f"NOT FIND_IN_SET({_applied(domain)}, @@gtid_binlog_pos)\n        AND GREATEST(0, {logged})"
            f"\n        > {_applied_sequence(domain)}",
            "'This server has logged more than gtid_slave_pos says: on a copy of a source, set it to gtid_binlog_pos'",
        )


def mariadb_domain_checks(restore: Restore) -> Iterator[Check]:
    """Yield the checks of a position to which the script has added the deleted domains. Raises StoreError."""
    # A source that was loaded from a dump has the rows of older domains, but lists a domain only once it writes to it.
    for domain, then in restore.domain_starts():
        yield Check(
            f"{lacks_domain(domain)} AND {is_beyond(then)}",
            f"'The backup position lacks the older domain {domain}: add its GTID to gtid_slave_pos'",
        )
    # A backup from after the switch has a GTID in that domain that the log did not have at the time of the switch.
    for switch in restore.state.metadata.settings.forced:
        missing, then = map(MariadbState.parse, switch)
        for last in missing.position().values():
            had = _count_included(gtid for gtid in then if gtid.domain == last.domain)
            yield Check(
                f"NOT {is_at([last])} AND ({lacks_domain(last.domain)} OR {had} > 0)",
                f"'A forced source switch gave up GTIDs up to {last}: skip them'",
            )


def _applied(domain: int) -> str:
    return f"REGEXP_SUBSTR(@@gtid_slave_pos, '(?<![^,]){domain}-[^,]+')"


def _applied_sequence(domain: int) -> str:
    """Return SQL for the sequence number of the server's position in a domain, or 0."""
    return f"CAST(CONCAT('0', SUBSTRING_INDEX({_applied(domain)}, '-', -1)) AS UNSIGNED)"


def lacks_domain(domain: int) -> str:
    return f"@@gtid_slave_pos NOT REGEXP '(^|,){domain}-'"


def is_at(position: Iterable[MariadbGtid]) -> str:
    return " AND ".join(f"FIND_IN_SET('{gtid}', @@gtid_slave_pos)" for gtid in position) or "TRUE"


def is_beyond(state: MariadbState) -> str:
    """Return SQL that is true if the server's position has a GTID that `state` lacks. Each GTID has two dashes."""
    return f"LENGTH(REGEXP_REPLACE(@@gtid_slave_pos, '[^-]', '')) / 2 > {_count_included(state)}"


def _count_included(state: Iterable[MariadbGtid]) -> str:
    """Return SQL that counts the GTIDs of the server's position that `state` includes."""
    return "0" + "".join(f"\n        + IFNULL({_sequence('@@gtid_slave_pos', gtid)} <= {gtid[2]}, 0)" for gtid in state)


def _sequence(variable: str, gtid: MariadbGtid) -> str:
    """Return SQL for the sequence number that a list of GTIDs has for the domain and server of `gtid`, or NULL."""
    prefix = f"{gtid.domain}-{gtid.server}-"
    return f"CAST(NULLIF(REGEXP_SUBSTR({variable}, '(?<=^{prefix}|,{prefix})[0-9]+'), '') AS UNSIGNED)"
