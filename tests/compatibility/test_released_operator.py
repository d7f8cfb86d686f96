"""The operator takes over the clusters of the last release without refusing a manifest or restarting a pod."""

import json
import os
import sys

import yaml
from support.commands import run
from support.kube.crd_schema import narrowed, spec
from support.paths import ROOT

from compatibility.versions import LATEST, export_folder, released_file
from kingbus_operator.api.crd import definition

SPEC = {
    "image": "kingbus:pinned",
    "source": {
        "endpoints": [{"host": "db1"}],
        "credentialsSecretRef": {"name": "source"},
        "tls": {"mode": "VerifyIdentity", "secretRef": {"name": "ca"}},
        "failover": {
            "mode": "Manual",
            "candidates": [{"host": "db2"}],
            "adminSecretRef": {"name": "admin"},
            "readReplicas": [{"host": "db3"}],
            "maxReadLag": "5s",
            "readFromSource": False,
            "crashedAfter": "1s",
        },
    },
    "access": {"usersSecretRef": {"name": "users"}, "users": [{"name": "cdc", "tables": {"include": ["shop.*"]}}]},
    "storage": {"size": "50Gi"},
    "archive": {
        "url": "s3://binlogs/orders",
        "tls": {"secretRef": {"name": "store"}},
    },
}
_RENDER = """
import json, sys
from kingbus_operator import __file__ as origin
from kingbus_operator.api.types import Cluster
from kingbus_operator.build import common, configmap, statefulset

cluster = Cluster.parse({"metadata": {"namespace": "shop", "name": "orders", "uid": "1"}, "spec": json.load(sys.stdin)})
inputs = common.Inputs(cluster, "kingbus:1", 3, common.Certificates({}, {}), "token", source_key=True)
files = configmap.node_config(inputs), configmap.users_file(inputs)
for ignored in ("peers", "join"):  # nodes reload a file that differs only in these
    files[0]["raft"].pop(ignored, None)
template = statefulset.pod_template(inputs)
template["metadata"]["annotations"].pop("kingbus.io/restart", None)  # outside the digest that restarts pods
print(json.dumps([origin, template, *files]))
"""


def test_crd_accepts_all_that_the_released_one_did():
    released = released_file(LATEST, "crds/binlogclusters.yaml")
    assert sorted(narrowed(spec(yaml.load(released, yaml.CSafeLoader)), spec(definition()))) == [
        "spec.access.users.tables.exclude",
        "spec.access.users.tables.include",
        "spec.archive.backups.toolImage",
        "spec.networkPolicy.mode",  # only its default, as the changelog says
    ]


def test_pods_and_their_files_stay_as_the_release_wrote_them(tmp_path):
    def render(root):
        environment = {**os.environ, "PYTHONPATH": str(root)}
        origin, *rendered = json.loads(
            run(sys.executable, "-c", _RENDER, stdin=json.dumps(SPEC), env=environment).stdout
        )
        assert origin.startswith(str(root))
        return rendered

    assert render(ROOT / "operator") == render(export_folder(LATEST, "operator", tmp_path))
