"""Nodes update the leader Service on a real API server. The highest term wins, in whatever order they write."""

import asyncio
import itertools
import json
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.kube.api import Namespace, wait_allowed
from support.kube.harness import new_harness
from unit.cluster.fake_leader_term import FakeLeaderTerm
from unit.source.harness import MemoryLog

from kingbus_node.demo.waiting import wait_until
from kingbus_node.kube.api import ApiError, Json, ServiceApi
from kingbus_node.kube.leader_service import LeaderService, select_pod
from kingbus_operator.kube.client import Api
from kingbus_operator.kube.resources import path
from kingbus_operator.planning.observed import dig

_DEADLINE = 60.0


def leader_term(term: int) -> FakeLeaderTerm:
    return FakeLeaderTerm(MemoryLog(), term)


@pytest.fixture
def pod_api(namespace: Namespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ServiceApi:
    """Let the operator create the cluster `orders`, and return a client with its pods' service account token."""

    async def scenario() -> str:
        async with new_harness(namespace, 1) as it:
            await it.settle(2)
            request: Json = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
            where = path("ServiceAccount", namespace.name, "orders", "token")
            token = str(dig(await it.admin._call("POST", where, {}, request), "status", "token"))
            async with Api(namespace.plane.as_token(token)) as pod:
                await wait_allowed(pod, ("Service", namespace.name, "orders"))
            return token

    # A node retries after a timeout, but most tests here send one request, and the machine may be busy.
    monkeypatch.setattr("kingbus_node.kube.api._TIMEOUT", _DEADLINE)
    (tmp_path / "token").write_text(asyncio.run(scenario()))
    admin = namespace.plane.admin
    return ServiceApi(admin.host, namespace.name, tmp_path / "token", Path(admin.ssl_ca_cert or ""))


def selected(api: ServiceApi) -> tuple[object, object]:
    """Return the pod that the leader Service selects, and its term."""
    service = api.get("orders")
    return (
        dig(service, "spec", "selector", "statefulset.kubernetes.io/pod-name"),
        dig(service, "metadata", "annotations", "kingbus.io/term"),
    )


@dataclass(frozen=True, slots=True)
class Paused:
    """A client whose node is paused between reading the Service and patching it."""

    api: ServiceApi
    has_read: threading.Event
    resume: threading.Event

    def get(self, name: str) -> Json:
        return self.api.get(name)

    def patch(self, name: str, operations: Sequence[Json], manager: str) -> Json:
        self.has_read.set()
        assert self.resume.wait(_DEADLINE)
        return self.api.patch(name, operations, manager)


def test_leader_selects_itself_with_pod_account(pod_api: ServiceApi) -> None:
    assert select_pod(pod_api, "orders", "orders-1", 1000)
    assert selected(pod_api) == ("orders-1", "1000")
    assert select_pod(pod_api, "orders", "orders-1", 1000), "nothing to write, and no error"


def test_stale_leader_cannot_overwrite_successor(pod_api: ServiceApi) -> None:
    paused = Paused(pod_api, threading.Event(), threading.Event())
    errors: list[ApiError] = []

    def old_leader() -> None:
        try:
            select_pod(paused, "orders", "orders-0", 1001)
        except ApiError as error:
            errors.append(error)

    thread = threading.Thread(target=old_leader)
    thread.start()
    assert paused.has_read.wait(_DEADLINE)
    assert select_pod(pod_api, "orders", "orders-2", 1002)
    paused.resume.set()
    thread.join(_DEADLINE)

    assert [error.conflict for error in errors] == [True]
    assert selected(pod_api) == ("orders-2", "1002")
    assert not select_pod(pod_api, "orders", "orders-0", 1001)
    assert selected(pod_api) == ("orders-2", "1002")


def test_highest_term_wins_among_concurrent_leaders(pod_api: ServiceApi) -> None:
    leaders = [LeaderService(pod_api, "orders", f"orders-{number}").thread for number in range(6)]
    try:
        for number, leader in enumerate(leaders):
            leader.start()
            leader.set_term(leader_term(2000 + number))
        done = threading.Event()
        for _ in range(600):
            if selected(pod_api) == ("orders-5", "2005"):
                done.set()
                break
            done.wait(0.1)
        assert done.is_set(), selected(pod_api)
    finally:
        for leader in leaders:
            leader.stop()
    assert selected(pod_api) == ("orders-5", "2005"), "nobody came after"


def test_selector_is_owned_by_leader_field_manager(namespace: Namespace, pod_api: ServiceApi) -> None:
    select_pod(pod_api, "orders", "orders-0", 3000)

    async def scenario() -> None:
        async with Api(namespace.plane.admin) as api:
            service = await api.get("Service", namespace.name, "orders")
            assert service is not None
            fields = dig(service, "metadata", "managedFields")
            assert isinstance(fields, list)
            owners = {entry["manager"] for entry in fields if "f:selector" in json.dumps(entry)}
            assert owners == {"kingbus-leader"}

    asyncio.run(scenario())


def test_pod_may_change_only_selector_and_term(pod_api: ServiceApi) -> None:
    """A tenant chooses the pod's image, and RBAC alone would let the pod patch the whole Service."""
    assert select_pod(pod_api, "orders", "orders-0", 5000)
    numbers = itertools.count(1)

    def refusal(where: str, value: object) -> str:
        try:
            pod_api.patch("orders", [{"op": "add", "path": where, "value": value}], "kingbus-leader")
        except ApiError as error:
            return str(error)
        return ""

    # A new policy takes effect after a short delay.
    wait_until(lambda: refusal("/spec/externalIPs", [f"10.0.0.{next(numbers) % 250}"]), _DEADLINE, "the policy")
    assert "may change only the selector" in refusal("/spec/externalIPs", ["10.20.30.40"])
    assert "may change only the selector" in refusal("/spec/ports/0/port", 443)
    assert "may change only the selector" in refusal("/spec/type", "LoadBalancer")
    assert "may name one pod" in refusal("/spec/selector", {"app": "other"})
    assert "may name one pod" in refusal("/spec/selector", {"statefulset.kubernetes.io/pod-name": "orders-eu-0"})
    for where in ("/metadata/annotations/x", "/metadata/annotations/kingbus.io~1applied", "/metadata/labels/x"):
        assert "may change only the annotation kingbus.io/term" in refusal(where, "y")
    assert "may change only the annotation kingbus.io/term" in refusal("/metadata/ownerReferences", [])
    assert select_pod(pod_api, "orders", "orders-1", 5001)
    assert selected(pod_api) == ("orders-1", "5001")


def test_invalid_token_raises_api_error_without_leaking_it(pod_api: ServiceApi) -> None:
    pod_api.token_file.write_text("not-a-token")
    with pytest.raises(ApiError) as caught:
        select_pod(pod_api, "orders", "orders-0", 4000)
    assert caught.value.status == 401
    assert "not-a-token" not in str(caught.value)
