"""The PodMonitor and PrometheusRule, created only if the Prometheus operator's CRDs are installed."""

from __future__ import annotations

import re
from functools import cache
from importlib.resources import files

import yaml

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Inputs, labels, manifest, selector, with_metadata

GROUP = "monitoring.coreos.com"
_ANY_JOB = 'job=~".*"'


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
    groups: list[Json] = document["groups"]
    for group in groups:
        group["name"] = f"{names.namespace}-{names.cluster}-{group['name']}"
    return _labelled_manifest(inputs, "PrometheusRule", {"groups": groups})


def _labelled_manifest(inputs: Inputs, kind: str, spec: Json) -> Json:
    """Build an object with the labels of ``spec.monitoring``, by which a Prometheus selects it."""
    result = manifest(inputs, f"{GROUP}/v1", kind, inputs.cluster.name, spec=spec)
    return with_metadata(result, labels=(inputs.cluster.spec.monitoring.labels or {}) | labels(inputs.cluster.name))


@cache
def _alerts() -> str:
    text = files(__package__).joinpath("rules.yaml").read_text(encoding="utf-8")
    return re.sub(r"^#.*\n", "", text, flags=re.MULTILINE)
