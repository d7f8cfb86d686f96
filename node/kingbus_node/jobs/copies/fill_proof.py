"""Tells the cluster that a filled server equals the source, which spares the leader a second comparison."""

import time
from typing import Final

from kingbus_node.api.connection import AdminError
from kingbus_node.archive.backups import is_backup_id
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.report import FillReport, Proof
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

_LEADER_WAIT: Final = 60.0  # seconds, in which the leader logs in to a server that has just got its accounts
_BRIEF_LEADER_WAIT: Final = 5.0  # the same, where the leader can compare the server itself
_POLL_INTERVAL: Final = 0.3


def record_fill(session: DbaSession, cluster: ClusterView, report: FillReport, copied_at: float | None) -> None:
    """Record a fill as the server's comparison, if it is one. In a standby, also name the accounts that the server
    lacks. Raises OperationError and ServerError.

    `copied_at`: the `time.monotonic` before the copy was taken; None if an earlier run has taken it.
    """
    accounts = cluster.source_kind.uncopied_accounts(session)
    if accounts:
        session.observer.note(f"These accounts of the source differ on {session.address}: {'; '.join(accounts)}.")
    if not cluster.manages(session.address):
        return
    if report.proof is not Proof.EQUAL or not _is_proved(cluster, report.origin):
        if cluster.follows_cluster:
            verify = suggest("replicas verify", session.address)
            session.observer.note(Message(f"Before {session.address} can take over, compare it with ", verify, "."))
        return
    session.observer.step(f"Tell the cluster that {session.address} equals the source")
    identity = read_identity(session).key
    failure = None
    is_required = cluster.has_external_source
    for _ in polling(_LEADER_WAIT if is_required else _BRIEF_LEADER_WAIT, _POLL_INTERVAL, session.tick):
        seconds = time.time() if copied_at is None else time.monotonic() - copied_at
        try:
            cluster.client.record_comparison(
                identity, seconds, equal=True, clear_mark=False, uncopied_accounts=accounts
            )
        except AdminError as error:  # the leader has not polled the server yet, or is changing
            failure = error
        else:
            return
    if is_required:
        raise OperationError(
            f"the cluster has not recorded that {session.address} equals the source",
            Reason.UNFINISHED,
            cause=failure or "",
            advice=Message("See in ", suggest("status"), " whether the nodes can log in there, and run this again"),
        )


def _is_proved(cluster: ClusterView, origin: str) -> bool:
    """Return whether a copy's origin has the source's rows. That is not known of a backup, or of just any replica."""
    if origin == str(cluster.source):
        return True
    if origin in cluster.managed:
        return any(one.server == origin and one.proved for one in cluster.client.status().servers)
    # The user has named a server of the other cluster, which stands in for its nodes.
    return cluster.follows_cluster and not is_backup_id(origin)
