"""The operator's part in the Service ``<name>-read``, whose addresses are otherwise the leader's."""

from collections.abc import Iterator

from kingbus_node.util.problems import Problem
from kingbus_operator.build.common import Inputs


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
