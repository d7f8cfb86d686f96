"""Formats every error of the admin API as RFC 9457 problem details."""

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from kingbus_node.api.problem_parts import encode_problem
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)

PROBLEM = "application/problem+json"


def mute_bad_request_logs() -> None:
    """Suppress aiohttp's records of malformed requests: they could leak a token, or let any client fill the disk."""
    logging.getLogger("aiohttp.server").addFilter(_is_server_error)


def _is_server_error(record: logging.LogRecord) -> bool:
    # Before any middleware runs, aiohttp quotes an unknown Expect header, which fails if that is not UTF-8.
    return not record.exc_info or not isinstance(record.exc_info[1], HttpProcessingError | UnicodeEncodeError)


Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

_DETAILS: Mapping[int, str] = {
    HTTPStatus.NOT_FOUND: "there is nothing at {path}; /openapi.json lists the paths",
    HTTPStatus.METHOD_NOT_ALLOWED: "{path} does not support {method}",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "the request's body is too large: expected at most 64 KiB",
}


def problem(status: int, detail: str, *, title: str | None = None, **extensions: object) -> web.Response:
    """Return an RFC 9457 error response. ``extensions`` are extension members for programs."""
    phrase = HTTPStatus(status).phrase
    body: dict[str, object] = {"type": "about:blank", "title": title or phrase, "status": int(status)}
    return web.Response(
        status=status, body=json.dumps(body | {"detail": detail} | extensions).encode(), content_type=PROBLEM
    )


def _rejection(error: CommandRejected) -> web.Response:
    """Return the response for a rejected command. Its ``parts`` let the client spell the commands in ``detail``."""
    members: Mapping[str, object] = {"code": error.problem.code, "parts": encode_problem(error.problem), **error.extra}
    response = problem(error.kind.value, str(error), title=None, **members)
    if error.retryable:
        response.headers["Retry-After"] = "1"
    return response


@web.middleware
async def error_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Convert every error to problem details. Log unexpected ones in full, and report them without details."""
    try:
        return await handler(request)
    except web.HTTPException as error:
        if error.status < HTTPStatus.BAD_REQUEST:
            raise
        detail = _DETAILS.get(error.status, error.text or error.reason).format(path=request.path, method=request.method)
        response = problem(error.status, detail)
        if "Allow" in error.headers:
            response.headers["Allow"] = error.headers["Allow"]
        return response
    except CommandRejected as error:
        return _rejection(error)
    except Exception as error:  # the outermost handler: the client must still get a response
        has_left = request.transport is None or request.transport.is_closing()
        if not (has_left and isinstance(error, ConnectionError)):  # a client may read only a part of a download
            logger.exception("the admin API failed", extra={"method": request.method, "path": request.path})
        return problem(HTTPStatus.INTERNAL_SERVER_ERROR, "internal error: see the node's log")
