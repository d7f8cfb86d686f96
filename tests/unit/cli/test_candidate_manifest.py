"""``kubectl kingbus candidates add --manifest`` prints objects for Git, and changes nothing."""

import json
import os

import click
import pytest
import yaml
from support import not_linux
from support.commands import run
from unit.cli.fake_kubectl import Kubectl, cluster
from unit.operator.builders import built, inputs

from kingbus_node.cli.kubectl.candidate_manifest import print_candidate_manifest
from kingbus_node.cli.kubectl.cluster import find_cluster
from kingbus_node.cli.kubectl.long_jobs import LongJobs
from kingbus_node.jobs.cluster_files import kubectl as wrapper

DB1, DB2, DB3 = ({"host": f"db{number}", "port": 3306} for number in (1, 2, 3))


@pytest.fixture
def orders():
    resource = cluster("orders") | {"apiVersion": "kingbus.io/v1alpha1", "kind": "BinlogCluster"}
    resource["metadata"] |= {"uid": "7", "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}"}}
    failover = {"mode": "Manual", "candidates": [DB2], "revision": 4}
    resource["spec"]["source"] = {"endpoints": [DB1], "getPublicKey": True, "failover": failover}
    resource["status"]["source"] = {"endpoint": "db1:3306"}
    return resource


@pytest.fixture
def kubectl(tmp_path):
    (tmp_path / "statefulset").write_text(json.dumps(built(inputs(), "StatefulSet")))
    return Kubectl(tmp_path)


@pytest.fixture
def printed(kubectl, orders, capsys):
    def add(*words):
        kubectl.set_clusters(orders)
        found = find_cluster(program := wrapper.Kubectl([str(kubectl.directory / "kubectl")]), None)
        print_candidate_manifest(found, LongJobs(program, found, None, "mysql:8.4"), ["candidates", "add", *words])
        return capsys.readouterr().out

    return add


def arguments(job):
    return job["spec"]["template"]["spec"]["containers"][0]["args"]


@pytest.mark.parametrize(
    ("words", "candidates"),
    [
        ("db3 --priority 5 --manual-only", [DB2 | {"manualOnly": True}, DB3 | {"priority": 5, "manualOnly": True}]),
        ("db2 --priority -1 --no-manual-only", [DB2 | {"priority": -1}]),
    ],
)
def test_manifest_has_priority_and_manual_only(printed, orders, words, candidates):
    orders["spec"]["source"]["failover"]["candidates"] = [DB2 | {"manualOnly": True}]
    _, listing = yaml.safe_load_all(printed(*words.split()))
    assert listing["spec"]["source"]["failover"] == {"mode": "Manual", "candidates": candidates, "revision": 5}


@pytest.mark.parametrize(
    ("option", "refusal"), [("--zone=a", "leave out --zone"), ("--priority=3", "promotion.N.priority")]
)
def test_plugin_refuses_a_zone_and_a_priority_that_belongs_to_the_chart(kubectl, orders, option, refusal):
    orders["metadata"]["labels"] = {"app.kubernetes.io/name": "kingbus-mysql"}
    kubectl.set_clusters(orders)
    plugin = *not_linux.PYTHON, "from kingbus_node.cli.kubectl import main; main()"
    environment = os.environ | {"PATH": str(kubectl.directory)}
    refused = run(*plugin, "candidates", "add", "db3", option, env=environment, check=False)
    assert (refused.returncode != 0, refusal in refused.stderr) == (True, True)


def test_plugin_prints_the_fill_and_the_cluster_also_without_linux(kubectl, orders):
    kubectl.set_clusters(orders)
    plugin = *not_linux.PYTHON, "from kingbus_node.cli.kubectl import main; main()"
    words = "candidates", "add", "db3", "--manifest", "--tool-image=mysql:8.4"
    job, listing = yaml.safe_load_all(run(*plugin, *words, env=os.environ | {"PATH": str(kubectl.directory)}).stdout)
    assert arguments(job)[:3] == ["replicas", "add", "db3:3306"]
    assert {"--from=db1:3306", "--node=orders-replicas.shop.svc:3306"} <= set(arguments(job))
    assert listing["spec"]["source"]["failover"] == {"mode": "Manual", "candidates": [DB2, DB3], "revision": 5}
    assert (listing["metadata"], "status" in listing) == ({"name": "orders", "namespace": "shop"}, False)
    assert {call.split()[0] for call in kubectl.calls()} == {"get"}


def test_listed_server_is_filled_from_a_backup_and_listed_once(printed, orders):
    orders["status"]["lastBackup"] = {"id": "b"}
    job, listing = yaml.safe_load_all(printed("db2"))
    options = {word.partition("=")[0] for word in arguments(job)}
    assert ("--config" in options, "--from" in options) == (True, False)
    assert listing["spec"] == orders["spec"]


def test_server_for_reads_never_becomes_a_candidate(printed, orders):
    _, listing = yaml.safe_load_all(printed("db3", "--reads-only"))
    failover = listing["spec"]["source"]["failover"]
    assert (failover["candidates"], failover["readReplicas"]) == ([DB2], [DB3])
    orders["spec"] = listing["spec"]
    assert [*yaml.safe_load_all(printed("db3"))][1] == listing


def test_no_job_competes_with_the_operator_fill(printed, orders):
    orders["spec"]["source"]["failover"]["autoFill"] = {"toolImage": "mysql:8.4"}
    assert yaml.safe_load(printed("db3"))["kind"] == "BinlogCluster"
    with pytest.raises(click.UsageError, match="leave out --from"):
        printed("db3", "--from=db2")


@pytest.mark.parametrize("change", [{"getPublicKey": False}, {"failover": {"mode": "Off"}}])
def test_server_that_the_nodes_could_not_manage_is_not_listed(printed, orders, change):
    orders["spec"]["source"] |= change
    assert yaml.safe_load(text := printed("db3"))["kind"] == "Job"
    assert text.endswith("run: kubectl kingbus candidates add db3:3306 -c orders -n shop\n")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("db1", "is the source"),
        ("db2 --reads-only", "Retire it first"),
        ("db3 --reads-only --manual-only", "never promoted"),
        ("db3 --replace", "leave out --replace"),
        ("localhost", "a pod cannot reach"),
    ],
)
def test_refusal_prints_no_manifest(printed, capsys, words, message):
    with pytest.raises(click.ClickException, match=message):
        printed(*words.split())
    assert capsys.readouterr().out == ""
