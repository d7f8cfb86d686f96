"""Puts the edits in a cluster's directory into effect."""

from dataclasses import dataclass

from kingbus_node.jobs.cluster_files.apply.difference import FileDifference
from kingbus_node.jobs.cluster_files.apply.rollout import Rollout, RolloutOptions
from kingbus_node.jobs.context import JobContext


@dataclass(frozen=True, slots=True)
class NodeUpdate:
    """The delivery to one node. `host` is None for a node that reads the directory's shared files."""

    name: str
    host: str | None
    sent: list[str]
    removed: list[str]


@dataclass(frozen=True, slots=True)
class ApplyResult:
    nodes: list[NodeUpdate]
    work_left: list[str]
    dry_run: bool


def apply_files(context: JobContext, request: RolloutOptions) -> ApplyResult:
    """Bring the files to every node that can be reached. Raises what `Rollout` does."""
    with Rollout.open(
        context.cluster.path, context.client, context.observer, require_all=False, options=request
    ) as rollout:
        left = rollout.apply()
    nodes = []
    for node in rollout.nodes:
        # A node has no delivery if it runs from the cluster's directory, so nothing is sent to it.
        difference = FileDifference() if node.delivery is None else node.delivery.difference
        nodes.append(NodeUpdate(node.name, node.host or None, difference.send, difference.remove))
    return ApplyResult(nodes, left, context.dry_run)
