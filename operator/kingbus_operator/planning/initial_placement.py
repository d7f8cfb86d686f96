"""Resolves ``storage.initialStorageClassName`` and ``initialNodeSelector``, which bind only a new cluster.

The database chart passes its values on in these fields. It cannot tell an installation from an upgrade when Argo CD
renders it, and its earlier releases gave the nodes neither value.
"""

from dataclasses import replace

from kingbus_operator.api.types import Cluster, Json, PodTemplate, Spec, Storage
from kingbus_operator.build.statefulset import merge_additions
from kingbus_operator.planning.observed import Observed, dig


def with_initial_placement(cluster: Cluster, observed: Observed) -> Cluster:
    """Return the cluster with both fields replaced by the settings that they stand for."""
    spec = _with_node_selector(cluster.spec, observed)
    return replace(cluster, spec=spec.model_copy(update={"storage": _with_storage_class(spec.storage, observed)}))


def _with_storage_class(storage: Storage, observed: Observed) -> Storage:
    name: object = storage.initial_storage_class_name
    if observed.statefulset is not None:  # its claim template cannot change
        name = dig(observed.statefulset, "spec", "volumeClaimTemplates", 0, "spec", "storageClassName")
    chosen = {"storage_class_name": storage.storage_class_name or name, "initial_storage_class_name": None}
    return storage.model_copy(update=chosen)


def _with_node_selector(spec: Spec, observed: Observed) -> Spec:
    labels = spec.initial_node_selector
    spec = spec.model_copy(update={"initial_node_selector": None})
    if not labels or spec.node_selector is not None:
        return spec
    is_new = observed.statefulset is None and not observed.pods and not observed.claims
    if is_new or dig(observed.statefulset, "spec", "template", "spec", "nodeSelector") == labels:
        return spec.model_copy(update={"node_selector": labels})
    # A pod whose volume is tied to another host could never start with that selector.
    matches = [{"key": key, "operator": "In", "values": [value]} for key, value in sorted(labels.items())]
    terms = [{"weight": 100, "preference": {"matchExpressions": matches}}]
    preference: Json = {"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": terms}}}
    template = spec.pod_template or PodTemplate()
    template = template.model_copy(update={"spec": merge_additions(template.spec or {}, preference)})
    return spec.model_copy(update={"pod_template": template})
