"""The manifests that the operator builds: node configuration, pod template, Services, RBAC and monitoring."""

from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from support.paths import ROOT
from unit.operator.builders import built, inputs

from kingbus_node.config.loader import parse
from kingbus_node.config.schema import Config
from kingbus_node.serve.sql.privileges import Privilege
from kingbus_node.serve.users import load_users
from kingbus_operator.api.quantity import quantity
from kingbus_operator.api.types import Json
from kingbus_operator.api.types import Privilege as Offered
from kingbus_operator.build.common import Inputs
from kingbus_operator.build.configmap import FILE, USERS, config_digest, users_file
from kingbus_operator.build.objects import objects
from kingbus_operator.build.statefulset import pod_template, template_version
from kingbus_operator.kube.resources import OPTIONAL
from kingbus_operator.planning.difference import differences, with_digest
from kingbus_operator.planning.observed import dig


def node_config(given: Inputs, pod: str = "orders-1") -> Config:
    """Parse the configuration file and environment as a node does. Raises if the node would not start."""
    text = str(dig(built(given, "ConfigMap", "orders-config"), "data", FILE))
    environment = {}
    for variable in dig(built(given, "StatefulSet"), "spec", "template", "spec", "containers", 0, "env"):  # type: ignore[attr-defined]
        environment[variable["name"]] = str(variable.get("value", pod)).replace("$(POD_NAME)", pod)
    return parse(yaml.safe_load(text), Path("/etc/kingbus/config"), environment)


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"source__flavor": "MariaDB", "source__start": {"from": "GtidSet", "gtidSet": "0-1-5"}},
        {"source__tls": {"mode": "VerifyIdentity", "secretRef": {"name": "ca"}}},
        {"source__endpoints": [{"host": "fd00::1"}, {"host": "b", "port": 3307}]},
        {"source__compression": ["zstd", "zlib", "uncompressed"]},
        {"source__semiSync": False, "access__tls": {"require": True, "secretRef": {"name": "mine"}}},
        {"source__failover": {"mode": "Manual", "candidates": [{"host": "db2"}], "adminSecretRef": {"name": "a"}}},
        {"storage__size": "1Gi", "storage__retention": {"maxAge": "1d12h", "keepForReplicas": False}},
        {"storage__retention": {"maxAge": "30m", "keepForReplicasFor": "5m"}},
        {"storage__size": "1.5Ti", "storage__retention": {"maxBytes": "1000G"}},
        {"archive": {"url": "s3://binlogs/orders"}},
        {"archive": {"url": "file:///mnt/binlogs/", "interval": "24h"}},
    ],
)
def test_a_node_accepts_its_configuration(changes: dict[str, object]) -> None:
    config = node_config(inputs(**changes))

    assert config.node.name == "orders-1"
    assert str(config.raft.advertise) == "orders-1.orders-nodes.default.svc:7401"
    assert str(config.raft.listen) == "0.0.0.0:7401", "it waits for an order, or to be added"
    assert config.raft.tls.ca is not None
    assert config.admin.token_file == Path("/etc/kingbus/admin/token")


def test_nodes_listen_on_ipv6_in_ipv6_cluster() -> None:
    config = node_config(replace(inputs(), listen_host="[::]"))
    assert [str(where.listen) for where in (config.raft, config.serve, config.admin)] == [
        "[::]:7401",
        "[::]:3306",
        "[::]:8080",
    ]


def test_source_client_certificate_is_used_if_present() -> None:
    given = inputs(source__tls={"mode": "Required", "secretRef": {"name": "mine"}})
    assert node_config(given).source.tls.cert is None
    assert node_config(replace(given, source_certificate=True)).source.tls.cert is not None


def test_source_public_key_is_used_if_present() -> None:
    given = inputs()
    assert node_config(given).source.public_key_file is None
    source = node_config(replace(given, source_key=True)).source
    assert source.public_key_file == Path("/etc/kingbus/source/publicKey")
    assert source.public_key_file.parent == source.password_file.parent  # type: ignore[union-attr]


def test_source_compression_is_off_by_default() -> None:
    assert node_config(inputs()).source.compression == ("uncompressed",)
    assert node_config(inputs(source__compression=["zstd", "zlib"])).source.compression == ("zstd", "zlib")


def test_config_does_not_depend_on_the_number_of_pods() -> None:
    assert node_config(inputs()) == node_config(replace(inputs(), replicas=5))


def test_every_file_of_the_configuration_is_mounted() -> None:
    given = inputs(source__tls={"mode": "VerifyCA", "secretRef": {"name": "ca"}}, access__usersSecretRef={"name": "u"})
    config = node_config(given)
    container = dig(built(given, "StatefulSet"), "spec", "template", "spec", "containers", 0)
    mounts = [Path(mount["mountPath"]) for mount in dig(container, "volumeMounts")]  # type: ignore[attr-defined]
    for file in (config.serve.users_file, config.source.user_file, config.source.tls.ca, config.raft.tls.key):
        assert file is not None
        assert any(file.is_relative_to(mount) for mount in mounts), file


ARCHIVE: Json = {
    "url": "s3://binlogs/orders",
    "endpoint": "https://minio.minio:9000",
    "region": "eu-central-1",
    "credentialsSecretRef": {"name": "orders-archive"},
    "tls": {"secretRef": {"name": "orders-archive-ca"}},
    "interval": "1m30s",
    "encryption": {"keySecretRef": {"name": "orders-archive-key"}},
}


def test_archive_settings_and_secrets_reach_nodes() -> None:
    given = inputs(archive=ARCHIVE)
    archive = node_config(given).archive
    assert (archive.url, archive.endpoint) == (ARCHIVE["url"], ARCHIVE["endpoint"])
    assert (archive.region, archive.interval) == ("eu-central-1", 90)
    mounts = dig(built(given, "StatefulSet"), "spec", "template", "spec", "containers", 0, "volumeMounts")
    assert isinstance(mounts, list)
    volumes = dig(built(given, "StatefulSet"), "spec", "template", "spec", "volumes")
    assert isinstance(volumes, list)
    secrets = {volume["name"]: volume["secret"] for volume in volumes if "secret" in volume}
    names = {mount["mountPath"]: secrets[mount["name"]] for mount in mounts if mount["name"] in secrets}
    for file, secret in (
        (archive.credentials_file, "orders-archive"),
        (archive.encryption.key_file, "orders-archive-key"),
        (archive.tls.ca, "orders-archive-ca"),
    ):
        assert file is not None
        found = names[str(file.parent)]
        assert (found["secretName"], found["optional"]) == (secret, True), "replicas are served without it, too"
    assert secrets["archive-tls"]["items"] == [{"key": "ca.crt", "path": archive.tls.ca.name}], "and no private key"


def test_an_archive_without_region_or_tls_leaves_both_out() -> None:
    """AWS_REGION then applies, and no pod restarts for a new default."""
    text = dig(built(inputs(archive={"url": "s3://binlogs/orders"}), "ConfigMap", "orders-config"), "data", FILE)
    assert yaml.safe_load(text)["archive"] == {"url": "s3://binlogs/orders", "interval": "10s", "cache": 1024**3}


def test_acknowledge_is_written_only_if_not_the_default_and_restarts_pods() -> None:
    default, always = inputs(source__acknowledge="Auto"), inputs(source__acknowledge="Always")
    assert "acknowledge" not in str(dig(built(default, "ConfigMap", "orders-config"), "data", FILE))
    assert (node_config(default).source.acknowledge, node_config(always).source.acknowledge) == ("auto", "always")
    assert pod_template(default) == pod_template(inputs())
    assert config_digest(always) != config_digest(default)


def test_config_omits_archive_section_when_unset() -> None:
    assert "archive" not in str(dig(built(inputs(), "ConfigMap", "orders-config"), "data", FILE))
    assert config_digest(inputs(archive=ARCHIVE)) != config_digest(inputs()), "nodes read of it when they start"


@pytest.mark.parametrize("size", ["1Gi", "3Gi", "10Gi", "2Ti"])
def test_archive_cache_and_log_fit_on_volume(size: str) -> None:
    config = node_config(inputs(storage__size=size, archive=ARCHIVE))
    assert config.storage.retention.max_bytes is not None
    taken = config.storage.retention.max_bytes + config.storage.min_free_bytes + config.archive.cache
    assert taken <= quantity(size)


def test_service_account_annotations_apply_and_restart_pods() -> None:
    role = {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/binlogs"}
    given = inputs(serviceAccountAnnotations=role)
    assert dig(built(given, "ServiceAccount"), "metadata", "annotations") == role
    assert template_version(pod_template(given)) != template_version(pod_template(inputs()))
    assert dig(built(inputs(), "ServiceAccount"), "metadata", "annotations") is None


def test_the_retention_leaves_a_fifth_of_the_volume_by_default() -> None:
    config = node_config(inputs(storage__size="100Gi"))
    assert config.storage.retention.max_bytes == 80 * 1024**3
    assert config.storage.min_free_bytes == 5 * 1024**3


def test_admin_token_is_not_in_plain_text_in_manifests() -> None:
    for manifest in objects(replace(inputs(), admin_token="token-value")):
        assert "token-value" not in str(manifest)


def test_config_digest_ignores_replicated_source_settings() -> None:
    before = inputs()
    for name, value in (
        ("endpoints", [{"host": "other"}]),
        ("semiSync", False),
        ("compression", ["zlib"]),
    ):
        assert config_digest(inputs(**{f"source__{name}": value})) == config_digest(before), name
    verify = {"mode": "VerifyCA", "secretRef": {"name": "ca"}}
    required = {"mode": "Required"}
    for changes in ({"source__tls": verify}, {"source__tls": required}, {"storage__retention": {"maxAge": "1d"}}):
        assert config_digest(inputs(**changes)) != config_digest(before), changes
    assert config_digest(replace(before, source_key=True)) != config_digest(before)
    by_name = {"source__tls": {"mode": "VerifyIdentity", "secretRef": {"name": "ca"}}}
    moved = {**by_name, "source__endpoints": [{"host": "other"}]}
    for key in (False, True):
        old, new = (replace(inputs(**changes), source_key=key) for changes in (by_name, moved))
        assert config_digest(new) != config_digest(old), "the name must be in the nodes' file"


def test_template_version_changes_with_template() -> None:
    one, two = pod_template(inputs()), pod_template(inputs(image="kingbus:2"))
    assert template_version(one) != template_version(two)
    assert template_version(one) == template_version(pod_template(inputs()))


def test_the_number_of_pods_does_not_change_the_template() -> None:
    assert template_version(pod_template(inputs())) == template_version(pod_template(replace(inputs(), replicas=5)))


def test_probes_use_livez_and_readyz() -> None:
    container = dig(pod_template(inputs()), "spec", "containers", 0)
    assert dig(container, "livenessProbe", "httpGet", "path") == "/livez"
    assert dig(container, "startupProbe", "httpGet", "path") == "/livez"
    assert dig(container, "readinessProbe", "httpGet", "path") == "/readyz"


def test_statefulset_uses_on_delete_and_parallel_policies() -> None:
    spec = built(inputs(), "StatefulSet")["spec"]
    assert dig(spec, "updateStrategy", "type") == "OnDelete"
    assert dig(spec, "podManagementPolicy") == "Parallel"


@pytest.mark.parametrize(("replicas", "away"), [(1, 1), (3, 1), (5, 2), (7, 3)])
def test_disruption_budget_keeps_majority(replicas: int, away: int) -> None:
    budget = built(replace(inputs(), replicas=replicas), "PodDisruptionBudget")
    assert dig(budget, "spec", "maxUnavailable") == away


def test_the_leader_service_leaves_its_selector_to_the_leader() -> None:
    assert "selector" not in dict(built(inputs(), "Service")["spec"])  # type: ignore[call-overload]
    ready = built(inputs(), "Service", "orders-replicas")
    assert dig(ready, "spec", "selector", "app.kubernetes.io/instance") == "orders"
    assert dig(built(inputs(), "Service", "orders-nodes"), "spec", "publishNotReadyAddresses") is True


def test_service_type_and_annotations_come_from_spec() -> None:
    given = inputs(services={"leader": {"type": "LoadBalancer", "annotations": {"a": "b"}}})
    service = built(given, "Service")
    assert dig(service, "spec", "type") == "LoadBalancer"
    assert dig(service, "metadata", "annotations") == {"a": "b"}


def test_pod_role_covers_only_leader_service() -> None:
    rule: Json = {
        "apiGroups": [""],
        "resources": ["services"],
        "resourceNames": ["orders"],
        "verbs": ["get", "patch"],
    }
    assert built(inputs(), "Role")["rules"] == [rule]


def test_network_policy_restricts_raft_port() -> None:
    raft, others = built(inputs(), "NetworkPolicy")["spec"]["ingress"]  # type: ignore[index]
    assert raft["ports"] == [{"protocol": "TCP", "port": "raft"}]
    assert "from" in raft
    assert {port["port"] for port in others["ports"]} == {"mysql", "admin"}


def test_pod_settings_from_spec_reach_template() -> None:
    wanted: dict[str, object] = {
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "a", "operator": "Exists"}],
        "priorityClassName": "high",
        "resources": {"limits": {"memory": "1Gi"}},
        "podLabels": {"team": "data"},
        "podAnnotations": {"note": "x"},
        "affinity": {"nodeAffinity": {}},
        "topologySpreadConstraints": [{"maxSkew": 2, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
        "imagePullPolicy": "Never",
        "imagePullSecrets": [{"name": "pull"}],
    }
    template = pod_template(inputs(**wanted))
    spec = template["spec"]
    for key in ("nodeSelector", "tolerations", "priorityClassName", "affinity", "imagePullSecrets"):
        assert dig(spec, key) == wanted[key], key
    assert dig(spec, "containers", 0, "resources") == wanted["resources"]
    assert dig(spec, "containers", 0, "imagePullPolicy") == "Never"
    assert dig(template, "metadata", "labels", "team") == "data"
    assert dig(template, "metadata", "annotations", "note") == "x"
    spread = dig(spec, "topologySpreadConstraints", 0)
    assert dig(spread, "maxSkew") == 2
    assert dig(spread, "labelSelector", "matchLabels", "app.kubernetes.io/instance") == "orders"


def test_optional_kinds_are_built_only_if_installed() -> None:
    plain = {m["kind"] for m in objects(inputs())}
    assert not plain & {"PodMonitor", "PrometheusRule", "Certificate"}
    kinds = frozenset(OPTIONAL)
    given = replace(inputs(access__tls={"issuerRef": {"name": "i"}}), optional_kinds=kinds)
    assert {m["kind"] for m in objects(given)} - plain == {"PodMonitor", "PrometheusRule", "Certificate"}
    disabled = replace(inputs(monitoring={"podMonitor": False, "prometheusRule": False}), optional_kinds=kinds)
    assert {m["kind"] for m in objects(disabled)} == plain
    for kind in ("PodMonitor", "PrometheusRule"):
        assert {m["kind"] for m in objects(replace(inputs(), optional_kinds=frozenset((kind,))))} - plain == {kind}


def test_monitoring_labels_are_on_both_objects_and_restart_no_pod() -> None:
    given = replace(inputs(monitoring={"labels": {"release": "prometheus"}}), optional_kinds=frozenset(OPTIONAL))
    ours = dig(built(given, "StatefulSet"), "metadata", "labels")
    assert "release" not in ours
    for kind in ("PodMonitor", "PrometheusRule"):
        assert dig(built(given, kind), "metadata", "labels") == {**ours, "release": "prometheus"}
    assert pod_template(given) == pod_template(inputs())


def test_alert_rules_match_deploy_and_are_scoped_to_cluster() -> None:
    given = replace(inputs(), optional_kinds=frozenset(OPTIONAL))
    rules = str(built(given, "PrometheusRule")["spec"])
    assert 'namespace="default",job="orders"' in rules
    assert 'job=~".*"' not in rules
    ours = ROOT / "operator" / "kingbus_operator" / "build" / "rules.yaml"
    assert ours.read_text() == (ROOT / "deploy" / "monitoring" / "rules.yaml").read_text(), "run scripts/manifests"


def test_all_objects_have_cluster_prefix_owner_and_label() -> None:
    for manifest in objects(inputs()):
        assert str(dig(manifest, "metadata", "name")).startswith("orders")
        assert dig(manifest, "metadata", "ownerReferences", 0, "uid") == "uid-of-cluster"
        assert dig(manifest, "metadata", "labels", "app.kubernetes.io/instance") == "orders"


def test_comparison_ignores_server_defaults_and_normalization() -> None:
    spec: Json = {"requests": {"storage": "1024Mi"}, "off": False, "none": {}, "list": [{"a": 1}]}
    wanted = with_digest({"metadata": {"name": "a"}, "spec": spec})
    found: Json = {"requests": {"storage": "1Gi"}, "list": [{"a": 1, "defaulted": True}], "defaulted": 5}
    live = {**wanted, "spec": found}
    assert not differences(wanted, live)
    others: list[Json] = [{"requests": {"storage": "2Gi"}}, {"list": []}, {"off": True}, {"none": {"x": 1}}]
    for other in others:
        assert differences(wanted, {**live, "spec": {**found, **other}}), other


def test_removed_field_counts_as_difference() -> None:
    before = with_digest({"metadata": {"name": "a"}, "spec": {"x": 1, "y": 2}})
    assert differences(with_digest({"metadata": {"name": "a"}, "spec": {"x": 1}}), before)


def test_pod_template_adds_fields_but_overrides_none() -> None:
    """Additions are merged by name, and never remove or replace what the operator sets."""
    base = pod_template(inputs())
    zone = {"name": "TZ", "value": "UTC"}
    ours = {"name": "kingbus", "image": "mine:1", "env": [zone, {"name": "POD_NAME", "value": "x"}]}
    mount = {"mountPath": "/extra", "name": "extra"}
    added = pod_template(
        inputs(
            podTemplate={
                "metadata": {"labels": {"app.kubernetes.io/name": "x", "team": "data"}},
                "spec": {
                    "serviceAccountName": "somebody",
                    "runtimeClassName": "gvisor",
                    "containers": [{"name": "sidecar", "image": "log:1"}, {**ours, "volumeMounts": [mount]}],
                    "volumes": [{"name": "extra", "emptyDir": {}}],
                },
            }
        )
    )
    assert template_version(added) != template_version(base)
    assert dig(added, "metadata", "labels") == {**dig(base, "metadata", "labels"), "team": "data"}  # type: ignore[dict-item]
    assert (dig(added, "spec", "serviceAccountName"), dig(added, "spec", "runtimeClassName")) == ("orders", "gvisor")
    containers = dig(added, "spec", "containers")
    assert isinstance(containers, list)
    assert [one["name"] for one in containers] == ["kingbus", "sidecar"]
    assert containers[0]["image"] == dig(base, "spec", "containers", 0, "image")
    before = dig(base, "spec", "containers", 0)
    assert containers[0]["env"] == [*dig(before, "env"), zone]  # type: ignore[misc]
    assert containers[0]["volumeMounts"] == [*dig(before, "volumeMounts"), mount]  # type: ignore[misc]
    assert dig(added, "spec", "volumes") == [*dig(base, "spec", "volumes"), {"name": "extra", "emptyDir": {}}]  # type: ignore[misc]


def test_node_loads_users_file_built_from_spec(tmp_path: Path) -> None:
    users = [{"name": "cdc", "requireTls": True}, {"name": "ops", "privileges": ["PROCESS", "CONNECTION ADMIN"]}]
    given = inputs(access={"usersSecretRef": {"name": "s"}, "users": users})
    (tmp_path / "cdc").write_text("x")
    (tmp_path / "ops").write_text("y")
    (tmp_path / USERS).write_text(users_file(given))
    accounts, _ = load_users(tmp_path)
    assert accounts["cdc"].require_tls
    assert accounts["cdc"].privileges == {Privilege.REPLICATION_SLAVE, Privilege.REPLICATION_CLIENT}
    assert accounts["ops"].privileges == {Privilege.PROCESS, Privilege.CONNECTION_ADMIN}
    assert set(Privilege) == {Privilege(str(one)) for one in Offered}, "the CRD offers what nodes know"
    assert USERS in dig(built(given, "Secret", "orders-admin"), "data")  # type: ignore[operator]
