"""Notices a spec that leaves out the current source, as after a typing error in a candidate's name.

With failover, only a promotion may move the source, because only that fences the former one. A switch to a listed
server would leave two servers writable, and the nodes would no longer manage one of them.
"""

from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.types import Source
from kingbus_operator.build.configmap import address
from kingbus_operator.planning.observed import NodeView, Observed


def unlisted_source(spec: Source, leader: NodeView) -> str | None:
    """Return the address of the source that the leader manages, if the spec does not list it."""
    if not spec.has_failover or not leader.source.configured or not _manages_source(leader):
        return None
    source = leader.source.configured[0]
    return None if source in map(address, spec.servers) else source


def _manages_source(leader: NodeView) -> bool:
    if leader.is_standby:
        return False
    if leader.protected is None or leader.protected[0] == "off":
        return False  # failover is only being turned on
    if leader.archive is not None and leader.archive.awaits_source:
        return False
    # The first address of a new cluster may be wrong, and can be corrected.
    return bool(leader.executed) or leader.source.state == "connected" or leader.source_change is not None


def is_handing_over(source: str, observed: Observed) -> bool:
    """Return whether the source's pod is stopping, as when one change scales in its StatefulSet and the list."""
    return any(pod.terminating and source.startswith(f"{pod.name}.") for pod in observed.server_pods)


def unlisted_source_problem(source: str) -> Problem:
    summary = (
        f"the current source {source} is in neither source.endpoints nor source.failover.candidates, so the cluster "
        "keeps its source and its settings"
    )
    advice = Message(
        "List that address again. To remove the server on purpose, first run ",
        suggest("source promote"),
        ", which fences it",
    )
    return Problem("SourceNotListed", summary, advice=advice)
