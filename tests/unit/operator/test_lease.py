"""An operator releases its Lease on shutdown, even if its own renewal or another writer races with the release."""

import asyncio
import copy
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
from kubernetes.aio.client import Configuration

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.planning.observed import dig
from kingbus_operator.shell.lease import Lease

_DEADLINE = 60.0


@dataclass(slots=True)
class Store:
    """The API server's copy of the Lease."""

    lease: Json | None = None
    version: int = 0
    before_release: list[Callable[[], None]] = field(default_factory=list)
    """Callbacks that run between the GET and the PUT of a release, one for each attempt."""

    @property
    def holder(self) -> object:
        return dig(self.lease, "spec", "holderIdentity")

    def put(self, body: Json) -> Json:
        """Store the Lease, or raise a conflict if its resourceVersion is stale."""
        if dig(body, "metadata", "resourceVersion") != dig(self.lease, "metadata", "resourceVersion"):
            raise ApiError(409, "Conflict", "the object has been modified")
        self.version += 1
        metadata = body["metadata"]
        assert isinstance(metadata, dict)
        self.lease = {**body, "metadata": {**metadata, "resourceVersion": str(self.version)}}
        return self.lease

    def put_by(self, holder: str) -> None:
        """Update the current Lease with this holder, as a concurrent writer would."""
        body = copy.deepcopy(self.lease)
        spec = dig(body, "spec")
        assert body is not None
        assert isinstance(spec, dict)
        spec["holderIdentity"] = holder
        self.put(body)


class FakeApi(Api):
    """A client of `Store`. A renewal hangs, and is recorded in `stuck` instead of being applied."""

    def __init__(self, store: Store) -> None:
        super().__init__(Configuration("http://unused"))
        self._store = store
        self.stuck: Json | None = None
        self.in_flight = asyncio.Event()
        self.unresponsive = False
        self.releases = 0

    async def get(self, kind: str, namespace: str | None, name: str) -> Json | None:
        del kind, namespace, name
        return copy.deepcopy(self._store.lease)

    async def create(self, manifest: Json, subresource: str | None = None, name: str | None = None) -> Json:
        del subresource, name
        return self._store.put(manifest)

    async def replace(self, manifest: Json) -> Json:
        if dig(manifest, "spec", "holderIdentity"):
            self.stuck = manifest
            self.in_flight.set()
            await asyncio.Event().wait()
        self.releases += 1
        if self.unresponsive:
            await asyncio.Event().wait()
        if self._store.before_release:
            self._store.before_release.pop(0)()
        return self._store.put(manifest)


def stop_during_renewal(api: FakeApi, deadline: float = _DEADLINE) -> None:
    """Shut down the active operator while a renewal of its Lease is in flight."""

    async def main() -> None:
        async def lost() -> None:
            pass

        lease = Lease(api, "system", "one", deadline=deadline, period=0, monotonic=lambda: 0.0)
        async with asyncio.timeout(_DEADLINE):
            task = asyncio.create_task(lease.run(lambda: None, lost))
            await api.in_flight.wait()
            assert lease.held
            task.cancel()
            await asyncio.wait([task])
        assert task.cancelled()
        assert not lease.held

    asyncio.run(main())


def test_release_is_retried_after_conflict_with_own_renewal() -> None:
    store = Store()
    api = FakeApi(store)

    def arrive() -> None:
        assert api.stuck is not None
        store.put(api.stuck)

    store.before_release.append(arrive)
    stop_during_renewal(api)
    assert (store.holder, api.releases) == ("", 2)
    with pytest.raises(ApiError):
        arrive()  # a renewal that arrives after the release is rejected


def test_release_leaves_lease_taken_by_another_operator() -> None:
    store = Store()
    api = FakeApi(store)
    store.before_release.append(lambda: store.put_by("two"))
    stop_during_renewal(api)
    assert (store.holder, api.releases) == ("two", 1)


def test_release_gives_up_after_repeated_conflicts() -> None:
    store = Store()
    api = FakeApi(store)
    store.before_release += [lambda: store.put_by("one")] * 1000
    stop_during_renewal(api)
    assert store.holder == "one"
    assert 1 < api.releases < 10


def test_release_times_out_without_response(caplog: pytest.LogCaptureFixture) -> None:
    api = FakeApi(Store())
    api.unresponsive = True
    stop_during_renewal(api, deadline=0.5)
    assert "no response" in caplog.text
