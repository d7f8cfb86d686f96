"""The result of polling a server, and its comparison with the log: errant and lost transactions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet, parse_uuid
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.init_connect import FENCE_INIT_CONNECT
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.markers import JOURNAL_SCHEMA as JOURNAL_SCHEMA
from kingbus_node.dbserver.markers import PROVISION_LOCK as PROVISION_LOCK

MARIADB_START_FENCED: Final[Mapping[str, str]] = {"read_only": "ON", "init_connect": FENCE_INIT_CONNECT}
"""The options with which MariaDB starts fenced."""
START_FENCED_ADVICE: Final[Mapping[Flavor, str]] = {
    Flavor.MYSQL: "SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON",
    Flavor.MARIADB: (
        f'put read_only = 1 and init_connect = "{FENCE_INIT_CONNECT}" into its my.cnf, and restart it. If it has an '
        "init_connect of its own, add a semicolon and that to the value"
    ),
}
FILTERED: Final = "filters writes out of its binlog"


@dataclass(frozen=True, slots=True)
class ServerStatus:
    """The result of one poll of a server."""

    flavor: Flavor
    version: str
    server_id: str
    identity: str
    access_mode: AccessMode
    executed: ExecutedSet  # the transactions in its binlog
    mode_changed: bool = False  # the access mode has changed since the server started
    starts_fenced: bool | None = True  # fenced after a restart; None if a change of mode has hidden the startup setting
    scheduler_on: bool = True  # the event scheduler is on
    committing: GtidSet = field(default_factory=GtidSet)  # MySQL's gtid_owned: about to be committed or applied
    applied: MariadbState = field(default_factory=MariadbState)  # MariaDB's gtid_slave_pos
    semi_sync_enforced: bool = True  # every commit waits for a semi-sync acknowledgement, without a timeout
    semi_sync: bool = False  # source-side semi-sync is enabled
    risks: tuple[str, ...] = ()  # why clients may see commits that the cluster lacks; includes `other_readers`
    is_filtered: bool = False  # it has a binlog filter: the only one of the `risks` that fencing does not end
    other_readers: tuple[str, ...] = ()  # a message about other readers of its binlog, if there are any
    blockers: tuple[str, ...] = ()  # why it cannot be the source
    upstream: Upstream | None = None
    has_list: bool | None = False  # MySQL has a list of sources to fail over to; None if it could not be read
    commits_waiting: bool = False  # commits are waiting for an acknowledgement
    # They also use up max_connections, so the cluster cannot connect to acknowledge them.
    out_of_connections: bool = False
    unacknowledged: int = 0  # the number of commits that returned to clients without an acknowledgement
    disabled_events: (
        tuple[str, ...] | None
    ) = ()  # the scheduled events that are not enabled; None if they cannot be listed
    read_only: bool = False
    backup: str = ""
    """Why a running backup keeps this replica from stopping replication; empty if none does."""
    stopping: str = ""
    """The reason why a STOP REPLICA from Kingbus is waiting; empty if none is running."""
    old_plugin: bool = False
    """True for MySQL's plugin rpl_semi_sync_master, whose variables have the old names."""
    unproven_boot: int | None = None
    """Start time (Unix seconds) of a MySQL server that shows no sign of reading option files. With ``--no-defaults`` it
    would ignore ``SET PERSIST``, and that cannot be distinguished from an empty my.cnf.
    """
    unfinished: bool = False
    """The server has `PROVISION_LOCK` or `JOURNAL_SCHEMA`, so its GTIDs may not describe its data."""

    def unapplied_gtids(self, log_gtids: ExecutedSet) -> str:
        if isinstance(log_gtids, GtidSet) and isinstance(self.executed, GtidSet):
            return str(log_gtids - self.executed)
        assert isinstance(log_gtids, MariadbState)
        assert isinstance(self.executed, MariadbState)
        newest = log_gtids.position().values()
        # Idle domains can be deleted from a server's state, so ignore unknown ones, unless all are unknown.
        known = [gtid for gtid in newest if self.executed.newest(gtid.domain) or self.applied.newest(gtid.domain)]
        return ",".join(str(gtid) for gtid in known or newest if not self._has(gtid))

    def lost_gtids(self, log_gtids: ExecutedSet) -> str:
        """Return the GTIDs in `log_gtids` that a source has lost, as text. Commits that wait for an ack are not
        lost.
        """
        return self.unapplied_gtids(log_gtids - self.committing if isinstance(log_gtids, GtidSet) else log_gtids)

    def _has(self, gtid: MariadbGtid) -> bool:
        applied = self.applied.newest(gtid.domain)
        return self._wrote(gtid) or (applied is not None and applied.sequence >= gtid.sequence)

    def lost_own_writes(self, log_gtids: ExecutedSet) -> str:
        """Return the GTIDs in `log_gtids` that this server wrote and then lost, as text. Replication would skip
        them.
        """
        if isinstance(log_gtids, GtidSet) and isinstance(self.executed, GtidSet):
            return str(
                (log_gtids - self.executed - self.committing).only(parse_uuid(self.identity.removeprefix("uuid:")))
            )
        assert isinstance(log_gtids, MariadbState)
        server_id = int(self.server_id)
        return ",".join(str(gtid) for gtid in log_gtids if gtid.server == server_id and not self._wrote(gtid))

    def _wrote(self, gtid: MariadbGtid) -> bool:
        assert isinstance(self.executed, MariadbState)
        return (self.executed.last_sequence(gtid.domain, gtid.server) or 0) >= gtid.sequence

    def errant_gtids(self, log_gtids: ExecutedSet, unlogged: GtidSet) -> str:
        """Return the errant transactions (those not in `log_gtids`), as text. For `unlogged`, see `unlogged_gtids`."""
        if isinstance(log_gtids, GtidSet) and isinstance(self.executed, GtidSet):
            return str((self.executed | self.committing) - log_gtids - unlogged)
        assert isinstance(log_gtids, MariadbState)
        assert isinstance(self.executed, MariadbState)
        errant = []
        for gtid in self.executed:
            last = log_gtids.last_sequence(gtid.domain, gtid.server)
            if last is None or last < gtid.sequence:
                first = gtid if last is None else gtid._replace(sequence=last + 1)
                errant.append(str(gtid) if first == gtid else f"{first} to {gtid}")
        return ",".join(errant)
