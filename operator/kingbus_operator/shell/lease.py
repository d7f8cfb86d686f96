"""Leader election among operators through a Lease, as in client-go's leaderelection.

Clocks are never compared between hosts: a Lease has expired once this process has seen it unchanged for its duration.
The holder renews it every few seconds, and stops acting well before another operator may take over.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.planning.observed import dig, number

log = logging.getLogger(__name__)

NAME = "kingbus-operator"
_RELEASE_ATTEMPTS = 5
"""Attempts to release the Lease. More than one is needed only if a renewal is still in flight."""


class Lease:
    """This operator's part in leader election: it keeps trying to acquire or renew the Kubernetes Lease.

    :param duration: seconds after which another operator may take a Lease that was not renewed
    :param deadline: seconds after which a holder that could not renew stops acting; less than `duration`
    :param period: seconds between attempts
    """

    def __init__(
        self,
        api: Api,
        namespace: str,
        identity: str,
        *,
        duration: float = 15.0,
        deadline: float = 10.0,
        period: float = 2.0,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._api = api
        self._namespace = namespace
        self._identity = identity
        self._duration = duration
        self._deadline = deadline
        self._period = period
        self._monotonic = monotonic
        self._renewed: float | None = None
        self._seen: tuple[object, float] | None = None

    @property
    def held(self) -> bool:
        """Return whether this operator may act now."""
        return self._renewed is not None and self._monotonic() - self._renewed < self._deadline

    async def run(self, gained: Callable[[], None], lost: Callable[[], Awaitable[None]]) -> None:
        """Call `gained` and `lost` as leadership changes. On cancellation, release the Lease."""
        leading = False
        try:
            while True:
                await self.attempt()
                if self.held and not leading:
                    leading = True
                    log.info(
                        "%s is now the active operator: it holds the Lease %s/%s", self._identity, self._namespace, NAME
                    )
                    gained()
                elif leading and not self.held:
                    leading = False
                    log.warning("%s is no longer the active operator: it could not renew the Lease", self._identity)
                    await lost()
                await asyncio.sleep(self._period)
        finally:
            if leading:
                await lost()
            await self._release()

    async def attempt(self) -> None:
        started = self._monotonic()
        try:
            current = await self._api.get("Lease", self._namespace, NAME)
            if current is None:
                await self._api.create(self._body(None, 0))
            elif self._is_available(current, started):
                await self._api.replace(self._body(current, self._transitions(current)))
            else:
                self._renewed = None
                return
        except ApiError as error:
            if error.conflict:
                self._renewed = None  # another operator updated it first
            log.warning("could not acquire or renew the Lease %s/%s: %s", self._namespace, NAME, error)
            return
        self._renewed = started

    def _is_available(self, current: Json, now: float) -> bool:
        holder = dig(current, "spec", "holderIdentity")
        if not holder or holder == self._identity:
            return True
        version = dig(current, "metadata", "resourceVersion")
        if self._seen is None or self._seen[0] != version:
            self._seen = version, now
        return now - self._seen[1] >= number(dig(current, "spec", "leaseDurationSeconds"), int(self._duration))

    def _transitions(self, current: Json) -> int:
        same = dig(current, "spec", "holderIdentity") == self._identity
        return number(dig(current, "spec", "leaseTransitions")) + (0 if same else 1)

    def _body(self, current: Json | None, transitions: int) -> Json:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        acquired = (
            dig(current, "spec", "acquireTime") if dig(current, "spec", "holderIdentity") == self._identity else None
        )
        metadata: Json = {"name": NAME, "namespace": self._namespace}
        if current is not None:
            metadata["resourceVersion"] = dig(current, "metadata", "resourceVersion")
        return {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": metadata,
            "spec": {
                "holderIdentity": self._identity,
                "leaseDurationSeconds": int(self._duration),
                "acquireTime": acquired or now,
                "renewTime": now,
                "leaseTransitions": transitions,
            },
        }

    async def _release(self) -> None:
        """Release the Lease, so that the next operator need not wait. If this fails, it expires anyway."""
        if self._renewed is None:
            return
        self._renewed = None
        try:
            # The Lease expires soon after this deadline, and shutdown must fit in the pod's grace period.
            await asyncio.wait_for(self._release_with_retries(), self._deadline)
        except TimeoutError:
            log.warning("could not release the Lease: no response for %.0f s", self._deadline)
        except ApiError as error:
            log.warning("could not release the Lease: %s", error)

    async def _release_with_retries(self) -> None:
        for _ in range(_RELEASE_ATTEMPTS):
            if await self._try_release():
                return
        log.warning("could not release the Lease: it kept changing")

    async def _try_release(self) -> bool:
        """Try once to release the Lease. Return False on a conflict, usually with our own cancelled renewal."""
        current = await self._api.get("Lease", self._namespace, NAME)
        if current is None or dig(current, "spec", "holderIdentity") != self._identity:
            return True  # this operator does not hold it
        body = self._body(current, self._transitions(current))
        spec = body["spec"]
        assert isinstance(spec, dict)
        spec["holderIdentity"] = ""
        try:
            await self._api.replace(body)
        except ApiError as error:
            if not error.conflict:
                raise
            return False
        return True
