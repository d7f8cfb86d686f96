"""Checks the server from which a new replica is copied, and streams its dump."""

from collections.abc import Iterator
from typing import Final

from kingbus_node.archive.positions import Anchor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.jobs.copies.accounts import check_series
from kingbus_node.jobs.copies.attach import replicates_from
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.jobs.copies.dump_source import check_copyable, read_data_position
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.history import History, check_history, describe_unproven
from kingbus_node.jobs.copies.journal import unfinished_command, unfinished_error
from kingbus_node.jobs.copies.skipped import refuse_if_skipped
from kingbus_node.jobs.copies.source_binlog import read_anchor, refuse_unless_source
from kingbus_node.jobs.copies.sql_dump import PendingGtids
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words, suggest

_CHUNK: Final = 1 << 20


def check_donor(
    donor: DbaSession, recipient: DbaSession, cluster: ClusterView
) -> tuple[ExecutedSet, FilePosition | None]:
    """Return the donor's GTIDs, and also its binlog position if the source has no GTIDs.

    Raises OperationError unless the donor's data is that of the source at some point of the cluster's history.
    """
    name = donor.address
    earlier = cluster.state  # from before the donor's position is read; later steps refresh the cluster's
    if donor.dialect.flavor is not cluster.flavor:
        raise OperationError(
            f"{name} runs {donor.dialect.flavor}, but the source runs {cluster.flavor}",
            Reason.SETTINGS,
            advice="Name another server with --from",
        )
    check_series(recipient, f"a copy of {name}", donor.dialect.version, Reason.SETTINGS)
    check_copyable(donor, name, by_position=earlier.metadata.by_position)
    refuse_if_skipped(donor, name, earlier)
    identity = read_identity(donor)
    if identity.name == read_identity(recipient).name:
        raise OperationError(
            f"{name} and {recipient.address} are one server, or have the same server_uuid (server_id on MariaDB)",
            Reason.IN_USE,
            advice="Check both addresses",
        )
    _refuse_doubtful_data(donor, cluster)
    gtids = read_data_position(donor)
    # The source has no GTIDs, and only its own binlog positions mean anything in the cluster.
    if earlier.metadata.by_position:
        refuse_unless_source(name, identity, earlier)
        anchor = read_anchor(donor.login, name, read_binlog_end(donor), earlier)
        return gtids, _await_anchor(donor, cluster, anchor)
    if cluster.executed and not gtids:
        raise OperationError(f"{name} has none of the cluster's transactions", Reason.POSITION, advice="Check --from")
    is_source = identity.name == cluster.source_identity.name
    if not (gtids or is_source or replicates_from(donor, cluster)):
        # The source's data can be older than its first GTID, so an empty server has the same GTIDs as a copy.
        raise OperationError(
            f"{name} has no GTIDs and is not a replica of the cluster, so it may lack the source's data",
            Reason.POSITION,
            advice=f"Use --from {shell_words(cluster.source)}",
        )
    check_gtids(donor, cluster, gtids)
    return gtids, None


def _refuse_doubtful_data(donor: DbaSession, cluster: ClusterView) -> None:
    """Raise OperationError for a donor that may lack rows, whatever its GTIDs say."""
    name = donor.address
    if command := unfinished_command(donor):
        raise unfinished_error(command, name, advice="Use another server")
    if filtered := cluster.find_filtered(donor):
        raise OperationError(f"{name} {filtered.reason}", Reason.FILTERED, advice=filtered.advice("Use another server"))
    cluster.refuse_doubted_source(donor)
    if doubt := cluster.find_doubt(donor):
        advice = doubt.advice(name, cluster.source)
        raise OperationError(f"{name} must not be copied", Reason.DIFFERS, cause=f"it {doubt.reason}", advice=advice)


def check_gtids(server: DbaSession, cluster: ClusterView, gtids: ExecutedSet) -> History:
    """Raise OperationError unless a server's `gtids` are the cluster's, and the nodes have all that follow them."""
    name = server.address
    if beyond := cluster.errant_gtids(server, gtids):
        raise OperationError(
            f"{name} has {beyond}, which the cluster lacks",
            Reason.POSITION,
            cause="these are errant transactions, or it belongs to another cluster",
            advice="Use another server, or if this is the source, wait until the cluster has caught up",
        )
    if not cluster.can_continue(gtids):
        raise OperationError(
            f"{name} is so far behind that the cluster has purged the binlogs that it lacks",
            Reason.POSITION,
            advice="Use another server",
        )
    history = check_history(cluster.binlogs.read_from_gtid, cluster.state, server.login, name)
    # Only on MariaDB can the history stay unproven. A server without GTIDs has nothing to prove.
    if history is History.UNPROVEN and gtids:
        server.observer.note(describe_unproven(name))
    return history


def _await_anchor(donor: DbaSession, cluster: ClusterView, anchor: Anchor) -> FilePosition:
    """Return the anchor's position once the cluster has it. Raises OperationError."""
    if not cluster.has_anchor(anchor, donor.observer.check_interrupt):
        raise OperationError(
            f"the cluster does not have {anchor.position} as {donor.address} wrote it",
            Reason.POSITION,
            cause="it is behind, or that server was reset or restored",
            advice=Message("See ", suggest("status"), ", and try again"),
        )
    return anchor.position


class StreamedDump:
    """A dump of the donor, which starts when its first chunk is read."""

    def __init__(
        self, donor: DbaSession, cluster: ClusterView, options: FillOptions, *, by_position: bool = False
    ) -> None:
        """Check the server and the account. Raises OperationError and ServerError.

        `by_position` says that the source has no GTIDs, so that the dump needs a binlog position.
        """
        self._donor = donor
        self._cluster = cluster
        is_external = cluster.is_external(donor.address)
        self._dump = Dump(
            donor.login,
            donor.address,
            by_position=by_position,
            connections=options.connections,
            max_blocking_time=options.max_blocking_time,
            is_external=is_external,
        )
        self.at = FilePosition("<file of the dump>", 0) if by_position else None
        """With `by_position`, the position of the dump once it has ended; before that, a placeholder."""
        self.gtids: ExecutedSet | PendingGtids = PendingGtids()
        now = float(donor.value("SELECT UNIX_TIMESTAMP()"))
        self.sql = SqlDump(
            name=str(donor.address),
            size=0,
            taken=now,
            chunks=self._chunks,
            version=donor.dialect.version,
            fingerprints=lambda: self._dump.fingerprints,
            external_accounts=(lambda: self._dump.accounts) if is_external else None,
        )

    def _chunks(self) -> Iterator[bytes]:
        """Take the dump and yield its SQL. At the end, set `gtids` and `at`."""
        donor = self._donor
        earlier = self._cluster.state
        anchor = None
        with self._dump as dump:
            # The dump has a binlog position only if the source has no GTIDs.
            if dump.position is not None:
                anchor = read_anchor(donor.login, donor.address, dump.position, earlier)
            yield from dump.chunks(_CHUNK)
        for warning in dump.warnings:
            donor.observer.note(warning)
        if anchor is not None:
            self.at = _await_anchor(donor, self._cluster, anchor)
        self.gtids = dump.gtids
