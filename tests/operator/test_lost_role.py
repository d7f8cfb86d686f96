"""With watchNamespaces, the operator's Role is deleted with its namespace. The metric and the plugin must say so."""

import asyncio

from support.kube.api import eventually, minimal_cluster
from support.kube.shell import KubeShell

from kingbus_operator.kube.client import Api
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.relist import _list_clusters

SYSTEM, ACCOUNT = "lost-role", "kingbus-operator"


def test_lost_role_is_reported_and_the_advised_upgrade_restores_it(namespace, tmp_path):
    shell = KubeShell(namespace.plane, tmp_path, namespace.name)
    chart = f"kingbus deploy/helm/kingbus --namespace {SYSTEM}"
    values = f"watchNamespaces={{{namespace.name}}},admissionPolicy.create=false"
    shell.run(f"helm install {chart} --create-namespace --skip-crds --set '{values}'")
    credentials = namespace.plane.as_token(shell.run(f"kubectl create token {ACCOUNT} -n {SYSTEM}").strip())
    namespace.post(minimal_cluster())

    async def wait_metric(value):
        metrics, labels = Metrics(), {"watched_namespace": namespace.name}
        async with Api(credentials) as api:

            async def has_value():
                await _list_clusters(api, namespace.name, metrics)
                return metrics.registry.get_sample_value("kingbus_operator_namespace_forbidden", labels) == value

            await eventually(has_value)

    try:
        shell.run(f"kubectl delete role,rolebinding {ACCOUNT}")
        asyncio.run(wait_metric(1))
        assert f"The operator in {SYSTEM} has no Role" in shell.run("! kubectl kingbus status 2>&1")

        shell.run(f"helm upgrade {chart} --reuse-values")
        asyncio.run(wait_metric(0))
        assert "It has no status yet" in shell.run("! kubectl kingbus status 2>&1")
    finally:
        shell.run(f"helm uninstall kingbus --namespace {SYSTEM}")
