"""Empties a server for ``candidates add --replace``.

One connection checks the server, lists its data and drops that. So if another server takes the address meanwhile, as a
recreated pod does, the command fails instead of emptying it.
"""

from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.databases import drop_databases, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position, reset_gtids
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.attach import stop_writes
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use
from kingbus_node.jobs.copies.server_ids import refuse_source
from kingbus_node.jobs.recovery.rewind.discarding import DiscardedData
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


def has_cluster_history(session: DbaSession, cluster: ClusterView) -> bool:
    """Return whether a server of the cluster's flavor may have got its data from the cluster's sources, or was one.
    Raises ServerError.
    """
    gtids = read_gtids(session)
    # A MariaDB server is known by its server_id, which it keeps when it loses its disk. So if it has no GTIDs although
    # the cluster has some, it has none of the cluster's data, even if it was once the source.
    if cluster.executed and not (gtids.executed or gtids.applied or session.dialect.has_server_uuid):
        return False
    # A former source shares no GTIDs with the cluster if it failed before the cluster had its first transaction.
    return cluster.was_source(read_identity(session)) or compare(gtids, cluster.state).shares_history()


class Replacement:
    """Deletes the data of a server that replicates from nobody. Call `confirm`, and then `empty`.

    Methods raise OperationError, ServerError and AdminError.
    """

    def __init__(self, session: DbaSession, cluster: ClusterView) -> None:
        """Refuse a server that must not be emptied."""
        self._session = session
        self._cluster = cluster
        self._name = session.address
        self._check()
        self._listed = self._describe()

    def _check(self) -> None:
        """Refuse if the cluster may need the server's data, if it is in use, or if it has errant transactions."""
        session = self._session
        cluster = self._cluster
        cluster.refresh()
        if cluster.state.metadata.promotion is not None or cluster.client.status().source.state != "connected":
            raise OperationError(
                f"the cluster has no working source, so it may need the data of {self._name}",
                Reason.BUSY,
                advice=Message("See ", suggest("status")),
            )
        refuse_source(session, session.variables(), cluster)
        refuse_if_in_use(session, session.variables(), [cluster.source], Use.FENCED)
        # The transactions of an unrelated server are not errant: they are the data that the user wants deleted.
        if has_cluster_history(session, cluster) and (errant := cluster.errant_gtids(session, read_position(session))):
            raise OperationError(
                f"{self._name} has this cluster's data, and transactions that the cluster lacks: {errant}",
                Reason.POSITION,
                advice=Message(
                    "Run ", cluster.rebuild_command(self._name), ", which first saves them, or tells you how to"
                ),
            )

    def _describe(self) -> list[str]:
        """Return a line for each database and for the binlogs. A write to the server changes these lines."""
        session = self._session
        rows = session.query("SELECT TABLE_SCHEMA, COUNT(*) FROM information_schema.TABLES GROUP BY 1")
        tables = {row[0]: row[1] for row in rows}
        counts = {name: int(tables.get(name) or 0) for name in list_databases(session)}
        lines = [f"the database {name}, with {n} table{'' if n == 1 else 's'}" for name, n in counts.items()]
        return [*lines, f"its binlogs, with {read_position(session) or 'no GTIDs'}"]

    def confirm(self, context: JobContext, options: FillOptions) -> None:
        """List what the server will lose, and raise OperationError unless the user agrees."""
        self._session.observer.note(f"{self._name} will get the source's data and accounts, and lose:")
        for line in self._listed:
            self._session.observer.note(f"  {line}")
        discarded = DiscardedData(context, self._session, self._cluster, options)
        discarded.announce()
        # A former member of this cluster may have data of its own that was written outside the binlog.
        if has_cluster_history(self._session, self._cluster):
            discarded.refuse_if_unlogged()
        if not context.confirm(f"Delete all data on {self._name}?"):
            raise OperationError(
                f"{self._name} was not replaced",
                Reason.NOT_CONFIRMED,
                advice="To replace it without a confirmation prompt, add --yes",
            )

    def empty(self) -> None:
        """Check the server again, and delete its data, unless it was written to since its data was listed."""
        session = self._session
        session.lock_for_changes()  # from now on, it is not promoted
        self._check()
        if self._describe() != self._listed:
            raise OperationError(
                f"{self._name} was written to meanwhile, so it may be in use. Its data was not deleted",
                Reason.IN_USE,
                advice="Check the address, stop its clients, and try again",
            )
        session.observer.step(f"Delete the data on {self._name}")
        stop_writes(session)
        reset_gtids(session)  # first, so that what an interruption leaves does not look like a whole copy
        drop_databases(session)
