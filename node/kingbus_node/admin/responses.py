"""Writes the JSON responses of the admin API, with typed messages for the clients that ask for them."""

from aiohttp import web

from kingbus_node.api.typed_messages import TYPED_JSON, encode_messages
from kingbus_node.util.adapters import adapter, to_json_value


def typed_response[T](request: web.Request, kind: type[T], value: T) -> web.Response:
    """Respond with a value of one of the types in `api`."""
    if _accepts_typed_messages(request):
        return json_response(request, to_json_value(kind, value))
    return web.Response(body=adapter(kind).dump_json(value), content_type="application/json")


def json_response(request: web.Request, value: object) -> web.Response:
    """Respond with a JSON value, whose strings may be messages."""
    if _accepts_typed_messages(request):
        return web.json_response(encode_messages(value), content_type=TYPED_JSON)
    return web.json_response(value)


def _accepts_typed_messages(request: web.Request) -> bool:
    return TYPED_JSON in request.headers.get("Accept", "")
