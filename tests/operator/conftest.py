"""Fixtures: one API server with the CRD for all operator tests, and a namespace for each test."""

import asyncio
import itertools
from collections.abc import Iterator
from pathlib import Path

import pytest
from kubernetes.aio.client import Configuration
from support.kube.api import Namespace, install_crd
from support.kube.binaries import ensure
from support.kube.control_plane import ControlPlane, control_plane
from support.kube.deployed_operator import PATHS, SYSTEM_NAMESPACE, operator_manifests
from support.kube.operator_account import wait_for_rbac
from support.manifests import metadata

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import dig

_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """A running API server."""
    directory: Path = tmp_path_factory.mktemp("kube")
    with control_plane(ensure(), directory) as running:
        asyncio.run(install_crd(running.admin))
        yield running


@pytest.fixture
def namespace(plane: ControlPlane) -> Iterator[Namespace]:
    """A new namespace. Its clusters are deleted afterwards, so that no other test's operator works on them."""
    created = Namespace(plane, f"test-{next(_numbers)}")
    asyncio.run(created.create())
    yield created
    asyncio.run(created.delete_clusters())


@pytest.fixture(scope="module")
def installed(plane: ControlPlane) -> Namespace:
    """The operator's namespace with the manifests of deploy/kustomize applied. Unknown fields are errors."""
    system = Namespace(plane, SYSTEM_NAMESPACE)

    async def install(api: Api) -> None:
        for item in operator_manifests():
            url = f"{PATHS[str(item['kind'])].format(SYSTEM_NAMESPACE)}/{metadata(item)['name']}"
            query = {"fieldManager": "kubectl", "fieldValidation": "Strict", "force": "true"}
            await api._call("PATCH", url, query, item, "application/apply-patch+yaml")

    system.run(install)
    return system


@pytest.fixture(scope="module")
def account(installed: Namespace) -> Configuration:
    """The credentials of the operator's ServiceAccount, with a token like the one that the kubelet mounts."""

    async def token(api: Api) -> str:
        url = f"/api/v1/namespaces/{SYSTEM_NAMESPACE}/serviceaccounts/kingbus-operator/token"
        request: Json = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
        return str(dig(await api._call("POST", url, body=request), "status", "token"))

    credentials = installed.plane.as_token(installed.run(token))
    asyncio.run(wait_for_rbac(credentials))
    return credentials
