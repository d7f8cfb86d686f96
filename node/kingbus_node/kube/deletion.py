"""Tells a stopping pod whether its whole cluster is being deleted, without the operator or a finalizer.

The pod cannot ask for its BinlogCluster, because the garbage collector deletes the pod's ServiceAccount and Role first.
Losing them is no proof either: a force-deleted pod's token is refused too. So the cluster's Services must also have
left DNS. A namespace is emptied in the other order, pods first, and there the pod can still ask.
"""

import contextlib
import os
import socket
import time
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, Self

from kingbus_node.kube.api import ApiError, ServiceApi
from kingbus_node.kube.dns import resolve
from kingbus_node.util.waiting import polling

_POLL_INTERVAL: Final = 0.25
_COLLECTION_TIME: Final = 5.0
"""Seconds in which the garbage collector is expected to delete the rest of a cluster's objects."""


@dataclass(frozen=True, slots=True)
class Deletion:
    """The signs that the cluster `name` is being deleted. `domain` is that of its Services: ``NAMESPACE.svc.…``."""

    services: ServiceApi
    name: str
    domain: str

    @classmethod
    def in_pod(cls, environ: Mapping[str, str] = os.environ) -> Self | None:
        """Create an instance from the pod's environment, or return None unless its cluster has failover."""
        name = environ.get("KINGBUS_LEADER_SERVICE")
        services = ServiceApi.in_pod(environ)
        if not name or services is None or not environ.get("KINGBUS_SOURCE_SERVICE"):
            return None
        # The kubelet writes the pod's full name to /etc/hosts. The search path could end at a server that is silent.
        _, _, domain = socket.getfqdn().partition(f".{name}-nodes.")
        return cls(services, name, f"{domain}." if domain else f"{services.namespace}.svc")

    def is_suspected(self) -> bool:
        """Return at once whether the cluster may be being deleted."""
        status = self._service_status()
        if status == HTTPStatus.OK:
            return self._is_namespace_deleted()
        return status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)

    def confirm(self, deadline: float) -> bool:
        """Return whether the cluster is being deleted. In doubt, wait for DNS caches until `deadline` (monotonic)."""
        collected_at = time.monotonic() + _COLLECTION_TIME
        if not self.is_suspected():
            return False
        for _ in polling(deadline - time.monotonic(), _POLL_INTERVAL):
            if self._is_namespace_deleted() or self._is_collected():
                return True
            # No client looks up the headless Service, so it is in no cache.
            if time.monotonic() >= collected_at and resolve(f"{self.name}-nodes.{self.domain}"):
                break
        return False

    def _is_collected(self) -> bool:
        is_refused = self._service_status() in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
        # Unlike a headless Service, this one has a name even while it has no pods.
        return is_refused and resolve(f"{self.name}.{self.domain}") == ()

    def _service_status(self) -> int:
        try:
            self.services.get(self.name)
        except ApiError as error:
            return error.status
        return HTTPStatus.OK

    def _is_namespace_deleted(self) -> bool:
        with contextlib.suppress(ApiError):  # the pod's Role may be gone already
            metadata = self.services.get_namespace().get("metadata")
            return isinstance(metadata, dict) and bool(metadata.get("deletionTimestamp"))
        return False
