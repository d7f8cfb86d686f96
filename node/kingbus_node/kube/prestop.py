"""The pod's ``preStop`` hook: a leader transfers leadership, and waits until the leader Service selects another pod.

Run as ``python -m kingbus_node.kube.prestop``. SIGTERM also transfers leadership, but by then the pod has left its
Services, and reconnecting replicas would briefly find no endpoint. The exit code is always 0: the pod must stop even if
the transfer fails, and the others then elect a leader.

``KINGBUS_ADMIN``, ``KINGBUS_ADMIN_CA_FILE`` and ``KINGBUS_ADMIN_TOKEN_FILE`` locate the node's admin API.
"""

from __future__ import annotations

import http.client
import json
import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from urllib.parse import urlsplit

from kingbus_node.kube.api import ApiError, Json, ServiceApi
from kingbus_node.kube.deletion import Deletion
from kingbus_node.kube.leader_service import POD_NAME_LABEL
from kingbus_node.util.pem import client_context
from kingbus_node.util.tokens import authorization, read_token
from kingbus_node.util.waiting import polling

_TIMEOUT = 20.0
_POLL_INTERVAL = 0.1


class _AdminError(Exception):
    """A failed or rejected request to the admin API."""


def main(environ: Mapping[str, str] = os.environ, report: Callable[[str], object] = sys.stderr.write) -> int:
    try:
        if _admin(environ, "GET", "/v1/status").get("role") != "leader":
            return 0
        if (deletion := Deletion.in_pod(environ)) is not None and deletion.is_suspected():
            return 0  # this leader releases the source. If the suspicion is wrong, SIGTERM transfers leadership
        _admin(environ, "POST", "/v1/leader/transfer", {})
    except _AdminError as error:
        report(f"could not transfer leadership: {error}\n")
        return 0
    service, pod, services = environ.get("KINGBUS_LEADER_SERVICE"), environ.get("POD_NAME"), ServiceApi.in_pod(environ)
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


def _admin(environ: Mapping[str, str], method: str, path: str, body: Json | None = None) -> Json:
    url = urlsplit(environ.get("KINGBUS_ADMIN") or "http://127.0.0.1:8080")
    headers = {"Content-Type": "application/json"}
    connection: http.client.HTTPConnection
    try:
        token_file, ca_file = environ.get("KINGBUS_ADMIN_TOKEN_FILE"), environ.get("KINGBUS_ADMIN_CA_FILE")
        if token_file:
            headers["Authorization"] = authorization(read_token(Path(token_file)))
        host = url.hostname or "localhost"
        if url.scheme == "https":
            context = client_context(Path(ca_file) if ca_file else None)
            connection = http.client.HTTPSConnection(host, url.port, timeout=_TIMEOUT, context=context)
        else:
            connection = http.client.HTTPConnection(host, url.port, timeout=_TIMEOUT)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
        finally:
            connection.close()
        if response.status >= 300:
            raise _AdminError(f"{method} {path}: HTTP {response.status}: {text[:300].decode('utf-8', 'replace')}")
        found: object = json.loads(text) if text else {}
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise _AdminError(f"{method} {path}: {error}") from error
    return found if isinstance(found, dict) else {}


if __name__ == "__main__":
    sys.exit(main())
