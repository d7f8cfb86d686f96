"""The real kstatus library, and the manual's health check for Argo CD, judge the statuses that the operator writes."""

import json
from pathlib import Path

import pytest
import yaml
from support.commands import run
from support.manual.documents import blocks
from support.tools import golang
from support.tools.builds import ensure_built
from unit.operator.failover_model import DB2, FailoverCluster
from unit.operator.statuses import NOW

from kingbus_operator.api.crd import definition
from kingbus_operator.planning.status import failure_status


def build(directory):
    run(golang.ensure(), "build", "-trimpath", "-o", "judge", ".", cwd=directory, timeout=1800)


@pytest.mark.long
@pytest.mark.timeout(2000)
def test_kstatus_and_argo_cd_agree_with_the_state_of_the_database():
    program = ensure_built(Path(__file__).with_name("gitops"), "gitops", build) / "judge"
    (documented,) = blocks("docs/reference/kubernetes.md", "### GitOps tools", "yaml")
    script = yaml.safe_load(documented)["data"]["resource.customizations.health.kingbus.io_BinlogCluster"]
    default_status = definition()["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]["default"]
    cluster = FailoverCluster()

    def judge(status):
        metadata = {"name": "orders", "generation": cluster.world.wanted.cluster.generation}
        resource = {"apiVersion": "kingbus.io/v1alpha1", "kind": "BinlogCluster", "metadata": metadata}
        return run(program, script, stdin=json.dumps(resource | {"status": status})).stdout.strip()

    def judge_next():
        cluster.write_status()
        return judge(cluster.stored)

    assert judge(default_status) == "InProgress Progressing", "no operator has seen it"
    assert judge_next() == "Current Healthy"
    assert judge(failure_status(cluster.stored, 1, "a bug", NOW)) == "Failed Degraded"

    cluster.list_candidates("db2", "db3")
    assert judge(cluster.stored) == judge_next() == "InProgress Progressing"
    cluster.world.settle()
    assert judge_next() == "Current Healthy"

    cluster.route([])
    assert judge_next() == "InProgress Progressing", "the nodes are ready, but no server is writable"
    cluster.route(["192.0.2.2"])
    cluster.world.endpoints = (DB2,)
    cluster.list_candidates("bd2")
    assert judge_next() == "Failed Degraded"
