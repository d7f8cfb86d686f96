"""A minimal Kubernetes client that gets and patches a Service or EndpointSlice as the pod's ServiceAccount. It follows
"Accessing the Kubernetes API from a Pod", and reads the token for each call, because the kubelet rotates it.
"""

import http.client
import json
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Self
from urllib.parse import quote, urlsplit

from kingbus_node.util.files import is_file
from kingbus_node.util.pem import client_context
from kingbus_node.util.tls_errors import clear_tls_errors

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_TIMEOUT = 3.0
_SHORT_CONNECT_TIMEOUTS = (0.2, 0.2, 0.5, 0.5)
"""Seconds for the first attempts to connect. Each may get another API server, and one may have lost power."""

Json = dict[str, object]


class ApiError(Exception):
    """An API server error. ``status`` is the HTTP status, or 0 if there was no valid response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status}: {message}" if status else message)
        self.status = status

    @property
    def conflict(self) -> bool:
        """Whether the Kubernetes object changed concurrently, or a `test` operation of the patch failed."""
        return self.status in (409, 422)


@dataclass(frozen=True, slots=True)
class ServiceApi:
    """A client for the Services or EndpointSlices of one namespace."""

    server: str
    namespace: str
    token_file: Path
    ca_file: Path | None
    kind: Literal["services", "endpointslices"] = "services"

    @classmethod
    def in_pod(
        cls,
        environ: Mapping[str, str] = os.environ,
        account: Path = ACCOUNT,
        kind: Literal["services", "endpointslices"] = "services",
    ) -> Self | None:
        """Return the client for this pod, or None outside Kubernetes or without a mounted token."""
        host = environ.get("KUBERNETES_SERVICE_HOST")
        if not host or not is_file(account / "token"):
            return None
        address = f"[{host}]" if ":" in host else host
        namespace = environ.get("POD_NAMESPACE") or (account / "namespace").read_text().strip()
        server = f"https://{address}:{environ.get('KUBERNETES_SERVICE_PORT', '443')}"
        return cls(server, namespace, account / "token", account / "ca.crt", kind)

    def get(self, name: str) -> Json:
        """Return the Service or EndpointSlice called `name`. Raises ApiError."""
        return self._call("GET", self._path(name), None)

    def get_namespace(self) -> Json:
        """Return the Namespace itself. Raises ApiError."""
        return self._call("GET", f"/api/v1/namespaces/{quote(self.namespace)}", None)

    def patch(self, name: str, operations: Sequence[Json], manager: str) -> Json:
        """Apply an atomic JSON patch (RFC 6902). Raises ApiError."""
        return self._call("PATCH", f"{self._path(name)}?fieldManager={quote(manager)}", operations)

    def _path(self, name: str) -> str:
        version = "api/v1" if self.kind == "services" else "apis/discovery.k8s.io/v1"
        return f"/{version}/namespaces/{quote(self.namespace)}/{self.kind}/{quote(name)}"

    def _call(self, method: str, path: str, body: object) -> Json:
        url = urlsplit(self.server)
        assert url.hostname is not None
        connection: http.client.HTTPConnection
        context = None
        try:
            if url.scheme == "https":
                context = client_context(self.ca_file)
                clear_tls_errors()  # left by the previous connection
                connection = http.client.HTTPSConnection(url.hostname, url.port, timeout=_TIMEOUT, context=context)
            else:
                connection = http.client.HTTPConnection(url.hostname, url.port, timeout=_TIMEOUT)
            headers = {"Authorization": f"Bearer {self.token_file.read_text().strip()}", "Accept": "application/json"}
            data = None
            if body is not None:
                headers["Content-Type"] = "application/json-patch+json"
                data = json.dumps(body)
            try:
                connection.sock = _dial(connection.host, connection.port)
                if context is not None:
                    connection.sock = context.wrap_socket(connection.sock, server_hostname=connection.host)
                connection.request(method, path, data, headers)
                response = connection.getresponse()
                text = response.read().decode("utf-8", "replace")
            finally:
                connection.close()
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(0, f"the Kubernetes API at {self.server} does not respond: {error}") from error
        if response.status >= 300:
            raise ApiError(response.status, _message(text))
        try:
            found: Json = json.loads(text)
        except ValueError as error:
            raise ApiError(0, f"{self.server} did not return JSON: check that it is the Kubernetes API") from error
        return found


def _dial(host: str, port: int) -> socket.socket:
    """Connect to an API server, and return a socket with the usual timeout. Raises OSError."""
    for timeout in _SHORT_CONNECT_TIMEOUTS:
        with suppress(TimeoutError):
            sock = socket.create_connection((host, port), timeout)
            break
    else:
        sock = socket.create_connection((host, port), _TIMEOUT)
    sock.settimeout(_TIMEOUT)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def expected_cluster(environ: Mapping[str, str] = os.environ) -> str | None:
    """Return this pod's cluster id: "" if the pod was created before bootstrap, None if no operator manages it.
    The module `raft.expected_cluster` enforces it.
    """
    cluster_id = environ.get("KINGBUS_CLUSTER_ID", "")
    return cluster_id if cluster_id or environ.get("KINGBUS_LEADER_SERVICE") else None


def _message(text: str) -> str:
    try:
        return str(json.loads(text)["message"])
    except ValueError, KeyError, TypeError:
        return text[:200]
