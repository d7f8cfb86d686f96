"""The CRD on a real API server: validation, defaults, and error messages that say what to do."""

import pytest
from support.kube.api import Namespace, minimal_cluster, with_field
from support.kube.invalid_specs import INVALID_CREATES, INVALID_UPDATES, UUID, one_user

from kingbus_operator.api.types import Cluster, Json, Reclaim
from kingbus_operator.planning.observed import dig


def test_minimal_manifest_is_accepted_and_defaulted(namespace: Namespace) -> None:
    made = namespace.post(minimal_cluster())

    assert dig(made, "spec", "source", "start", "from") == "Earliest"
    assert dig(made, "spec", "source", "tls", "mode") == "Preferred"
    assert dig(made, "spec", "source", "endpoints", 0, "port") == 3306
    assert dig(made, "spec", "storage", "retention", "maxAge") == "7d"
    assert dig(made, "spec", "services", "leader", "type") == "ClusterIP"
    assert dig(made, "spec", "paused") is False
    cluster = Cluster.parse(made)
    assert cluster.spec.monitoring.pod_monitor
    assert cluster.spec.storage.reclaim is Reclaim.RETAIN


def test_spec_fields_are_not_pruned(namespace: Namespace) -> None:
    body = minimal_cluster()
    fields: list[tuple[str, object]] = [
        ("spec.image", "registry.example/kingbus:1"),
        ("spec.source.tls", {"mode": "VerifyCA", "secretRef": {"name": "ca"}}),
        ("spec.source.start", {"from": "GtidSet", "gtidSet": "0-1-5"}),
        ("spec.access.tls", {"issuerRef": {"name": "issuer", "kind": "ClusterIssuer"}}),
        ("spec.storage.retention", {"maxAge": "7d", "maxBytes": "40Gi"}),
        ("spec.services", {"leader": {"type": "LoadBalancer", "annotations": {"a": "b"}}}),
        ("spec.resources", {"requests": {"cpu": "500m"}}),
        ("spec.affinity", {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": []}}),
        ("spec.tolerations", [{"key": "a", "operator": "Exists"}]),
        ("spec.topologySpreadConstraints", [{"maxSkew": 1, "topologyKey": "zone"}]),
        ("spec.nodeSelector", {"disk": "ssd"}),
        ("spec.podAnnotations", {"a": "b"}),
        ("spec.podLabels", {"team": "data"}),
        ("spec.priorityClassName", "high"),
        ("spec.paused", True),
    ]
    for path, value in fields:
        body = with_field(body, path, value)

    made = namespace.post(body)

    for path, value in fields:
        found = dig(made, *path.split("."))
        if isinstance(value, dict) and isinstance(found, dict):
            assert value.items() <= found.items() or path in ("spec.access.tls", "spec.services"), path
        else:
            assert found == value, path


@pytest.mark.parametrize(("path", "value", "message"), INVALID_CREATES)
def test_invalid_manifest_is_rejected_with_advice(namespace: Namespace, path: str, value: object, message: str) -> None:
    assert message in namespace.rejection(with_field(minimal_cluster(), path, value))


@pytest.mark.parametrize(("path", "value", "message"), INVALID_UPDATES)
def test_invalid_update_is_rejected_with_advice(namespace: Namespace, path: str, value: object, message: str) -> None:
    body = with_field(
        with_field(minimal_cluster(), "spec.storage.storageClassName", "fast"), "spec.source.flavor", "MySQL"
    )
    namespace.update(body)

    assert message in namespace.rejection(with_field(body, path, value))


def test_outdated_manifest_cannot_undo_a_change_of_candidates(namespace: Namespace) -> None:
    def manifest(*hosts: str, **fields: object) -> Json:
        candidates = {"candidates": [{"host": host} for host in hosts]} if hosts else {}
        return with_field(minimal_cluster(), "spec.source.failover", {"mode": "Manual", **candidates, **fields})

    namespace.update(manifest("db2"))
    namespace.update(manifest("db3"))
    namespace.update(manifest("db3", "db4", revision=2))
    for outdated in (manifest(), manifest("db3"), manifest("db3", revision=1), manifest("db3", revision=2)):
        assert "would undo `kubectl kingbus candidates`" in namespace.rejection(outdated)
    retired = with_field(manifest("db3", "db4", revision=2), "spec.source.endpoints", [{"host": "db0"}])
    assert "would undo `kubectl kingbus candidates`" in namespace.rejection(retired)
    namespace.update(manifest("db3", "db4", revision=2, after="20s"))
    assert dig(namespace.update(manifest(revision=3)), "spec", "source", "failover", "rejoin") == "Manual"
    namespace.update(manifest(revision=4, readReplicas=[{"host": "db5"}]))
    assert "To change readReplicas" in namespace.rejection(manifest(revision=3))


def test_revision_of_users_allows_other_changes_of_a_cluster_without_users(namespace: Namespace) -> None:
    def manifest(**access: object) -> Json:
        return with_field(minimal_cluster(), "spec.access", {"usersSecretRef": {"name": "users"}, **access})

    namespace.update(manifest(revision=2))
    namespace.update(manifest(revision=2, users=[], serverId=7))
    assert "would undo `kubectl kingbus users`" in namespace.rejection(manifest(revision=2, users=[{"name": "gone"}]))


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("spec.replicas", 5),
        ("spec.storage.size", "100Gi"),
        ("spec.storage.retention", {"maxAge": "1d12h", "maxBytes": "49Gi"}),
        ("spec.source.endpoints", [{"host": "other"}, {"host": "fd00::1", "port": 3307}]),
        ("spec.source.tls", {"mode": "Required"}),
        ("spec.paused", True),
        ("spec.image", "kingbus:2"),
        ("spec.archive", {"url": "s3://binlogs/orders", "interval": "1m30s"}),
    ],
)
def test_mutable_fields_can_be_updated(namespace: Namespace, path: str, value: object) -> None:
    namespace.update(minimal_cluster())

    made = namespace.update(with_field(minimal_cluster(), path, value))

    assert dig(made, "metadata", "generation") == 2


@pytest.mark.parametrize(
    "gtids", [f"{UUID}:1-5", f"{UUID}:1-5:7,\n{UUID}:tag:1-3", UUID.replace("-", "") + ":1", "0-1-5", "0-1-5, 1-2-7"]
)
def test_every_gtid_set_format_is_accepted(namespace: Namespace, gtids: str) -> None:
    namespace.post(with_field(minimal_cluster(), "spec.source.start", {"from": "GtidSet", "gtidSet": gtids}))


def test_scale_subresource_sets_replicas(namespace: Namespace) -> None:
    namespace.update(minimal_cluster())
    scale: Json = {"spec": {"replicas": 5}}

    namespace.run(lambda api: api.merge_patch("BinlogCluster", namespace.name, "orders/scale", scale))

    assert dig(namespace.get("BinlogCluster", "orders"), "spec", "replicas") == 5


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("spec.podLabels", {"a": "b"}),
        ("spec.podAnnotations", {"a": "b"}),
        ("spec.monitoring.labels", {"a": "b"}),
        ("spec.serviceAccountAnnotations", {"a": "b"}),
        ("spec.nodeSelector", {"a": "b"}),
        ("spec.resources", {"requests": {"cpu": "1"}}),
        ("spec.podTemplate", {"spec": {"nodeName": "a"}}),
        ("spec.services.leader.annotations", {"a": "b"}),
    ],
)
def test_map_field_can_be_emptied(namespace: Namespace, path: str, value: Json) -> None:
    """Server-side apply, which GitOps tools use, turns an emptied map into null."""
    namespace.update(with_field(minimal_cluster(), path, value))
    left = dig(namespace.update(with_field(minimal_cluster(), path, {})), *path.split("."))
    assert left in (None, {})


def test_table_filter_is_kept_and_can_be_removed_but_not_emptied(namespace: Namespace) -> None:
    def body(**fields: object) -> Json:
        return with_field(minimal_cluster(), "spec.access", one_user(**fields))

    def user(**fields: object) -> object:
        return dig(namespace.update(body(**fields)), "spec", "access", "users", 0)

    plain = user()
    assert isinstance(plain, dict)
    assert "keepTableIds" not in plain, "an earlier CRD refuses the field"
    tables = {"include": ["shop.*", "`a.b`.订单*"], "exclude": ["*.cards"], "skipGtids": [f"{UUID}:7", "0-1-5"]}
    account = {"user": "cdc", "passwordSecretRef": {"name": "orders-cdc"}}
    fields = {"tables": tables, "uncompressEvents": True, "keepTableIds": True, "queryAs": account}
    assert user(**fields) == plain | fields
    assert "empty or unknown field" in namespace.rejection(body(tables={}))
    assert user(tables={"include": ["a.b"]}) == plain | {"tables": {"include": ["a.b"]}}
    assert user() == plain


def test_null_query_as_counts_as_absent(namespace: Namespace) -> None:
    made = namespace.post(with_field(minimal_cluster(), "spec.access", one_user(queryAs=None)))
    assert Cluster.parse(made).spec.access.query_accounts == {}
