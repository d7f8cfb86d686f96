"""Checks the server from which a new replica is copied, and streams its dump."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.provision.attach import replicates_from
from kingbus_node.provision.cluster import ClusterView
from kingbus_node.provision.dump import Dump
from kingbus_node.provision.dump_source import inspect_dump_source, read_gtids
from kingbus_node.provision.errors import ProvisionError, Reason
from kingbus_node.provision.fill import SqlDump
from kingbus_node.provision.journal import unfinished_command
from kingbus_node.provision.session import Session

_CHUNK: Final = 1 << 20


def check_donor(donor: Session, recipient: Session, cluster: ClusterView) -> ExecutedSet:
    """Return the donor's GTIDs. Raises ProvisionError unless it has exactly a part of the cluster's history."""
    name = donor.address
    if donor.flavor is not cluster.flavor:
        raise ProvisionError(f"{name} runs {donor.flavor}, but the source {cluster.flavor}", Reason.SETTINGS)
    if donor.version[:2] > recipient.version[:2]:
        raise ProvisionError(f"{name} is of a newer release series than {recipient.address}", Reason.SETTINGS)
    server = inspect_dump_source(donor.connection)
    identity = "server_id" if donor.is_mariadb else "server_uuid"
    if server.identity == recipient.value(f"SELECT @@{identity}"):
        raise ProvisionError(f"{name} and {recipient.address} are one server, or have one identity", Reason.IN_USE)
    if command := unfinished_command(donor):
        raise ProvisionError(f"`kingbus {command}` has not finished on {name}. Use another server", Reason.UNFINISHED)
    if filtered := cluster.find_filtered(donor):
        raise ProvisionError(f"{name} {filtered.describe('Use another server')}", Reason.FILTERED)
    gtids = read_gtids(donor.connection, donor.flavor)
    if beyond := cluster.errant_gtids(donor, gtids):
        raise ProvisionError(
            f"{name} has {beyond}, which the cluster lacks: these are errant transactions, or it belongs to another "
            "cluster. Use another server, or if this is the source, wait until the cluster has caught up",
            Reason.POSITION,
        )
    if cluster.executed and not gtids:
        raise ProvisionError(f"{name} has none of the cluster's transactions. Check --from", Reason.POSITION)
    is_source = server.identity == cluster.source_fact(identity)
    if not (gtids or is_source or replicates_from(donor, cluster)):
        # The source's data can be older than its first GTID, so an empty server has the same GTIDs as a copy.
        raise ProvisionError(
            f"{name} has no GTIDs and is not a replica of the cluster, so it may lack the source's data. Use --from "
            f"{cluster.source}",
            Reason.POSITION,
        )
    if not cluster.can_continue(gtids):
        raise ProvisionError(
            f"{name} is so far behind that the cluster has purged the binlogs that it lacks. Use another server",
            Reason.POSITION,
        )
    return gtids


class StreamedDump:
    """A dump of the donor, which starts when its first chunk is read."""

    def __init__(self, donor: Session) -> None:
        """Check the server, the account and the tool. Raises ProvisionError and SourceError."""
        self._dump = Dump(donor.login, donor.address)
        self._gtids: ExecutedSet | str = "<GTIDs of the dump>"
        self.sql = SqlDump(str(donor.address), 0, float(donor.value("SELECT UNIX_TIMESTAMP()")), self._chunks)

    def gtids(self) -> ExecutedSet | str:
        """Return the GTIDs of the dump once it has ended; before that, as in a dry run, a placeholder."""
        return self._gtids

    def _chunks(self) -> Iterator[bytes]:
        with self._dump as dump:
            yield from dump.chunks(_CHUNK)
        self._gtids = dump.gtids
