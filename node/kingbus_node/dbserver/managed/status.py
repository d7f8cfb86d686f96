"""The result of polling a server, and the settings with which a server starts fenced."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.access import Access
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.semi_sync import SemiSync
from kingbus_node.dbserver.init_connect import FENCE_INIT_CONNECT
from kingbus_node.dbserver.managed.database_list import DatabaseList
from kingbus_node.dbserver.managed.lost_accounts import VisibleAccounts
from kingbus_node.dbserver.managed.parallel_state import ParallelState
from kingbus_node.dbserver.managed.requirements import semi_sync_risks
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.markers import Mark
from kingbus_node.util.problems import Text

MARIADB_START_FENCED: Final[Mapping[str, str]] = {"read_only": "ON", "init_connect": FENCE_INIT_CONNECT}
"""The options with which MariaDB starts fenced."""
MARIADB_START_WITH_SEMI_SYNC: Final[Mapping[str, str]] = {
    name: value.strip("'") for name, value in Dialect(Flavor.MARIADB, "").semi_sync_settings.items()
}
"""The options with which a restarted MariaDB holds the commits of accounts that pass its fence."""
START_FENCED_ADVICE: Final[Mapping[Flavor, str]] = {
    Flavor.MYSQL: "SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON",
    Flavor.MARIADB: (
        f'put read_only = 1 and init_connect = "{FENCE_INIT_CONNECT}" into its my.cnf, and restart it. If it has an '
        "init_connect of its own, add a semicolon and that to the value"
    ),
}
FILTERED: Final = "filters writes out of its binlog"


@dataclass(frozen=True, slots=True)
class PolledServer:
    """The facts that one poll has read from a server."""

    dialect: Dialect
    identity: ServerIdentity
    access: Access
    semi_sync: SemiSync
    gtids: ServerGtids  # read after `semi_sync`, so they include every commit that it counts
    upstream: Upstream | None  # None if it is no replica
    has_list: bool | None  # MySQL has a list of sources to fail over to; None if it was not read
    mode_changed: bool  # the access mode has changed since the server started
    starts_fenced: bool | None  # fenced after a restart; None if a change of mode has hidden the startup setting
    unproven_boot: int | None
    """Start time (Unix seconds) of a MySQL server that shows no sign of reading option files. With ``--no-defaults`` it
    would ignore ``SET PERSIST``, and that cannot be distinguished from an empty my.cnf.
    """
    boot: int  # when it started, in Unix seconds of its own clock
    uptime: int  # seconds
    scheduler_on: bool  # the event scheduler is on
    disabled_events: tuple[str, ...] | None  # the scheduled events that are not enabled; None if they cannot be listed
    connections: int  # Threads_connected
    max_connections: int
    unfinished: bool  # see `has_unfinished_work`
    is_drained: bool  # an administrator is about to stop it: see `facts.drain`
    is_held: bool  # see `is_held_by_command`
    marks: tuple[Mark, ...]  # why its data cannot be trusted; the graver one first
    purged: GtidSet | None  # MySQL's gtid_purged, which an imported dump adds to
    ignores_errors: bool  # see `requirements.unsafe_applier_settings`
    has_lossy_flush: bool  # see `LOSSY_FLUSH`
    syncs_binlog: bool  # at each commit
    repeated_gtid: str  # a transaction that it has applied twice, or '': see `repeated_transactions`
    prepared_xa: frozenset[str] | None  # InnoDB's ids of its prepared XA branches; None unless a fenced MySQL replica
    blockers: tuple[Text, ...]  # why it cannot be the source; includes `binlog_filters`
    other_readers: tuple[str, ...]  # a message about other readers of its binlog, if there are any
    binlog_filters: tuple[str, ...]
    """A message about its binlog filters. Reading them can hang, so only the routine polls have it."""
    backup: str  # why a running backup keeps this replica from stopping replication; empty if none does
    stopping: str  # why a STOP REPLICA from Kingbus is waiting; empty if none is running
    databases: DatabaseList | None = None  # read before `gtids`; None if they cannot all be listed
    quick_skip: str = ""  # see `SkipReader.read`. Only the routine polls have it
    has_few_workers: bool = False  # see `parallel_apply.has_few_workers`
    may_skip_cascades: bool = False  # see `cascades`
    hostname: str = ""
    privileges: frozenset[str] = frozenset()  # the admin account's global ones
    visible_accounts: VisibleAccounts = VisibleAccounts.NONE
    lost_accounts: tuple[str, ...] = ()  # see `read_lost_accounts`. Only the routine polls have it
    parallel: ParallelState = field(default_factory=ParallelState)

    @property
    def commits_waiting(self) -> bool:
        """Whether commits are waiting for an acknowledgement."""
        return self.semi_sync.waiting > 0

    @property
    def has_applier_error(self) -> bool:
        return self.upstream is not None and self.upstream.applier_error != 0

    @property
    def is_full(self) -> bool:
        return self.connections >= self.max_connections

    @property
    def out_of_connections(self) -> bool:
        """Whether waiting commits have used up max_connections, so that the cluster cannot connect to acknowledge."""
        return self.commits_waiting and self.is_full

    @property
    def semi_sync_enforced(self) -> bool:
        """Whether every commit waits for a semi-sync acknowledgement, without a timeout."""
        return not any(semi_sync_risks(self.semi_sync))

    @property
    def risks(self) -> tuple[Text, ...]:
        """The reasons why clients may see commits that the cluster lacks. Fencing ends all but `binlog_filters`."""
        return (*semi_sync_risks(self.semi_sync), *self.other_readers, *self.binlog_filters)

    @property
    def is_unopened(self) -> bool:
        """Whether it has been fenced since its start. A restart turns semi-sync off, but no client has got in."""
        return self.access.is_fenced and self.access.is_read_only and not self.mode_changed
