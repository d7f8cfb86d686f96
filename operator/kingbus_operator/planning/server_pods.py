"""Tells the leader which pod has which address, so that it can name the pod in the endpoints that it writes.

Service meshes need an endpoint's ``targetRef``, and ``externalTrafficPolicy: Local`` needs its ``nodeName``. The leader
may not read pods, and must not wait for the operator in a failover. So the candidates' pods are described in advance.
"""

import json
from collections.abc import Iterator

from kingbus_operator.build.common import PODS_ANNOTATION, Inputs
from kingbus_operator.planning.actions import DescribeServerPods
from kingbus_operator.planning.observed import Observed, dig


def describe_server_pods(inputs: Inputs, observed: Observed) -> Iterator[DescribeServerPods]:
    """Update the annotation of each EndpointSlice that the leader fills in."""
    fields = {
        ip: {
            "nodeName": pod.node,
            "targetRef": {"kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid},
        }
        for pod in observed.server_pods
        for ip in pod.ips
    }
    wanted = json.dumps(fields, sort_keys=True)
    for name in inputs.routed_services:
        live = observed.objects.get(("EndpointSlice", name))
        if live is not None and (dig(live, "metadata", "annotations", PODS_ANNOTATION) or "{}") != wanted:
            yield DescribeServerPods(name, wanted)
