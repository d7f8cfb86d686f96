"""Compares a server with a source instead of the log, to tell whether it descends from that source."""

from dataclasses import dataclass

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity


@dataclass(frozen=True, slots=True)
class Lineage:
    """The origin of a server's transactions."""

    is_shared: bool  # the source has some of them
    has_own: bool  # it has written some itself; on MySQL, only those count that the source lacks
    has_foreign: bool  # it has replicated some that the source lacks


def trace_lineage(server: ServerGtids, identity: ServerIdentity, source: ServerGtids) -> Lineage:
    """Compare servers of one flavor. Read `server` before `source`, so that a replica is never ahead."""
    if isinstance(server.executed, GtidSet):
        extra = source.lacks(server.executed)
        own = extra.written_by(identity.name)
        return Lineage(is_shared=extra != server.executed, has_own=bool(own), has_foreign=extra != own)
    gtids = [*server.applied, *server.executed]
    extras = [gtid for gtid in gtids if source.lacks(MariadbState([gtid]))]
    source_domains = MariadbState.expect(source.executed).position()  # an idle domain may have been deleted there
    return Lineage(
        is_shared=len(extras) < len(gtids),
        has_own=identity.name in server.executed.writers(),
        has_foreign=any(gtid.server != identity.server_id and gtid.domain in source_domains for gtid in extras),
    )
