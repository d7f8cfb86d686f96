"""The OpenAPI 3.1 document of the admin API, generated from the routes that the server serves."""

import functools
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from aiohttp import web

from kingbus_node import __version__
from kingbus_node.admin.auth import Access

HandledBy = Literal["any", "leader", "all"]

JSON = "application/json"
BINLOG = "application/octet-stream"
LINES = "application/x-ndjson"


@dataclass(frozen=True, slots=True)
class Route:
    """One operation of the API."""

    method: str
    path: str
    summary: str
    handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    response: type | Mapping[str, object] | None = None  # the type or JSON schema of a JSON response body
    body: type | None = None  # the type of the request body
    query: Mapping[str, str] | None = None  # the description of each query parameter; all are optional
    media: str = JSON  # of the response
    by: HandledBy = "any"  # the node that handles it: the one that receives it, the leader, or all together
    access: Access = Access.ADMIN  # the least that a client needs, if the node has a token
    is_quiet: bool = False  # it needs the admin token, but changes nothing and reads no binlog
    former_path: str | None = None  # the one that the commands of 0.6.0 use
    former_query: Mapping[str, str] | None = None  # the current name of each former query parameter

    @property
    def paths(self) -> tuple[str, ...]:
        return (self.path,) if self.former_path is None else (self.path, self.former_path)

    @property
    def response_schema(self) -> Mapping[str, object] | None:
        """The JSON schema of the response body. It is generated on demand, to keep a node's start short."""
        return _schema(self.response)

    @property
    def body_schema(self) -> Mapping[str, object] | None:
        return _schema(self.body)

    @property
    def is_audited(self) -> bool:
        return self.access is Access.ADMIN and not self.is_quiet

    @property
    def is_streamed(self) -> bool:
        return self.media in (BINLOG, LINES)

    @property
    def success(self) -> int:
        return 204 if self.response is None and self.media == JSON else 200


REFERENCE = "#/components/schemas/{model}"  # the template for references between schemas


def flat_object(**fields: tuple[str, str]) -> dict[str, object]:
    """Return the schema of an object, given the JSON type and the description of each field."""
    properties = {name: {"type": kind, "description": text} for name, (kind, text) in fields.items()}
    return {"type": "object", "properties": properties}


_PROBLEM: Mapping[str, object] = flat_object(
    type=("string", "Always about:blank."),
    title=("string", "A short name for the error, usually the HTTP status phrase."),
    status=("integer", "The HTTP status code."),
    detail=("string", "The error message."),
    code=("string", "The kind of error, if a command was rejected."),
    parts=("object", "The message as ProblemParts, if a command was rejected."),
) | {"description": "RFC 9457 problem details"}
_HANDLED_BY: Mapping[HandledBy, str] = {
    "any": "",
    "leader": "Handled by the leader. Any other node forwards the request and returns the leader's response.",
    "all": "Merged from all nodes. Nodes that do not respond in time are left out.",
}


def document(routes: Sequence[Route], *, secured: bool) -> dict[str, object]:
    """Return the OpenAPI document. ``secured`` says whether ``/v1`` needs the bearer token on this node."""
    paths: dict[str, dict[str, object]] = {}
    schemas: dict[str, object] = {"Problem": _PROBLEM}
    for route in routes:
        for schema in (route.response_schema, route.body_schema):
            definitions = (schema or {}).get("$defs", {})
            schemas |= definitions if isinstance(definitions, dict) else {}
        for path in route.paths:
            operation = _operation(route, path, secured=secured and route.access is not Access.PUBLIC)
            paths.setdefault(path, {})[route.method.lower()] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "Kingbus admin API", "version": __version__},
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
    }


@functools.cache
def _generate_schema(kind: type) -> Mapping[str, object]:
    from kingbus_node.admin.schemas import json_schema

    return json_schema(kind, REFERENCE)


def _schema(given: type | Mapping[str, object] | None) -> Mapping[str, object] | None:
    return given if given is None or isinstance(given, Mapping) else _generate_schema(given)


def _operation(route: Route, path: str, *, secured: bool) -> dict[str, object]:
    problem = {"application/problem+json": {"schema": {"$ref": REFERENCE.format(model="Problem")}}}
    words = [route.method.lower(), *re.findall(r"[a-z0-9.]+", path)]
    operation: dict[str, object] = {
        "summary": route.summary,
        "operationId": "_".join(words).replace(".", "_"),
        "responses": {str(route.success): _response(route), "default": {"description": "Error", "content": problem}},
    }
    if path != route.path:
        operation |= {"summary": f"The former name of {route.path}", "deprecated": True}
    if _HANDLED_BY[route.by]:
        operation["description"] = _HANDLED_BY[route.by]
    parameters: list[dict[str, object]] = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in re.findall(r"\{(\w+)\}", path)
    ]
    for name, meaning in (route.query or {}).items():
        parameters.append({"name": name, "in": "query", "description": meaning, "schema": {"type": "string"}})
    for name, current in (route.former_query or {}).items():
        former = {"description": f"the former name of {current}", "deprecated": True}
        parameters.append({"name": name, "in": "query", "schema": {"type": "string"}, **former})
    if parameters:
        operation["parameters"] = parameters
    if (body := route.body_schema) is not None:
        operation["requestBody"] = {"required": True, "content": {JSON: {"schema": _without_defs(body)}}}
    if secured:
        operation["security"] = [{"token": []}]
        operation["x-read-only-token"] = route.access is Access.READ
    return operation


def _response(route: Route) -> dict[str, object]:
    if (response := route.response_schema) is not None:
        return {"description": "Success", "content": {route.media: {"schema": _without_defs(response)}}}
    if route.media == JSON:
        return {"description": "Success, without a body"}
    return {"description": "Success", "content": {route.media: {"schema": {"type": "string"}}}}


def _without_defs(schema: Mapping[str, object]) -> dict[str, object]:
    return {name: value for name, value in schema.items() if name != "$defs"}
