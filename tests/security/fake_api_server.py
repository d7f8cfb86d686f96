"""A fake Kubernetes API server that stores objects and can send faulty responses.

Server-side apply is a plain merge, and there is no authorization. `tests/operator` uses a real API server.
"""

import contextlib
import copy
import json
import random
import threading
import time
import uuid
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import cast
from urllib.parse import parse_qs, unquote, urlsplit

from kingbus_operator.api import GROUP, VERSION
from kingbus_operator.api.types import Json
from kingbus_operator.kube.resources import OPTIONAL, RESOURCES
from kingbus_operator.planning.observed import dig

_KINDS = {resource.rpartition("/")[2]: kind for kind, resource in RESOURCES.items() if kind not in OPTIONAL}
_STATUSES = 400, 401, 403, 404, 409, 410, 422, 429, 500, 503
_MALFORMED = (
    b"", b"null", b"[]", b"5", b'"x"', b"{}", b"<html>", b"\xff\xfe", b"[" * 100_000,
    b'{"items": null}', b'{"items": {}}', b'{"items": [null, 5, {"metadata": 5}, {"metadata": {"name": null}}]}',
    b'{"metadata": []}', b'{"metadata": {"name": {}, "labels": 5}, "spec": "x", "status": [], "data": {"token": 5}}',
)  # fmt: skip


@dataclass
class Route:
    """The target of a request: a collection, an object or a subresource."""

    kind: str
    namespace: str
    name: str
    subresource: str


class ApiServer:
    """The fake server on a free loopback port, as a context manager.

    `fault_rate`: the fraction of responses that are faulty. `deleted`: the last state of each deleted object.
    """

    def __init__(self, seed: int = 0) -> None:
        self.objects: dict[tuple[str, str, str], Json] = {}
        self.deleted: list[Json] = []
        self.fault_rate = 0.0
        self.faults = 0
        self.random = random.Random(seed)
        self.version = 100
        self._history: list[tuple[int, str, Json]] = []
        self._changed = threading.Condition()
        self._server = _Server(self)
        self._thread = threading.Thread(target=self._server.serve_forever, daemon=True)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> ApiServer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.stopped = True
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    def put(self, body: Json, event: str = "") -> Json:
        """Create or replace an object."""
        with self._changed:
            metadata = cast("Json", body.setdefault("metadata", {}))
            key = str(body["kind"]), str(metadata.get("namespace") or ""), str(metadata["name"])
            metadata.setdefault("uid", str(uuid.UUID(int=self.random.getrandbits(128))))
            metadata.setdefault("creationTimestamp", "2026-01-01T00:00:00Z")
            metadata.setdefault("generation", 1)
            self.version += 1
            metadata["resourceVersion"] = str(self.version)
            event = event or ("MODIFIED" if key in self.objects else "ADDED")
            self.objects[key] = body
            self._history.append((self.version, event, copy.deepcopy(body)))
            self._changed.notify_all()
            return body

    def delete(self, key: tuple[str, str, str]) -> None:
        with self._changed:
            body = self.objects.pop(key)
            self.deleted.append(body)
            self.version += 1
            self._history.append((self.version, "DELETED", copy.deepcopy(body)))
            self._changed.notify_all()

    def since(self, version: int, kind: str, namespace: str) -> list[tuple[int, str, Json]]:
        """Return the events for a kind after a resourceVersion, waiting briefly if there are none."""
        with self._changed:
            for _ in range(2):
                found = [change for change in self._history if change[0] > version and change[2]["kind"] == kind]
                found = [change for change in found if namespace in ("", dig(change[2], "metadata", "namespace"))]
                if found:
                    return found
                self._changed.wait(0.2)
            return []

    def random_past(self, kind: str) -> Json:
        """Return a random past version of an object of this kind, or an empty object."""
        with self._changed:
            old = [body for _, _, body in self._history if body["kind"] == kind]
            return self.random.choice(old) if old else {"kind": kind, "metadata": {}}


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = False

    def __init__(self, api: ApiServer) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.api = api
        self.stopped = False


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class's name
        pass

    def _handle(self) -> None:
        with contextlib.suppress(OSError):
            self._respond()

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = _handle  # noqa: N815

    def _respond(self) -> None:
        api = self.server.api
        url = urlsplit(self.path)
        content = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        query = {name: values[0] for name, values in parse_qs(url.query).items()}
        route = _route(url.path)
        watching = "kopf" in self.headers.get("User-Agent", "")  # kopf takes seconds to restart after each fault
        faulty = api.random.random() < api.fault_rate * (0.1 if watching else 1.0)
        api.faults += faulty
        if route is not None and query.get("watch"):
            self._watch(route, int(query.get("resourceVersion") or 0), faulty=faulty)
        elif faulty and (self.command == "GET" or api.random.random() < 0.5):
            self._send_fault()
        elif route is None:
            self._send_json(200, _discovery(url.path))
        else:
            status, response = self._execute(route, json.loads(content) if content else {}, query)
            self._send_fault() if faulty else self._send_json(status, response)  # applied, but reported wrongly

    def _send_json(self, status: int, response: object) -> None:
        self._send(status, json.dumps(response).encode())

    def _send(self, status: int, data: bytes, *, length: int | None = None) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data) if length is None else length))
        if status == 429:
            self.send_header("Retry-After", self.server.api.random.choice(("0", "1", "-5", "9" * 400, "soon")))
        self.end_headers()
        self.wfile.write(data)

    def _send_fault(self) -> None:
        rng = self.server.api.random
        match rng.randrange(4):
            case 0:
                status = rng.choice(_STATUSES)
                self._send_json(status, {"kind": "Status", "code": status, "reason": "Conflict", "message": "no"})
            case 1:
                self._send(200, b'{"kind": "PodList", "items": [{"meta', length=5000)
            case 2 if rng.random() < 0.1:
                self._send(200, b'{"items": [' + b"0," * (40 << 20) + b"0]}")
            case _:
                self._send(rng.choice((200, 200, 409)), rng.choice(_MALFORMED))

    def _watch(self, route: Route, version: int, *, faulty: bool) -> None:
        api = self.server.api
        self.send_response(200)
        self.end_headers()
        gone = {"type": "ERROR", "object": {"kind": "Status", "code": 410, "reason": "Expired", "message": "too old"}}
        while not self.server.stopped:
            if faulty:
                old = api.random_past(route.kind)
                message = api.random.choice((
                    gone, {"type": "MODIFIED", "object": old}, {"type": "DELETED", "object": old}, {"type": "WHAT"},
                    {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "1"}}},
                ))  # fmt: skip
                self.wfile.write(json.dumps(message).encode() + b"\n")
                if message is gone or api.random.random() < 0.1:
                    return
                time.sleep(0.05)
                continue
            for seen, event, body in api.since(version, route.kind, route.namespace):
                self.wfile.write(json.dumps({"type": event, "object": body}).encode() + b"\n")
                version = seen

    def _execute(self, route: Route, sent: object, query: dict[str, str]) -> tuple[int, Json]:
        api = self.server.api
        key = route.kind, route.namespace, route.name
        missing: Json = {"kind": "Status", "code": 404, "reason": "NotFound", "message": "not found"}
        if self.command == "GET" and not route.name:
            labels = [part.partition("=") for part in query.get("labelSelector", "").split(",") if part]
            found = [
                body
                for (kind, namespace, _), body in api.objects.items()
                if kind == route.kind
                and route.namespace in ("", namespace)
                and all(dig(body, "metadata", "labels", label) == value for label, _, value in labels)
            ]
            return 200, {"metadata": {"resourceVersion": str(api.version)}, "items": found}
        if self.command == "POST":
            assert isinstance(sent, dict)
            return 201, api.put({"kind": route.kind, **sent})
        present = api.objects.get(key)
        if present is None and (self.command != "PATCH" or "apply" not in self.headers["Content-Type"]):
            return 404, missing
        if self.command == "DELETE":
            api.delete(key)
        elif self.command in ("PUT", "PATCH") and isinstance(sent, dict):
            named: Json = {"kind": route.kind, "metadata": {"name": route.name, "namespace": route.namespace}}
            changed = _merged(present or named, sent)
            if present is None or dig(changed, "spec") != dig(present, "spec") or changed != present:
                return 200, api.put(changed)
        return 200, present or missing


def _merged(old: object, new: object) -> Json:
    result = dict(old) if isinstance(old, dict) else {}
    for name, value in (new if isinstance(new, dict) else {}).items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = _merged(result.get(name), value) if isinstance(value, dict) else value
    return result


def _route(path: str) -> Route | None:
    parts = [unquote(part) for part in path.strip("/").split("/")]
    rest = parts[2:] if parts[0] == "api" else parts[3:]
    namespace = ""
    if len(rest) > 2 and rest[0] == "namespaces":
        namespace, rest = rest[1], rest[2:]
    if not rest or rest[0] not in _KINDS:
        return None
    return Route(_KINDS[rest[0]], namespace, *[*rest[1:3], "", ""][:2])


def _discovery(path: str) -> Json:
    """Return the API discovery document, which clients read before they watch."""
    verbs = ["get", "list", "watch", "create", "update", "patch", "delete"]
    kinds = [{"name": p, "singularName": "", "kind": k, "namespaced": True, "verbs": verbs} for p, k in _KINDS.items()]
    version = path.removeprefix("/apis/").removeprefix("/api/")
    groups = []
    for name, number in ((GROUP, VERSION), ("apps", "v1")):
        served = {"groupVersion": f"{name}/{number}", "version": number}
        groups.append({"name": name, "versions": [served], "preferredVersion": served})
    return {"groupVersion": version, "versions": ["v1"], "groups": groups, "resources": kinds}
