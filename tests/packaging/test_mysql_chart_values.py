"""What the chart kingbus-mysql renders for accounts, init scripts, metrics and its NetworkPolicy."""

import shutil

import pytest
import yaml
from support.manifests import find
from support.paths import ROOT
from support.tools import helm

from kingbus_operator.build.common import labels

CHART = ROOT / "deploy" / "helm" / "kingbus-mysql"
CLOSED = "networkPolicy.enabled=true,networkPolicy.allowExternal=false,metrics.enabled=true"


def render(*settings, chart=CHART):
    return helm.template(chart, *(f"--set={one}" for one in settings))


def job_name(*settings):
    (name,) = (one["metadata"]["name"] for one in render(*settings) if "-application-" in one["metadata"]["name"])
    return name


def selects(selector, pod):
    assert {one["operator"] for one in selector.get("matchExpressions", ())} <= {"In"}
    return selector.get("matchLabels", {}).items() <= pod.items() and all(
        pod.get(one["key"]) in one["values"] for one in selector.get("matchExpressions", ())
    )


def admits(objects, pod, port):
    """Return whether the servers' policy admits a pod of their namespace that has these labels."""
    return any(
        ("ports" not in rule or port in [one["port"] for one in rule["ports"]])
        and ("from" not in rule or any(selects(peer["podSelector"], pod) for peer in rule["from"]))
        for rule in find(objects, "NetworkPolicy", "kingbus-mysql")["spec"]["ingress"]
    )


def test_closed_network_policy_admits_only_the_release_its_clients_and_scrapers():
    objects = render(CLOSED)
    workloads = [one for one in objects if one["kind"] == "StatefulSet" or "-application-" in one["metadata"]["name"]]
    own = [one["spec"]["template"]["metadata"]["labels"] for one in workloads]
    own += [labels("kingbus") | {"app.kubernetes.io/component": part} for part in ("node", "job", "backup")]
    assert [admits(objects, pod, 3306) for pod in (*own, {"kingbus-mysql-client": "true"})] == [True] * 6
    assert [admits(objects, pod, 3306) for pod in ({}, labels("other"))] == [False, False]
    assert admits(objects, {}, 9104)


def test_network_policy_is_open_by_default_and_takes_further_rules():
    objects = render("networkPolicy.enabled=true,networkPolicy.extraIngress[0].ports[0].port=8080")
    assert [admits(objects, {}, port) for port in (3306, 8080, 9104)] == [True, True, False]


def test_secrets_are_generated_only_for_accounts_without_one():
    objects = render("metrics.enabled=true,users[0].name=Read_only,users[1].name=etl,users[1].existingSecret=own")
    words = find(objects, "Job", "kingbus-mysql-secrets")["spec"]["template"]["spec"]["containers"][0]["args"]
    generated = {words[at + 2]: words[at + 1] for at, word in enumerate(words) if word == "--account"}
    assert {user: generated.get(user) for user in ("app", "Read_only", "etl", "mysqld_exporter")} == {
        "app": "kingbus-app",
        "Read_only": "kingbus-user-read-only",
        "etl": None,
        "mysqld_exporter": "kingbus-mysql-metrics",
    }


def test_job_runs_again_only_when_its_work_changes():
    changes = "metrics.enabled=true", "databases[0].name=b", r"initdbScripts.1\.sql=DO 1", r"initdbScripts.1\.sql=DO 2"
    assert len({job_name(), *map(job_name, changes)}) == 5
    assert job_name("replicas=3") == job_name()
    assert job_name("application.database=,metrics.enabled=true")


def test_pod_monitor_selects_the_exporters_port():
    objects = render("metrics.enabled=true,metrics.podMonitor.enabled=true,metrics.podMonitor.labels.release=stack")
    monitor = find(objects, "PodMonitor", "kingbus-mysql")
    pod = find(objects, "StatefulSet", "kingbus-mysql")["spec"]["template"]
    (exporter,) = (one for one in pod["spec"]["containers"] if one["name"] == "metrics")
    assert selects(monitor["spec"]["selector"], pod["metadata"]["labels"])
    assert monitor["spec"]["podMetricsEndpoints"] == [{"port": exporter["ports"][0]["name"]}]
    assert monitor["metadata"]["labels"]["release"] == "stack"


def test_features_have_their_defaults_also_with_reused_values_that_lack_them(tmp_path):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    for key in "metrics", "networkPolicy", "databases", "users", "initdbScripts", "initdbScriptsConfigMap":
        del values[key]
    del values["initdbScriptsSecret"], values["secrets"]["metrics"]
    (chart / "values.yaml").write_text(yaml.safe_dump(values))
    for settings in (), ("metrics.enabled=true,networkPolicy.enabled=true",):
        assert render(*settings, chart=chart) == render(*settings)


@pytest.mark.parametrize(
    ("setting", "named"),
    [
        ("users[0].name=app", "application.user"),
        ("users[0].name=kingbus_admin", "name"),
        ("users[0].name=a_b,users[1].name=a-b", "existingSecret"),
        ("users[0].name=a,users[0].grants[0].database=app,users[0].grants[0].privileges={SUPER}", "privileges"),
        ("databases[0].name=a`b", "name"),
        (r"initdbScripts.setup\.sh=true", "setup.sh"),
        ("metrics.podMonitor.enabled=true", "metrics.enabled"),
    ],
)
def test_invalid_value_is_refused_by_name(setting, named):
    done = helm.run("template", "orders", CHART, "--set", setting)
    assert (done.returncode, named in done.stderr) == (1, True), done.stderr
