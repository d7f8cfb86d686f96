"""Reads an HTTP request as one of the `bodies`, and adds its fields to the audit line."""

import json

from aiohttp import web
from pydantic import ValidationError

from kingbus_node.admin.bodies import Body
from kingbus_node.admin.content_encoding import read_content
from kingbus_node.util import audit
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.validation import explain

_PATTERNS = {
    "cluster_id": "1 to 64 letters, digits or dashes",
    "archive": "1 to 64 letters, digits or dashes",
    "id": "12 hexadecimal digits",
    "disk": "the node's incarnation, up to 19 digits (disk in GET /v1/status)",
    "segment": "the name of a segment file, such as 00000000000000000001.log",
}
"""The fields' regular expressions in words, for error messages."""


async def read_body[BodyT: Body](request: web.Request, model: type[BodyT]) -> BodyT:
    """Parse the request body as `model`. Raises ``CommandRejected`` with 400, 415 or 422 if it is invalid."""
    if request.content_type != "application/json":
        # This also blocks cross-site requests: browsers send this content type only after a CORS preflight.
        raise CommandRejected("expected a body of Content-Type: application/json", Rejection.WRONG_FORMAT)
    content = await read_content(request)
    try:
        document: object = json.loads(content)
    except (ValueError, RecursionError) as error:  # RecursionError: nested too deeply
        raise CommandRejected(f"expected a JSON object as body: {error}", Rejection.MALFORMED) from error
    return _validate(document, model)


def read_query[BodyT: Body](request: web.Request, model: type[BodyT]) -> BodyT:
    """Parse the query parameters of a request whose body is a file. Raises ``CommandRejected`` with 422."""
    return _validate(dict(request.query), model)


def _validate[BodyT: Body](document: object, model: type[BodyT]) -> BodyT:
    try:
        body = model.model_validate(document)
    except ValidationError as error:
        messages = []
        for details in error.errors():
            path = ".".join(map(str, details["loc"]))
            if "retry" in details["loc"] and details["type"] in ("float_type", "string_type"):
                # pydantic reports each alternative of a union, with the name of its type at the end of the path.
                messages.append(f"{path.rpartition('.')[0]}: expected seconds, or a duration such as 100ms")
            else:
                messages.append(f"{path or 'the body'}: {explain(details, _PATTERNS.get(path))}")
        # The original error quotes the values, which may be secrets.
        raise CommandRejected("; ".join(dict.fromkeys(messages)), Rejection.INVALID) from None
    if (entry := audit.current()) is not None:
        entry.add_arguments(body.model_dump(exclude_defaults=True))
    return body
