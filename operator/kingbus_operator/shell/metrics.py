"""The operator's metrics, in Prometheus' text format."""

from collections import Counter as Count

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest

PHASES = ("Pending", "Running", "Progressing", "Degraded", "Paused")


class Metrics:
    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self.reconcile_seconds = Histogram(
            "kingbus_operator_reconcile_seconds",
            "Duration of one reconciliation of one cluster.",
            registry=self.registry,
        )
        self.reconcile_errors = Counter(
            "kingbus_operator_reconcile_errors_total", "Reconciliations that failed.", registry=self.registry
        )
        self.leading = Gauge(
            "kingbus_operator_is_leader", "Whether this operator holds the Lease and is active.", registry=self.registry
        )
        self.namespace_forbidden = Gauge(
            "kingbus_operator_namespace_forbidden",
            "1 if the operator has no permissions in a namespace that it is set to watch, and otherwise 0.",
            ["watched_namespace"],
            registry=self.registry,
        )
        self._clusters = Gauge(
            "kingbus_operator_clusters",
            "Clusters by phase, as counted by the active operator.",
            ["phase"],
            registry=self.registry,
        )
        self._managed = Gauge(
            "kingbus_operator_cluster_info",
            "1 for each cluster that the active operator manages, until the cluster is deleted.",
            ["cluster_namespace", "cluster_name"],  # Prometheus gives `namespace` that of the operator
            registry=self.registry,
        )
        self._phases: dict[tuple[str, str], str] = {}
        self._count()

    def set_phase(self, namespace: str, name: str, phase: str) -> None:
        self._phases[namespace, name] = phase
        self._managed.labels(namespace, name).set(1)
        self._count()

    def forget(self, namespace: str, name: str) -> None:
        if self._phases.pop((namespace, name), None) is not None:
            self._managed.remove(namespace, name)
        self._count()

    def reset_clusters(self) -> None:
        """Reset the number of clusters in each phase to zero, because this operator is no longer the active one."""
        self._phases.clear()
        self._managed.clear()
        self._count()

    def _count(self) -> None:
        counted = Count(self._phases.values())
        for phase in PHASES:
            self._clusters.labels(phase).set(counted[phase])

    def exposition(self) -> bytes:
        return generate_latest(self.registry)
