"""The Kubernetes API: the official client, with plain dictionaries in place of its models.

Server-side apply (Kubernetes documentation, "Server-Side Apply") is one PATCH; nothing here reads, merges and writes
back. Every failure is an ``ApiError``; what to do about it is the caller's business.
"""

from __future__ import annotations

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
from kingbus_operator.planning.observed import dig

_TIMEOUT = aiohttp.ClientTimeout(total=15, sock_connect=5)
"""Not `connect`: that has the wait for a free connection in it, when hundreds of clusters are looked at at once."""
_MOST = 64 << 20
"""Bytes of an answer."""
_PAGE = "50"
"""Objects of an answer."""
_LONGEST = 4096
"""Characters of a message, which may quote what somebody has written."""


class LoginError(Exception):
    """There is no API server to be found; the text says what was expected."""


class ApiError(Exception):
    """The API server refused, or did not answer (then ``status`` is 0)."""

    def __init__(self, status: int, reason: str, message: str, retry_after: float | None = None) -> None:
        super().__init__(f"{reason or status}: {message}")
        self.status = status
        self.reason = reason
        self.message = message
        self.retry_after = retry_after

    @property
    def conflict(self) -> bool:
        """Somebody else was faster: look again."""
        return self.status == 409 or (self.status == 422 and "the server rejected our request" in self.message)

    @property
    def refusal(self) -> bool:
        """What was sent is not taken, and may never be: it is invalid or forbidden. 500 as well, which is the answer to
        what cannot be converted (a quantity that is none), and where a webhook should have been asked and is not there.
        """
        return self.status in (400, 403, 413, 422, 500) and not self.namespace_ends

    @property
    def namespace_ends(self) -> bool:
        """Nothing can be made there any more: the namespace is being deleted, and soon what we look after with it."""
        return self.status == 403 and "because it is being terminated" in self.message


async def login(kubeconfig: str | None = None) -> Configuration:
    """Where the API server is, and who we are: a pod's ServiceAccount, with its token read anew as kubelets replace it.
    Elsewhere what a kubeconfig says, by default that of ``KUBECONFIG`` or ``~/.kube/config``. LoginError.
    """
    # To trust the environment, for proxies and ~/.netrc, would take two threads for each request.
    found = Configuration(connection_pool_maxsize=64, client_session_kwargs={"trust_env": False})
    # Python 3.13's VERIFY_X509_STRICT refuses a CA without a key identifier, as old EKS clusters have, which
    # Kubernetes' own clients accept. The chain and the host name are still verified.
    found.disable_strict_ssl_verification = True
    try:
        load_incluster_config(found)
    except ConfigException:
        try:
            await load_kube_config(kubeconfig, client_configuration=found, persist_config=False)
        except Exception as error:  # noqa: BLE001 - a wrong file fails in many ways
            why = type(error).__name__  # what it says may be a part of the file, and so a token
            raise LoginError(f"neither in a pod with a ServiceAccount nor is there a good kubeconfig ({why})") from None
    return found


class Api:
    """One connection pool. Use as an asynchronous context manager."""

    def __init__(self, configuration: Configuration) -> None:
        self._client = ApiClient(configuration)
        self._ahead = timedelta()

    def now(self) -> datetime:
        """By the API server's clock: it dates all that is compared with this. Ours may be wrong."""
        return datetime.now(UTC) + self._ahead

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._client.close()

    async def get(self, kind: str, namespace: str | None, name: str) -> Json | None:
        """The object, None when there is none."""
        return await self._find(path(kind, namespace, name))

    async def list(
        self, kind: str, namespace: str | None, selector: Mapping[str, str] | None = None, prefix: str = ""
    ) -> list[Json]:
        """All objects with these labels whose names begin so. Of others there is never more than a page in memory."""
        query = {"limit": _PAGE, "labelSelector": ",".join(f"{k}={v}" for k, v in (selector or {}).items())}
        found: list[Json] = []
        while True:
            page = await self._call("GET", path(kind, namespace), query)
            items = page.get("items", "nothing")
            if not isinstance(items, list | None) or any(not isinstance(item, dict) for item in items or ()):
                # Not the same as none: who has no volumes may begin a cluster.
                raise ApiError(0, "Unreachable", f"expected a list of {kind}s, found something else")
            found += [item for item in items or () if str(dig(item, "metadata", "name")).startswith(prefix)]
            query["continue"] = str(dig(page, "metadata", "continue") or "")
            if not query["continue"]:
                return found

    async def apply(
        self, manifest: Json, *, manager: str = MANAGER, subresource: str | None = None, dry: bool = False
    ) -> Json:
        """Server-side apply; fields that others own become ours. `dry`: it is only looked whether that would do."""
        query = {"fieldManager": manager, "force": "true", **({"dryRun": "All"} if dry else {})}
        return await self._call("PATCH", _place(manifest, subresource), query, manifest, "application/apply-patch+yaml")

    async def json_patch(
        self, kind: str, namespace: str, name: str, patch: Sequence[Json], *, manager: str = MANAGER
    ) -> Json:
        """RFC 6902: all of it or, when a `test` fails, nothing (then an ApiError that is a conflict)."""
        query = {"fieldManager": manager}
        return await self._call("PATCH", path(kind, namespace, name), query, [*patch], "application/json-patch+json")

    async def merge_patch(self, kind: str, namespace: str, name: str, patch: Json) -> Json:
        """RFC 7386."""
        query = {"fieldManager": MANAGER}
        return await self._call("PATCH", path(kind, namespace, name), query, patch, "application/merge-patch+json")

    async def strategic_patch(self, kind: str, namespace: str, name: str, patch: Json) -> Json:
        """As `merge_patch`, but a list of things with keys changes only in the things that are named."""
        content = "application/strategic-merge-patch+json"
        return await self._call("PATCH", path(kind, namespace, name), {"fieldManager": MANAGER}, patch, content)

    async def create(self, manifest: Json, subresource: str | None = None, name: str | None = None) -> Json:
        """POST, of an object or (with the object's name) to a subresource of it."""
        kind = "Pod" if subresource == "eviction" else str(manifest["kind"])
        where = path(kind, dig(manifest, "metadata", "namespace"), name, subresource)
        return await self._call("POST", where, {"fieldManager": MANAGER}, manifest)

    async def replace(self, manifest: Json) -> Json:
        """PUT; a conflict when ``metadata.resourceVersion`` is not the present one."""
        return await self._call("PUT", _place(manifest), {"fieldManager": MANAGER}, manifest)

    async def delete(
        self, kind: str, namespace: str, name: str, uid: str, version: str | None = None, *, at_once: bool = False
    ) -> None:
        """Delete this very object; none, or another of its name, is fine, and so is one that has changed since
        `version`. `at_once`: no pod is waited for.
        """
        seen: Json = {"uid": uid} if version is None else {"uid": uid, "resourceVersion": version}
        body: Json = {"kind": "DeleteOptions", "apiVersion": "v1", "preconditions": seen}
        if at_once:
            body["gracePeriodSeconds"] = 0
        try:
            await self._call("DELETE", path(kind, namespace, name), {}, body)
        except ApiError as error:
            if error.status not in (404, 409):
                raise

    async def optional_kinds(self) -> frozenset[str]:
        """Which of ``OPTIONAL`` the server has: each for itself, as their definitions may be installed one by one."""
        found: list[str] = []
        for version in sorted({RESOURCES[kind].rpartition("/")[0] for kind in OPTIONAL}):
            served = (await self._find(f"/apis/{version}") or {}).get("resources")
            found += [str(resource["kind"]) for resource in served] if isinstance(served, list) else []
        return frozenset(found).intersection(OPTIONAL)

    async def _find(self, where: str) -> Json | None:
        try:
            return await self._call("GET", where)
        except ApiError as error:
            if error.status == 404:
                return None
            raise

    async def _call(
        self,
        method: str,
        where: str,
        query: Mapping[str, str] | None = None,
        body: Json | Sequence[Json] | None = None,
        content: str = "application/json",
    ) -> Json:
        headers = {"Accept": "application/json", "Content-Type": content}
        try:
            request = await self._client.param_serialize(
                method, where, None, [*(query or {}).items()], headers, body, auth_settings=["BearerToken"]
            )
            async with (await self._client.call_api(*request, _request_timeout=_TIMEOUT)).response as response:
                text = await read(response, _MOST)
            with suppress(TypeError, ValueError):  # there is none, or it is no date
                self._ahead = parsedate_to_datetime(str(response.headers.get("Date"))) - datetime.now(UTC)
            if response.status >= 300:
                raise _refused(response.status, text, response.headers.get("Retry-After"))
            answer: object = json.loads(text)
            if not isinstance(answer, dict):
                raise ValueError("expected an object")
            return answer
        except (TimeoutError, aiohttp.ClientError, ConfigException, OSError, ValueError, RecursionError) as error:
            raise ApiError(0, "Unreachable", f"{method} {where}: {str(error) or type(error).__name__}") from error


def _place(manifest: Json, subresource: str | None = None) -> str:
    namespace, name = dig(manifest, "metadata", "namespace"), dig(manifest, "metadata", "name")
    return path(str(manifest["kind"]), namespace, name, subresource)


async def read(response: aiohttp.ClientResponse, most: int) -> str:
    """The whole answer. ValueError if it has more bytes than that."""
    data = bytearray()
    async for piece in response.content.iter_any():
        data += piece
        if len(data) > most:
            raise ValueError(f"the answer has more than {most >> 20} MiB")
    return data.decode()


def _refused(status: int, text: str, retry_after: str | None) -> ApiError:
    reason, message = "", text[:500]
    try:
        answer = json.loads(text)
        reason, message = str(answer.get("reason", "")), str(answer.get("message", message))
    except (ValueError, AttributeError, RecursionError):
        reason = "NotJson"
    wait = float(retry_after) if retry_after is not None and retry_after.isdecimal() else None
    return ApiError(status, reason, message[:_LONGEST], wait)
