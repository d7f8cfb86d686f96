"""The PodMonitor and PrometheusRule, created only if the Prometheus operator's CRDs are installed."""

import re
from functools import cache
from importlib.resources import files

import yaml

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Inputs, Names, labels, manifest, selector, with_metadata

GROUP = "monitoring.coreos.com"
_ANY_JOB = 'job=~".*"'
_CLUSTER_DOWN = "KingbusClusterDown"


def pod_monitor(inputs: Inputs) -> Json:
    """Build the PodMonitor ``<name>``, which scrapes every pod under a job named after the cluster."""
    names = inputs.names
    endpoint: Json = {
        "port": "admin",
        "path": "/metrics",
        "scheme": "https",
        "tlsConfig": {
            "ca": {"secret": {"name": names.tls_secret, "key": "ca.crt"}},
            "serverName": f"{names.cluster}.{names.namespace}.svc",
        },
    }
    spec: Json = {
        "jobLabel": "app.kubernetes.io/instance",
        "selector": {"matchLabels": selector(names.cluster)},
        "podMetricsEndpoints": [endpoint],
    }
    return _labelled_manifest(inputs, "PodMonitor", spec)


def prometheus_rule(inputs: Inputs) -> Json:
    """Build the PrometheusRule ``<name>``, with the alerts restricted to this cluster."""
    names = inputs.names
    matcher = f'namespace="{names.namespace}",job="{names.cluster}"'
    document = yaml.safe_load(_alerts().replace(_ANY_JOB, matcher))
    groups = document["groups"]
    for group in groups:
        group["name"] = f"{names.namespace}-{names.cluster}-{group['name']}"
        for rule in group["rules"]:
            if rule["alert"] == _CLUSTER_DOWN:
                rule["expr"] = _cluster_down(names, matcher)
    return _labelled_manifest(inputs, "PrometheusRule", {"groups": groups})


def _cluster_down(names: Names, matcher: str) -> str:
    """Return the expression for a cluster that has run, and of which no node answers, even if it has no targets left.

    The shared rules cannot tell such a cluster from a deleted one, whereas this rule is deleted with its cluster. Until
    Prometheus has reloaded, the sign of a deletion is an operator that is still active and no longer lists the cluster.
    """
    nodes = f"kingbus_build_info{{{matcher}}}"
    # The alert keeps itself active after the six hours. Its own range bridges a restart of Prometheus.
    active = f'ALERTS{{{matcher},alertname="{_CLUSTER_DOWN}"}}'
    listed = f'kingbus_operator_cluster_info{{cluster_namespace="{names.namespace}",cluster_name="{names.cluster}"}}'
    return (
        f"max by (namespace, job) (last_over_time({nodes}[6h]) or last_over_time({active}[6h]))\n"
        f"unless on () {nodes}\n"
        f"unless on () (\n"
        f"  (last_over_time({listed}[15m]) unless on () {listed})\n"
        f"    and on (job, instance) kingbus_operator_is_leader == 1\n"
        f")\n"
    )


def _labelled_manifest(inputs: Inputs, kind: str, spec: Json) -> Json:
    """Build an object with the labels of ``spec.monitoring``, by which a Prometheus selects it."""
    result = manifest(inputs, f"{GROUP}/v1", kind, inputs.cluster.name, spec=spec)
    return with_metadata(result, labels=(inputs.cluster.spec.monitoring.labels or {}) | labels(inputs.cluster.name))


@cache
def _alerts() -> str:
    text = files(__package__).joinpath("rules.yaml").read_text(encoding="utf-8")
    return re.sub(r"^#.*\n", "", text, flags=re.MULTILINE)
