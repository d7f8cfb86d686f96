"""The API server accepts the Job that ``kubectl kingbus`` derives from the operator's StatefulSet."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
import pytest
from support.kube.api import Namespace, minimal_cluster, with_field
from support.kube.binaries import kubernetes
from support.kube.control_plane import kubeconfig

from kingbus_node.cli.kubectl.job_runner import JobRunner
from kingbus_node.cli.kubectl.manifest import build_job
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
from kingbus_operator.api.types import Cluster
from kingbus_operator.build.common import Certificates, Inputs, selector
from kingbus_operator.build.statefulset import statefulset


def test_job_has_the_archive_and_owns_the_login(namespace: Namespace, tmp_path: Path, capsys) -> None:
    (tmp_path / "kubeconfig").write_text(kubeconfig(namespace.plane.admin))
    program = [str(kubernetes() / "kubectl"), f"--kubeconfig={tmp_path}/kubeconfig", f"--namespace={namespace.name}"]
    kubectl = Kubectl([*program, f"--cache-dir={tmp_path}/cache"])
    archive = {"url": "s3://binlogs/orders", "credentialsSecretRef": {"name": "orders-archive"}}
    body = with_field(with_field(minimal_cluster(), "spec.archive", archive), "spec.podSecurityContext", {"fsGroup": 7})
    nodes = statefulset(Inputs(Cluster.parse(namespace.post(body)), "kingbus", 3, Certificates({}, {}), "token"))
    words = ["restore", "--table=a$(POD_NAME)"]
    job = build_job("job", nodes, ["kingbus"], words, pods=["orders-0"], secret="job-1", tool_image="mysql")
    JobRunner(kubectl, "job").start(job, "job-1", {"my.cnf": b"password=hidden"})

    created, secret = kubectl.get("job", "job"), kubectl.get("secret", "job-1")
    assert [owner["uid"] for owner in secret["metadata"]["ownerReferences"]] == [created["metadata"]["uid"]]
    assert (created["spec"]["suspend"], created["spec"]["ttlSecondsAfterFinished"]) == (False, 3600)
    assert "hidden" not in json.dumps([created, secret["metadata"]])
    template = created["spec"]["template"]
    assert not selector("orders").items() <= template["metadata"]["labels"].items()
    pod = template["spec"]
    assert (pod["automountServiceAccountToken"], pod["securityContext"]) == (False, {"fsGroup": 7})
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    assert volumes.keys() == {"config", "tls", "admin", "archive", "tmp", "tools", "login"}
    assert [item["key"] for item in volumes["tls"]["secret"]["items"]] == ["ca.crt"]
    assert pod["containers"][0]["args"] == ["restore", "--table=a$$(POD_NAME)"]

    assert JobRunner(kubectl, "job").find("kingbus", words)
    for image, key in (("another", words), ("kingbus", ["backup"])):
        with pytest.raises(click.ClickException, match="another image or command"):
            JobRunner(kubectl, "job").find(image, key)

    # The permissions in the manual have neither `list` nor `watch`.
    kubectl.document("create", "role", "dba", "--verb=get,delete", "--resource=jobs")
    kubectl.document("create", "rolebinding", "dba", "--role=dba", "--user=dba")
    as_dba = Kubectl(kubectl.command("--as=dba"))
    wait_until(lambda: as_dba.try_run("auth", "can-i", "delete", "jobs"), 60, "the role")
    with ThreadPoolExecutor() as threads:
        deleting = threads.submit(JobRunner(as_dba, "job").delete)
        wait_until(lambda: "deletionTimestamp" in kubectl.get("job", "job")["metadata"], 60, "the deletion")
        assert not deleting.done()
        # This API server has no garbage collector.
        kubectl.document("patch", "job", "job", "--type=merge", '--patch={"metadata": {"finalizers": null}}')
        deleting.result()
    assert capsys.readouterr().err == ""
