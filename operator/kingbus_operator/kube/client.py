"""A wrapper of the official Kubernetes client that uses plain dictionaries instead of its models.

Server-side apply (Kubernetes documentation, "Server-Side Apply") is one PATCH, so nothing here does a
read-modify-write. Every failure raises ``ApiError``, which the caller handles.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Self

import aiohttp
from kubernetes.aio.client import ApiClient, Configuration
from kubernetes.aio.config import ConfigException, load_incluster_config, load_kube_config

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import MANAGER
from kingbus_operator.kube.resources import OPTIONAL, RESOURCES, path
from kingbus_operator.planning.observed import dig, dig_list

_TIMEOUT = aiohttp.ClientTimeout(total=15, sock_connect=5)
"""Request timeout. Not `connect`, which includes the wait for a pooled connection, and that is long under load."""
_MAX_RESPONSE_BYTES = 64 << 20  # maximum size of a response, in bytes
_PAGE_SIZE = "50"  # objects per page of a list
_MAX_MESSAGE_LENGTH = 4096  # maximum length of an error message, which may quote user input


class LoginError(Exception):
    """An error for a missing or unusable Kubernetes client configuration."""


class ApiError(Exception):
    """An error response from the API server. ``status`` is 0 if there was no valid response."""

    def __init__(self, status: int, reason: str, message: str, retry_after: float | None = None) -> None:
        super().__init__(f"{reason or status}: {message}")
        self.status = status
        self.reason = reason
        self.message = message
        self.retry_after = retry_after

    @property
    def conflict(self) -> bool:
        """Return whether the object was changed concurrently, and must be read again."""
        return self.status == 409 or (self.status == 422 and "the server rejected our request" in self.message)

    @property
    def rejected(self) -> bool:
        """Return whether the request is invalid or forbidden, so that a retry may never succeed. This includes 500,
        which the server returns for an invalid quantity and for an unreachable webhook.
        """
        return self.status in (400, 403, 413, 422, 500) and not self.namespace_terminating

    @property
    def namespace_terminating(self) -> bool:
        """Return whether the namespace is being deleted, so that nothing can be created in it."""
        return self.status == 403 and "because it is being terminated" in self.message


async def login(kubeconfig: str | None = None) -> Configuration:
    """Return a client configuration from the pod's ServiceAccount, whose token is reloaded when it is rotated.
    Outside a pod, use a kubeconfig, by default ``KUBECONFIG`` or ``~/.kube/config``. Raises LoginError.
    """
    # With trust_env (for proxies and ~/.netrc), each request would use two threads.
    config = Configuration(connection_pool_maxsize=64, client_session_kwargs={"trust_env": False})
    # Python's VERIFY_X509_STRICT refuses a CA without a key identifier, as old EKS clusters have, which
    # Kubernetes' own clients accept. The chain and the host name are still verified.
    config.disable_strict_ssl_verification = True
    try:
        load_incluster_config(config)
    except ConfigException:
        try:
            await load_kube_config(kubeconfig, client_configuration=config, persist_config=False)
        except Exception as error:  # noqa: BLE001 - an invalid file fails in many ways
            why = type(error).__name__  # the message could quote a token from the file
            raise LoginError(f"found no ServiceAccount and no valid kubeconfig ({why}): set KUBECONFIG") from None
    return config


class Api:
    """A Kubernetes API client with one connection pool. Use as an asynchronous context manager."""

    def __init__(self, configuration: Configuration) -> None:
        self._client = ApiClient(configuration)
        self._clock_offset = timedelta()

    def now(self) -> datetime:
        """Return the API server's time. Timestamps on objects come from its clock, and the local one may be wrong."""
        return datetime.now(UTC) + self._clock_offset

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._client.close()

    async def get(self, kind: str, namespace: str | None, name: str) -> Json | None:
        return await self._find(path(kind, namespace, name))

    async def list(
        self,
        kind: str,
        namespace: str | None,
        selector: Mapping[str, str] | None = None,
        prefix: str = "",
        *,
        fields: Mapping[str, str] | None = None,
    ) -> list[Json]:
        """List the objects with these labels, this name prefix and these `fields`. Reads in pages, to keep the rest out
        of memory.
        """
        query = {"limit": _PAGE_SIZE, "labelSelector": _selector(selector)}
        if fields:
            query["fieldSelector"] = _selector(fields)
        found: list[Json] = []
        while True:
            page = await self._call("GET", path(kind, namespace), query)
            items = page.get("items", "nothing")
            if not isinstance(items, list | None) or any(not isinstance(item, dict) for item in items or ()):
                # Do not treat this as an empty list: having no volumes would allow a bootstrap.
                raise ApiError(0, "Unreachable", f"expected a list of {kind}s in the response")
            found += [item for item in items or () if str(dig(item, "metadata", "name")).startswith(prefix)]
            query["continue"] = str(dig(page, "metadata", "continue") or "")
            if not query["continue"]:
                return found

    async def apply(
        self, manifest: Json, *, manager: str = MANAGER, subresource: str | None = None, dry_run: bool = False
    ) -> Json:
        """Apply server-side, taking over fields from other managers. With `dry_run`, only validate."""
        query = {"fieldManager": manager, "force": "true", **({"dryRun": "All"} if dry_run else {})}
        return await self._call(
            "PATCH", _path_of(manifest, subresource), query, manifest, "application/apply-patch+yaml"
        )

    async def json_patch(
        self, kind: str, namespace: str, name: str, patch: Sequence[Json], *, manager: str = MANAGER
    ) -> Json:
        """Apply an atomic JSON patch (RFC 6902). A failed `test` raises an ApiError that is a conflict."""
        query = {"fieldManager": manager}
        return await self._call("PATCH", path(kind, namespace, name), query, [*patch], "application/json-patch+json")

    async def merge_patch(self, kind: str, namespace: str, name: str, patch: Json) -> Json:
        """Apply a JSON merge patch (RFC 7386)."""
        query = {"fieldManager": MANAGER}
        return await self._call("PATCH", path(kind, namespace, name), query, patch, "application/merge-patch+json")

    async def strategic_patch(self, kind: str, namespace: str, name: str, patch: Json) -> Json:
        """Apply a strategic merge patch, which changes only the named items of a keyed list."""
        content = "application/strategic-merge-patch+json"
        return await self._call("PATCH", path(kind, namespace, name), {"fieldManager": MANAGER}, patch, content)

    async def create(self, manifest: Json, subresource: str | None = None, name: str | None = None) -> Json:
        """Create an object, or POST to a subresource of the object `name`."""
        kind = "Pod" if subresource == "eviction" else str(manifest["kind"])
        url = path(kind, dig(manifest, "metadata", "namespace"), name, subresource)
        return await self._call("POST", url, {"fieldManager": MANAGER}, manifest)

    async def replace(self, manifest: Json) -> Json:
        """Replace an object. An outdated ``metadata.resourceVersion`` raises a conflict."""
        return await self._call("PUT", _path_of(manifest), {"fieldManager": MANAGER}, manifest)

    async def delete(
        self, kind: str, namespace: str, name: str, uid: str, version: str | None = None, *, force: bool = False
    ) -> None:
        """Delete the object with this uid, unless gone or changed since `version`. `force` skips the grace period."""
        preconditions: Json = {"uid": uid} if version is None else {"uid": uid, "resourceVersion": version}
        body: Json = {"kind": "DeleteOptions", "apiVersion": "v1", "preconditions": preconditions}
        if kind == "Job":
            body["propagationPolicy"] = "Background"  # by default, its pods would stay
        if force:
            body["gracePeriodSeconds"] = 0
        try:
            await self._call("DELETE", path(kind, namespace, name), {}, body)
        except ApiError as error:
            if error.status not in (404, 409):
                raise

    async def optional_kinds(self) -> frozenset[str]:
        """Return the kinds in ``OPTIONAL`` whose CRDs (cert-manager's, the Prometheus operator's) are installed."""
        found: list[str] = []
        for version in sorted({RESOURCES[kind].rpartition("/")[0] for kind in OPTIONAL}):
            served = dig_list(await self._find(f"/apis/{version}"), "resources")
            found += [str(resource["kind"]) for resource in served]
        return frozenset(found).intersection(OPTIONAL)

    async def _find(self, url: str) -> Json | None:
        try:
            return await self._call("GET", url)
        except ApiError as error:
            if error.status == 404:
                return None
            raise

    async def _call(
        self,
        method: str,
        url: str,
        query: Mapping[str, str] | None = None,
        body: Json | Sequence[Json] | None = None,
        content: str = "application/json",
    ) -> Json:
        headers = {"Accept": "application/json", "Content-Type": content}
        try:
            request = await self._client.param_serialize(
                method, url, None, [*(query or {}).items()], headers, body, auth_settings=["BearerToken"]
            )
            async with (await self._client.call_api(*request, _request_timeout=_TIMEOUT)).response as response:
                text = await read(response, _MAX_RESPONSE_BYTES)
            with suppress(TypeError, ValueError):  # the header is missing or invalid
                self._clock_offset = parsedate_to_datetime(str(response.headers.get("Date"))) - datetime.now(UTC)
            if response.status >= 300:
                raise _parse_error(response.status, text, response.headers.get("Retry-After"))
            parsed: object = json.loads(text)
            if not isinstance(parsed, dict):
                raise ValueError("expected an object")
            return parsed
        except (TimeoutError, aiohttp.ClientError, ConfigException, OSError, ValueError, RecursionError) as error:
            raise ApiError(0, "Unreachable", f"{method} {url}: {str(error) or type(error).__name__}") from error


def _path_of(manifest: Json, subresource: str | None = None) -> str:
    namespace = dig(manifest, "metadata", "namespace")
    name = dig(manifest, "metadata", "name")
    return path(str(manifest["kind"]), namespace, name, subresource)


async def read(response: aiohttp.ClientResponse, max_bytes: int) -> str:
    """Read the whole response. Raises ValueError if it exceeds `max_bytes` bytes."""
    data = bytearray()
    async for chunk in response.content.iter_any():
        data += chunk
        if len(data) > max_bytes:
            raise ValueError(f"the response has more than {max_bytes >> 20} MiB")
    return data.decode()


def _parse_error(status: int, text: str, retry_after: str | None) -> ApiError:
    reason = ""
    message = text[:500]
    try:
        response = json.loads(text)
        reason, message = str(response.get("reason", "")), str(response.get("message", message))
    except ValueError, AttributeError, RecursionError:
        reason = "NotJson"
    wait = float(retry_after) if retry_after is not None and retry_after.isdecimal() else None
    return ApiError(status, reason, message[:_MAX_MESSAGE_LENGTH], wait)


def _selector(values: Mapping[str, str] | None) -> str:
    return ",".join(f"{key}={value}" for key, value in (values or {}).items())
