"""Refuses a cluster whose nodes are too old for a rolling update.

Such nodes may reject this release's configuration, and this release's nodes refuse them as peers. So the operator
leaves the cluster as it is until an administrator has stopped all of its pods. They then start with this release.
"""

from typing import Final

from kingbus_node.util.last_release import OLDEST, is_too_old
from kingbus_node.util.problems import Problem
from kingbus_node.util.suggestions import shell_words
from kingbus_operator.planning.observed import Desired, Observed
from kingbus_operator.planning.updates import approval_command

NODES_TOO_OLD: Final = "NodesTooOld"


def old_nodes_problem(desired: Desired, observed: Observed) -> Problem | None:
    """Return the refusal, or None if the operator may change the cluster."""
    cluster = desired.cluster
    old = [pod.name for pod in observed.pods if pod.node is not None and is_too_old(pod.node.version or "0.0.0")]
    if not old and cluster.stalled_reason == NODES_TOO_OLD:  # a missed poll must not lift the refusal
        old = [pod.name for pod in observed.pods if pod.node is None]
    if not old:
        return None
    oldest = ".".join(map(str, OLDEST))
    summary = f"the operator does not change this cluster, because Kingbus is older than {oldest} in {', '.join(old)}"
    first = "Run" if cluster.spec.image is None else "Remove spec.image. Then run"
    advice = (
        f"{first} `{approval_command(desired)} && kubectl scale statefulset {shell_words(cluster.name)} "
        f"-n {shell_words(cluster.namespace)} --replicas=0`. All pods stop, and start again on their volumes with "
        f"{desired.image}. Commits with semi-sync wait meanwhile"
    )
    return Problem(NODES_TOO_OLD, summary, advice=advice)
