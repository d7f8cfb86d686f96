"""The pod's ``preStop`` hook: a leader transfers leadership, and waits until the leader Service selects another pod.

Run as ``python -m kingbus_node.kube.prestop``. SIGTERM also transfers leadership, but by then the pod has left its
Services, and reconnecting replicas would briefly find no endpoint. The exit code is always 0: the pod must stop even if
the transfer fails, and the others then elect a leader.

``KINGBUS_ADMIN``, ``KINGBUS_ADMIN_CA_FILE`` and ``KINGBUS_ADMIN_TOKEN_FILE`` locate the node's admin API.
"""

import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from kingbus_node.api.connection import DEFAULT_URL, AdminConnection, AdminError
from kingbus_node.kube.api import ApiError, ServiceApi
from kingbus_node.kube.deletion import Deletion
from kingbus_node.kube.leader_service import POD_NAME_LABEL
from kingbus_node.util.waiting import polling

_FILE_VARIABLES = ("KINGBUS_ADMIN_TOKEN_FILE", "KINGBUS_ADMIN_CA_FILE")
_TIMEOUT = 20.0
_POLL_INTERVAL = 0.1


class _OwnNode(AdminConnection):
    """The requests of this hook. Unlike those of `AdminClient`, they end well within the pod's grace period."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        token, ca = (Path(name) if (name := environ.get(key)) else None for key in _FILE_VARIABLES)
        super().__init__([environ.get("KINGBUS_ADMIN") or DEFAULT_URL], token, ca, _TIMEOUT)

    def is_leader(self) -> bool:
        status = self._get("/v1/status")
        return isinstance(status, dict) and status.get("role") == "leader"

    def transfer_leadership(self) -> None:
        self._request("POST", "/v1/leader/transfer", {})


def main(environ: Mapping[str, str] = os.environ, report: Callable[[str], object] = sys.stderr.write) -> int:
    node = _OwnNode(environ)
    try:
        if not node.is_leader():
            return 0
        if (deletion := Deletion.in_pod(environ)) is not None and deletion.is_suspected():
            return 0  # this leader releases the source. If the suspicion is wrong, SIGTERM transfers leadership
        node.transfer_leadership()
    except AdminError as error:
        report(f"could not transfer leadership: {error}\n")
        return 0
    service = environ.get("KINGBUS_LEADER_SERVICE")
    pod = environ.get("POD_NAME")
    services = ServiceApi.in_pod(environ)
    if service and pod and services is not None and not _wait_until_deselected(services, service, pod):
        report(f"Service {service} still selects {pod}\n")
    return 0


def _wait_until_deselected(services: ServiceApi, service: str, pod: str) -> bool:
    for _ in polling(_TIMEOUT, _POLL_INTERVAL):
        try:
            spec = services.get(service).get("spec")
        except ApiError:
            return False
        selector = spec.get("selector") if isinstance(spec, dict) else None
        if not isinstance(selector, dict) or selector.get(POD_NAME_LABEL) != pod:
            return True
    return False


if __name__ == "__main__":
    sys.exit(main())
