"""The operator's part in the Service ``<name>-read``, whose addresses are otherwise the leader's."""

from collections.abc import Iterator

from kingbus_node.util.problems import Problem
from kingbus_operator.build.common import Inputs
from kingbus_operator.planning.actions import Action, EmptyReadService
from kingbus_operator.planning.observed import Observed, dig
from kingbus_operator.planning.quorum import Quorum


def empty_stale_read_service(inputs: Inputs, observed: Observed, view: Quorum | None) -> Iterator[Action]:
    """Remove the addresses under a leader of an earlier release, which would not notice that a server is empty."""
    live = observed.objects.get(("EndpointSlice", inputs.names.read))
    leader = None if view is None else observed.pod(view.leader)
    is_stale = leader is not None and leader.node is not None and leader.node.ignores_reads
    if is_stale and not inputs.read_name_taken and dig(live, "endpoints"):
        yield EmptyReadService(inputs.names.read, str(dig(live, "metadata", "resourceVersion")))


def read_name_problems(inputs: Inputs) -> Iterator[Problem]:
    """Report a taken name only if the spec has a setting for reads, which shows that the Service is wanted."""
    failover = inputs.cluster.spec.source.failover
    is_wanted = failover.read_replicas or failover.max_read_lag or failover.read_from_source is not None
    if inputs.read_name_taken and is_wanted:
        summary = (
            f"the Service or EndpointSlice {inputs.names.read} belongs to another application, so this cluster has no "
            "address for reads"
        )
        yield Problem("NameTaken", summary, advice="delete it if it is not needed")
