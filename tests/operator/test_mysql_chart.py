"""Helm 3 and Helm 4 install, upgrade and roll back the chart kingbus-mysql on a real API server. tests/e2e runs it."""

import base64
import json
import re
import sys
from types import SimpleNamespace

import pytest
import yaml
from compatibility.versions import LATEST, export_folder
from cryptography import x509
from support.errors import refused
from support.kube.helm_hooks import run_helm, run_job
from support.kube.shell import KubeShell
from support.paths import ROOT
from support.tools import helm

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.changes.users.entries import ClusterUsers, UserOptions
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_node.jobs.cluster_files.spec_rollout import SpecRollout

CHART = "helm template orders deploy/helm/kingbus-mysql"
ARCHIVE = "--set archive.url=s3://binlogs/orders,archive.backups.schedule=@daily,services.source.type=LoadBalancer"
STANDBY = "--set metrics.enabled=true,standby.takeOver=true,standby.caSecret=ca," + ",".join(
    f"standby.{part}{key}=old" for part in ("", "copyFrom.") for key in ("host", "username", "existingSecret")
)
NEW = "orders deploy/helm/kingbus-mysql"
OLD = "orders released"
OWN_SECRETS = "--set " + ",".join(
    f"secrets.{key}=my-{key.lower()}" for key in ("root", "application", "source", "sourceAdmin", "replicas", "tls")
)
"""With these values no Job generates Secrets, which saves time."""
OFF = "--set kingbus.spec.source.failover.mode=Off"
"""Without failover, Kubernetes updates the servers."""
HOOK = "orders-mysql-upgrade"
SERVER_1 = {"host": "orders-mysql-1.orders-mysql", "port": 3306}
SERVER_2 = {"host": "orders-mysql-2.orders-mysql", "port": 3306}

pytestmark = pytest.mark.usefixtures("installed")  # the hook must satisfy the operator's admission policies


@pytest.fixture
def shell(namespace, tmp_path):
    """A shell with both releases of Helm, and with the chart of the last release."""
    export_folder(LATEST, "deploy/helm/kingbus-mysql", tmp_path / "released")
    shell = KubeShell(namespace.plane, tmp_path, namespace.name)
    (tmp_path / "bin" / "helm4").symlink_to(helm.ensure_4())
    return shell


def spec_of(shell, name):
    return json.loads(shell.run(f"kubectl get {name} -o json"))["spec"]


def candidates(shell):
    return spec_of(shell, "blc/orders")["source"]["failover"]["candidates"]


def strategy(shell):
    return spec_of(shell, "statefulset/orders-mysql")["updateStrategy"]["type"]


def time_out(shell, program, arguments):
    """Let an upgrade fail while it waits, because no pod starts here."""
    with pytest.raises(AssertionError, match=r"deadline|timed out"):
        shell.run(f"{program} upgrade {arguments} --reuse-values --wait --timeout=2s")


def patch_as_plugin(shell, failover):
    shell.run(f"kubectl patch blc orders --type=merge -p '{json.dumps({'spec': {'source': {'failover': failover}}})}'")


def test_objects_are_accepted_and_their_secrets_are_generated_once(namespace, tmp_path):
    shell = KubeShell(namespace.plane, tmp_path, namespace.name)
    shell.run(f"kubectl label namespace {namespace.name} pod-security.kubernetes.io/warn=restricted")
    rendered = shell.run(f"{CHART} {ARCHIVE} | tee chart.yaml")
    shell.run("kubectl apply --warnings-as-errors --dry-run=server -f chart.yaml")
    shell.run(f"{CHART} {STANDBY} | kubectl apply --warnings-as-errors --dry-run=server -f -")
    objects = {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(rendered)}
    (container,) = objects["Job", "orders-mysql-secrets"]["spec"]["template"]["spec"]["containers"]
    job = " ".join([sys.executable, *container["command"][1:], *container["args"]])

    def generate():
        shell.run(job)
        return {one["metadata"]["name"]: one for one in json.loads(shell.run("kubectl get secrets -o json"))["items"]}

    secrets = generate()
    assert generate() == secrets
    assert sorted(secrets) == [
        "orders-app", "orders-mysql-root", "orders-mysql-tls", "orders-replicas", "orders-source", "orders-source-admin"
    ]  # fmt: skip
    passwords = [one["data"]["password"] for one in secrets.values() if "password" in one["data"]]
    assert len(set(passwords)) == 4

    certificate = x509.load_pem_x509_certificate(base64.b64decode(secrets["orders-mysql-tls"]["data"]["tls.crt"]))
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    source = objects["BinlogCluster", "orders"]["spec"]["source"]
    hosts = [one["host"] for one in (*source["endpoints"], *source["failover"]["candidates"])]
    assert {*hosts, "orders-source"} <= set(names.get_values_for_type(x509.DNSName))


@pytest.mark.parametrize("program", [pytest.param("helm", marks=pytest.mark.long), "helm4"])
def test_release_with_a_rolling_update_is_upgraded_and_rolled_back(shell, program):
    values = f"{OWN_SECRETS} --set storage.storageClassName=fast,nodeSelector.pool=db"
    shell.run(f"{program} install {OLD} {values} {OFF}")
    options = json.dumps({"spec": {"updateStrategy": {"rollingUpdate": {"partition": 0}}}})
    shell.run(f"kubectl patch statefulset orders-mysql --type=merge -p '{options}'")
    refusal = shell.run(f"! {program} upgrade {NEW} {values} 2>&1")
    shell.run(re.search(r"`(kubectl patch [^`]+)`", refusal)[1])
    assert run_helm(shell, f"upgrade {NEW} {values}", program=program) == []
    assert strategy(shell) == "OnDelete"
    spec = spec_of(shell, "blc/orders")
    assert (spec["storage"]["initialStorageClassName"], spec["initialNodeSelector"]) == ("fast", {"pool": "db"})

    assert run_helm(shell, f"upgrade {NEW} --reuse-values --set replicas=3", program=program) == []
    run_helm(shell, "rollback orders 1", program=program)
    assert (strategy(shell), candidates(shell)) == ("RollingUpdate", [SERVER_1])
    run_helm(shell, "rollback orders 3", program=program)
    assert (strategy(shell), candidates(shell)) == ("OnDelete", [SERVER_1, SERVER_2])


@pytest.mark.long
def test_server_side_apply_without_lookup_upgrades_a_release_that_the_plugin_has_changed(shell):
    """Argo CD works in this way."""
    values = f"{OWN_SECRETS} --set kingbus.image.repository=mine/kingbus"
    shell.run(f"helm template {OLD} {values} --no-hooks | kubectl apply --server-side -f -")
    patch_as_plugin(shell, {"revision": 1, "candidates": []})
    rendered = shell.run(f"helm template {NEW} {values} --set replicas=3 -s templates/upgrade.yaml | tee hook.yaml")
    shell.run("kubectl apply -f hook.yaml")
    run_job(shell, next(one for one in yaml.safe_load_all(rendered) if one["kind"] == "Job"))
    shell.run(f"helm template {NEW} {values} --set replicas=3 --no-hooks | kubectl apply --server-side -f -")
    assert (strategy(shell), candidates(shell)) == ("OnDelete", [SERVER_1, SERVER_2])


@pytest.mark.parametrize("program", ["helm", pytest.param("helm4", marks=pytest.mark.long)])
def test_upgrade_back_undoes_all_of_a_failed_one_and_keeps_other_fields(shell, program):
    shell.run(f"{program} install {NEW} {OWN_SECRETS}")
    shell.run("""kubectl patch blc orders --type=merge -p '{"spec": {"podAnnotations": {"by": "hand"}}}' """)
    before = spec_of(shell, "blc/orders")
    changes = "replicas=3,spread=Preferred,priorityClassName=high,archive.url=s3://binlogs/orders,secrets.source=other"
    time_out(shell, program, f"{NEW} --set {changes}")
    assert candidates(shell) == [SERVER_1, SERVER_2]

    assert run_helm(shell, f"upgrade {NEW} {OWN_SECRETS}", program=program) == [HOOK]
    assert spec_of(shell, "blc/orders") == before
    assert run_helm(shell, f"upgrade {NEW} {OWN_SECRETS} --set replicas=3", program=program) == []
    assert candidates(shell) == [SERVER_1, SERVER_2]


@pytest.mark.parametrize("program", [pytest.param("helm", marks=pytest.mark.long), "helm4"])
def test_revision_from_the_plugin_does_not_block_upgrades(shell, program):
    shell.run(f"{program} install {OLD} {OWN_SECRETS} --set replicas=3")
    patch_as_plugin(shell, {"revision": 1, "candidates": [SERVER_1]})
    assert run_helm(shell, f"upgrade {NEW} --reuse-values", program=program) == [HOOK]
    assert candidates(shell) == [SERVER_1, SERVER_2]
    shell.run(f"{program} upgrade {NEW} --reuse-values --set replicas=2")
    assert candidates(shell) == [SERVER_1]


@pytest.mark.long
def test_upgrade_changes_nothing_until_the_values_say_that_the_plugin_has_turned_failover_off(shell):
    shell.run(f"helm install {OLD} {OWN_SECRETS}")
    patch_as_plugin(shell, {"revision": 1, "mode": "Off", "keepService": True})
    with pytest.raises(AssertionError, match=OFF):
        shell.run(f"helm upgrade {NEW} --reuse-values")
    run_helm(shell, f"upgrade {NEW} --reuse-values {OFF}")
    assert (strategy(shell), spec_of(shell, "blc/orders")["source"]["failover"]["mode"]) == ("RollingUpdate", "Off")


def test_hook_of_the_released_chart_runs_in_this_releases_image(shell):
    shell.run(f"helm install {OLD} {OWN_SECRETS}")
    patch_as_plugin(shell, {"revision": 1, "candidates": []})
    assert run_helm(shell, f"upgrade {OLD} --reuse-values") == [HOOK]
    assert candidates(shell) == [SERVER_1]


def printed_upgrade(text):
    return re.search(r"`(helm upgrade [^`]+)`", str(text))[1]


def test_plugin_changes_no_server_and_prints_an_upgrade_that_does(shell):
    shell.run(f"helm install {NEW} {OWN_SECRETS}")
    status = {"members": [{"pod": "orders-0"}], "selector": "a=b", "verdict": "Healthy"}
    shell.run(f"kubectl patch blc orders --subresource=status --type=merge -p '{json.dumps({'status': status})}'")

    def follow_advice(command):
        before = spec_of(shell, "blc/orders")
        refusal = shell.run(f"! kubectl kingbus {command} 2>&1")
        assert spec_of(shell, "blc/orders") == before
        shell.run(printed_upgrade(refusal))

    follow_advice(f"candidates add {SERVER_2['host']} --priority=7")
    assert candidates(shell) == [SERVER_1, SERVER_2 | {"priority": 7}]
    follow_advice(f"candidates retire {SERVER_1['host']}:3306")
    assert candidates(shell) == [SERVER_1 | {"manualOnly": True}, SERVER_2 | {"priority": 7}]
    follow_advice("source switch db.example.com:3307")
    assert spec_of(shell, "blc/orders")["source"]["endpoints"] == [{"host": "db.example.com", "port": 3307}]


def test_job_waits_for_the_upgrade_that_it_prints_and_never_patches_the_spec(shell, tmp_path, monkeypatch):
    monkeypatch.setattr(SpecRollout, "_await_pods", lambda _: None)  # tests/e2e has pods
    run_helm(shell, f"install {NEW}")
    kubectl = Kubectl([str(tmp_path / "bin/kubectl"), f"--kubeconfig={tmp_path}/kubeconfig"])
    serving = SimpleNamespace(source_server_id=10, server_id=11)
    client = SimpleNamespace(serving=lambda: serving, status=lambda **_: SimpleNamespace(config=True))

    def run(change):
        before = spec_of(shell, "blc/orders")
        try:
            with SpecRollout(kubectl, "orders", lambda: None).open(tmp_path / "cluster", client, Observer()) as rollout:
                change(rollout.files)
                rollout.apply()
        finally:
            assert spec_of(shell, "blc/orders") == before

    def follow_advice(change):
        with refused(Reason.CONFIGURATION) as stop:
            run(change)
        shell.run(f"{printed_upgrade(stop.value)} --no-hooks")  # the Secrets exist
        run(change)
        return spec_of(shell, "blc/orders")

    def add_user(files):
        users = ClusterUsers(files)
        file = users.password_file("cdc") if "cdc" in users.users else users.store_password("cdc", b"own")
        users.put(users.credentials("cdc", file), UserOptions(require_tls=True), None)

    def turn_failover_off(files):
        files.change_source(lambda section: section.update(failover={}, semi_sync=False))

    def list_the_source_first(files):
        servers = [*map(str, files.config.source.servers)]
        files.change_source(lambda section: section.update(endpoints=[SERVER_1["host"]]))
        files.change_source(lambda section: section["failover"].update(candidates=servers[:1]))

    run(lambda files: files.set(files.config.source.password_file, b"rotated"))
    run(list_the_source_first)
    assert [(one["name"], one["requireTls"]) for one in follow_advice(add_user)["access"]["users"]] == [
        ("repl", False), ("cdc", True)
    ]  # fmt: skip
    assert shell.run("kubectl get secret orders-replicas -o jsonpath={.data.cdc} | base64 -d") == "own"
    source = follow_advice(turn_failover_off)["source"]
    assert (source["failover"]["mode"], source["failover"]["candidates"], source["semiSync"]) == ("Off", [], False)


def render(*arguments):
    objects = helm.template(ROOT / "deploy/helm/kingbus-mysql", *arguments)
    return next(one["spec"] for one in objects if one["kind"] == "BinlogCluster")


def test_nodes_get_the_placement_and_a_security_context_for_openshift_unless_the_spec_has_its_own():
    values = "--set", "tolerations[0].key=db,priorityClassName=high", "--api-versions=security.openshift.io/v1"
    spec = render(*values)
    assert (spec["tolerations"], spec["priorityClassName"]) == ([{"key": "db"}], "high")
    assert spec["podSecurityContext"].keys().isdisjoint({"runAsUser", "runAsGroup", "fsGroup"})
    assert render(*values, "--set=kingbus.spec.priorityClassName=higher")["priorityClassName"] == "higher"


def test_values_may_still_have_a_tool_image_for_backups():
    assert render(*ARCHIVE.split(), "--set=archive.backups.toolImage=mysql") == render(*ARCHIVE.split())


@pytest.mark.parametrize(("volume", "binlogs"), [("20Gi", "2048Mi"), ("1.5Ti", "157286Mi"), ("500M", "47Mi")])
def test_binlogs_get_a_tenth_of_a_servers_volume(volume, binlogs):
    assert render(f"--set=storage.size={volume}")["source"]["failover"]["purgeBinlogs"] == binlogs
