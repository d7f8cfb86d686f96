"""Helpers for the API server: install the CRD, create namespaces and clusters, and use other identities."""

import asyncio
import copy
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from http import HTTPStatus

import pytest
from kubernetes.aio.client import Configuration

from kingbus_operator.api import API_VERSION, KIND
from kingbus_operator.api.crd import definition
from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.resources import RESOURCES
from kingbus_operator.planning.observed import dig
from support.kube.control_plane import ControlPlane

_EXTRA_RESOURCES = {
    "CustomResourceDefinition": "apiextensions.k8s.io/v1/customresourcedefinitions",
    "Namespace": "v1/namespaces",
    "Node": "v1/nodes",
}
_TIMEOUT = 60.0


def minimal_cluster(name: str = "orders", replicas: int = 3) -> Json:
    """Return a BinlogCluster with only the required fields."""
    return {
        "apiVersion": API_VERSION,
        "kind": KIND,
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "source": {
                "endpoints": [{"host": "mysql-0.mysql", "port": 3306}],
                "credentialsSecretRef": {"name": "orders-source"},
                "serverId": 100,  # as the fake nodes have it
            },
            "access": {"usersSecretRef": {"name": "orders-replicas"}},
            "storage": {"size": "50Gi"},
        },
    }


def with_field(body: Json, path: str, value: object) -> Json:
    """Return a copy with one field set, or removed if `value` is None."""
    result = copy.deepcopy(body)
    *sections, last = path.split(".")
    section: dict[str, object] = result
    for name in sections:
        inner = section.setdefault(name, {})
        assert isinstance(inner, dict)
        section = inner
    if value is None:
        section.pop(last, None)
    else:
        section[last] = value
    return result


async def install_crd(admin: Configuration) -> None:
    """Install the CRD and wait until it is served."""
    RESOURCES.update(_EXTRA_RESOURCES)
    async with Api(admin) as api:
        await api.apply(definition())

        async def established() -> bool:
            found = await api.get("CustomResourceDefinition", None, "binlogclusters.kingbus.io")
            conditions = dig(found, "status", "conditions")
            statuses = (
                {dig(item, "type"): dig(item, "status") for item in conditions} if isinstance(conditions, list) else {}
            )
            assert statuses.get("NonStructuralSchema") is None, conditions
            if statuses.get("Established") != "True":
                return False
            try:
                await api.list(KIND, None)
            except ApiError:
                return False
            return True

        await eventually(established)


async def eventually(condition: Callable[[], Awaitable[bool]]) -> None:
    """Wait up to a minute for a condition. `wait_until` would block the event loop that the operator runs on."""
    async with asyncio.timeout(_TIMEOUT):
        while not await condition():
            await asyncio.sleep(0.05)


async def wait_allowed(api: Api, *wanted: tuple[str, str | None, str]) -> None:
    """Wait until this account may read each (kind, namespace, name), whether or not the object exists.

    RBAC changes take effect with a delay, because the API server learns of them through a watch.
    """

    async def allowed() -> bool:
        try:
            for kind, namespace, name in wanted:
                await api.get(kind, namespace, name)
        except ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            return False
        return True

    await eventually(allowed)


@dataclass(frozen=True, slots=True)
class Namespace:
    """A namespace, accessed as the administrator."""

    plane: ControlPlane
    name: str

    def run[T](self, work: Callable[[Api], Awaitable[T]], config: Configuration | None = None) -> T:
        """Run `work` with a new client."""

        async def main() -> T:
            async with Api(config or self.plane.admin) as api:
                return await work(api)

        return asyncio.run(main())

    async def create(self) -> None:
        async with Api(self.plane.admin) as api:
            await api.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name}})

    async def delete_clusters(self) -> None:
        async with Api(self.plane.admin) as api:
            for body in await api.list(KIND, self.name):
                await api.delete(KIND, self.name, str(dig(body, "metadata", "name")), str(dig(body, "metadata", "uid")))

    def scoped(self, body: Json) -> Json:
        """Return a copy of the object in this namespace."""
        return with_field(body, "metadata.namespace", self.name)

    def post(self, body: Json) -> Json:
        """Create an object. Raises ApiError."""
        return self.run(lambda api: api.create(self.scoped(body)))

    def update(self, body: Json) -> Json:
        """Apply an object like `kubectl apply`. Raises ApiError."""
        return self.run(lambda api: api.apply(self.scoped(body), manager="a-person"))

    def get(self, kind: str, name: str) -> Json | None:
        return self.run(lambda api: api.get(kind, self.name, name))

    def rejection(self, body: Json) -> str:
        """Assert that the object is rejected as invalid, and return the message."""
        with pytest.raises(ApiError) as caught:
            self.update(body)
        assert caught.value.status == 422, caught.value
        return caught.value.message
