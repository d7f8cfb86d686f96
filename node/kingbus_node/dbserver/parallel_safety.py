"""The combinations of binlog format, release and mode in which parallel apply is known to give the source's rows.

Everything that is not listed here counts as unsafe. The format is that of the source, and so is MySQL's release.

MySQL by commit order
    Any format. Workers run together only transactions that held their locks at the same time on the source, and each
    waits until the earlier ones have committed. This is the default of 8.0.
MySQL 8.4 and later, by write sets
    Any format, since `SAFE_DEFAULT_WRITE_SETS`. The source falls back to commit order for a session that does not log
    rows (sql/rpl_trx_tracking.cc). In earlier releases, a change of a table from CREATE TABLE … SELECT need not wait
    for that statement. Workers of any release then stop, because the table is missing. No row is changed wrongly.
MySQL 8.0 with ``binlog_transaction_dependency_tracking = WRITESET``
    Only ROW, and only since `SAFE_WRITE_SETS`. A write set lacks what was logged as a statement (bug 106875, not fixed
    in 8.0). Earlier releases also miss conflicts in a unique key with a prefix (bug 111027). Kingbus accepts this from
    a DBA, but never sets it, because any session could choose another format.
MariaDB with worker threads
    Only ROW, and one GTID domain. In every mode but ``none``, a transaction can start before the earlier ones have
    committed. A statement or its trigger then reads old rows, unless a lock reveals the conflict, which it does not for
    MyISAM, Aria or a plain SELECT. Different domains are applied in any order (sql/rpl_parallel.cc). The replica
    must also have a release from `SAFE_THREADS` on.

This module is pure.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Self

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.store.state import LogState

FORMAT: Final = "binlog_format"
DOMAIN: Final = "gtid_domain_id"
DEPENDENCY_TRACKING: Final = "binlog_transaction_dependency_tracking"
SAFE_WRITE_SETS: Final = (8, 0, 44)
"""The first release of MySQL 8.0 whose source is known to have the fixes for prefixes and CREATE TABLE … SELECT."""
SAFE_DEFAULT_WRITE_SETS: Final = ((8, 4, 7), (9, 5, 0))
"""For MySQL 8.4 and 9, the first release that is known to have the fix for CREATE TABLE … SELECT. Both are from the
same round of releases as `SAFE_WRITE_SETS`. Later series have it too.
"""
SAFE_THREADS: Final = ((10, 5, 25), (10, 6, 18), (10, 11, 8), (11, 4, 2))
"""For each long-term series of MariaDB, the first release whose threads neither apply a retried transaction twice
(MDEV-33475) nor stop at an XA PREPARE (MDEV-34042). Later series have both fixes.
"""


@dataclass(frozen=True, slots=True)
class Hazard:
    """A reason why parallel apply could change rows. Both parts are clauses."""

    cause: str
    remedy: str


STATEMENTS: Final = Hazard(
    "sessions on the source log statements instead of rows",
    "let sessions from before a change of binlog_format reconnect, and make sure that none sets a format of its own",
)
WRITE_SETS: Final = Hazard("the write sets of MySQL 8.0 can miss conflicts", "upgrade the servers to MySQL 8.4.7")
BACKLOG: Final = Hazard("its backlog may contain statements, or several GTID domains", "let it catch up")


def format_hazard(dialect: Dialect, binlog_format: str) -> Hazard | None:
    """Return the hazard of a source's global binlog_format for MariaDB's threads, and for write sets on MySQL 8.0."""
    if binlog_format == "ROW":
        return None
    if dialect.has_set_persist:
        how = "run SET PERSIST binlog_format = 'ROW' on all servers"
    else:
        how = "run SET GLOBAL binlog_format = 'ROW' on all servers, put it into my.cnf"
    return Hazard(f"the source has binlog_format = {binlog_format}", f"{how}, and let the applications reconnect")


def write_set_hazard(dialect: Dialect, binlog_format: str) -> Hazard | None:
    """Return why a MySQL source that can choose its dependency tracking must not use write sets, or None."""
    if dialect.series == SAFE_WRITE_SETS[:2] and dialect.version >= SAFE_WRITE_SETS:
        return format_hazard(dialect, binlog_format)
    return WRITE_SETS


def worker_hazard(source: Dialect | Hazard) -> Hazard | None:
    """Return why the replicas of a MySQL `ApplySource` must have only one worker, or None."""
    if isinstance(source, Hazard):
        return source
    if not always_tracks_write_sets(source):
        return None
    fixed = next((first for first in SAFE_DEFAULT_WRITE_SETS if first[0] == source.version[0]), source.version)
    if source.version >= fixed:
        return None
    cause = f"the binlog of MySQL {_dotted(source.version)} can stop several workers after CREATE TABLE … SELECT"
    return Hazard(cause, f"upgrade the source to {_dotted(fixed)} or later")


def always_tracks_write_sets(source: Dialect) -> bool:
    return not source.is_mariadb and source.version >= (8, 4)


def release_hazard(dialect: Dialect) -> Hazard | None:
    """Return why a MariaDB replica of this release must not use threads, or None."""
    fixed = next((first for first in SAFE_THREADS if first[:2] >= dialect.series), dialect.version)
    if dialect.version >= fixed:
        return None
    cause = f"the threads of MariaDB {_dotted(dialect.version)} have known faults"
    return Hazard(cause, f"upgrade it to {_dotted(fixed)} or later")


def _dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))


def setting_hazard(dialect: Dialect, source_format: str, source_domain: str, own_domain: str) -> Hazard | None:
    """Return why a MariaDB replica's release and settings, or those of its source, rule out threads; or None."""
    if hazard := format_hazard(dialect, source_format) or release_hazard(dialect):
        return hazard
    if own_domain != source_domain:  # after a failover, a backlog could have two domains
        return Hazard(f"its {DOMAIN} differs from the source's", f"give all servers the same {DOMAIN}")
    return None


@dataclass(frozen=True, slots=True)
class SourceLog:
    """The facts about a MariaDB source's binlog on which its replicas' threads depend."""

    binlog_format: str
    domain: str  # its gtid_domain_id
    executed: MariadbState = field(default_factory=MariadbState)
    rows_since: MariadbState = field(default_factory=MariadbState)  # it has logged only rows after this position
    logs_statements: bool = False  # some session still does, whatever the global format is

    @classmethod
    def of(cls, state: LogState, variables: Mapping[str, object] | None = None) -> Self | None:
        """Describe the source of a cluster's log, or return None if it is MySQL or the log does not tell.

        Without the source's present `variables`, take those that the log has.
        """
        if variables is None:
            stored = stored_variables(state.metadata)
            variables = {} if stored is None else stored.global_values
        if FORMAT not in variables or not isinstance(state.executed, MariadbState):
            return None
        binlog_format, domain = str(variables[FORMAT]), str(variables.get(DOMAIN, ""))
        if (record := state.metadata.rows_only) is None:
            return None if binlog_format == "ROW" else cls(binlog_format, domain)

        def without_deleted_domains(gtids: MariadbState) -> MariadbState:
            return MariadbState(gtid for gtid in gtids if str(gtid.domain) not in state.metadata.forgotten_domains)

        rows_since = without_deleted_domains(MariadbState.parse(record.since))
        return cls(binlog_format, domain, without_deleted_domains(state.executed), rows_since, record.is_interrupted)

    def has_only_rows_after(self, position: MariadbState) -> bool:
        has_passed = all(map(position.reaches, self.rows_since.position().values()))
        return self.binlog_format == "ROW" and has_passed and not self.logs_statements

    def thread_hazard(self, dialect: Dialect, domain: str, position: MariadbState) -> Hazard | None:
        """Return why a server with this gtid_domain_id must not apply with threads from `position` on, or None."""
        if hazard := setting_hazard(dialect, self.binlog_format, self.domain, domain):
            return hazard
        if self.logs_statements:
            return STATEMENTS
        lagging_domains = [gtid.domain for gtid in self.executed.position().values() if not position.reaches(gtid)]
        return None if self.has_only_rows_after(position) and len(lagging_domains) < 2 else BACKLOG


type ApplySource = SourceLog | Dialect | Hazard
"""The facts on which a replica's workers depend: a MariaDB source's binlog, a MySQL source's release, or the hazard of
the write sets that someone else has chosen for a standby's source.
"""


def apply_source(state: LogState, variables: Mapping[str, object] | None = None) -> ApplySource | None:
    """Describe the source of a cluster's log, or return None if the log does not tell. See also `SourceLog.of`."""
    version = state.metadata.source.version
    if version and not (dialect := Dialect.of(version)).is_mariadb:
        return _external_write_sets(state, dialect) or dialect
    return SourceLog.of(state, variables)


def _external_write_sets(state: LogState, dialect: Dialect) -> Hazard | None:
    """Return the hazard of the write sets of a standby's source, which Kingbus may not turn off."""
    stored = stored_variables(state.metadata) if state.metadata.settings.standby else None
    values = {} if stored is None else stored.global_values
    if values.get(DEPENDENCY_TRACKING) in (None, "COMMIT_ORDER"):
        return None
    if hazard := write_set_hazard(dialect, str(values.get(FORMAT))):
        return replace(hazard, remedy=f"set {DEPENDENCY_TRACKING} = 'COMMIT_ORDER' on the source")
    return None
