"""The operator's client of the nodes' admin API.

Pods are reached by IP address, because DNS lags for a new pod. The bearer token is sent only after the pod's
certificate has been verified for its host name.
"""

import json
import ssl
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Self

import aiohttp

from kingbus_node.api.cluster import BootstrapResult
from kingbus_node.api.placement import Place
from kingbus_node.api.typed_messages import ACCEPT
from kingbus_operator.api.types import FromArchive, Json
from kingbus_operator.build.common import ADMIN_PORT
from kingbus_operator.kube.client import read
from kingbus_operator.kube.node_status import MAX_TEXT_LENGTH, bootstrap_warnings, decode_response, node_view
from kingbus_operator.planning.observed import NodeView

_POLL_TIMEOUT = aiohttp.ClientTimeout(total=3)
_COMMAND_TIMEOUT = aiohttp.ClientTimeout(total=60)
_MAX_RESPONSE_BYTES = 2 << 20
"""Maximum response size in bytes, enough for thousands of replicas. A tenant's image could send anything."""
_MAX_VALUES = 60_000
"""Maximum number of JSON values in a response. A parsed ``[]`` takes thirty times the memory of its text."""


@dataclass(frozen=True, slots=True)
class Target:
    """A pod's admin API: its address, the host name and CA to verify, and the token."""

    ip: str
    host: str
    ca: str = field(repr=False)
    token: str = field(repr=False)
    port: int = ADMIN_PORT


class NodeError(Exception):
    """A failed node request. `refused`: the node rejected the command. `missing`: the GTIDs that the source lacks."""

    def __init__(self, message: str, *, refused: bool = False, missing: str | None = None) -> None:
        super().__init__(message)
        self.refused = refused
        self.missing = missing


class HttpNodes:
    """The operator's requests to nodes, as an asynchronous context manager. Every method raises ``NodeError``."""

    def __init__(self) -> None:
        self._session: aiohttp.ClientSession | None = None
        self._contexts: dict[str, ssl.SSLContext] = {}

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(auto_decompress=False)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._session is not None:
            await self._session.close()

    async def poll(self, target: Target) -> NodeView:
        """Read a node's status, and from a leader also the source settings."""
        status = await self._get(target, "/v1/status")
        settings: Mapping[str, object] = {}
        if status.get("role") == "leader" and status.get("quorum"):
            try:
                settings = await self._get(target, "/v1/source")
            except NodeError:
                settings = {}  # it has just lost leadership, or has no source yet
        try:
            return node_view(status, settings, target.host)
        except (TypeError, ValueError, RecursionError) as error:
            raise NodeError(f"{target.host} returned an invalid status: {error}") from error

    async def init(
        self,
        target: Target,
        cluster: str,
        incarnation: str,
        voters: int,
        archive: FromArchive | None = None,
        *,
        continue_archive: bool = False,
    ) -> list[str]:
        """Bootstrap the cluster and return warnings. The node refuses unless it is empty and has this `incarnation`."""
        body: Json = {"cluster_id": cluster, "disk": incarnation, "voters": voters}
        if archive is not None:
            body |= {"from_archive": True, "archive": archive.name}
        if continue_archive:
            body["continue_archive"] = True
        response = await self._call(target, "POST", "/v1/init", body)
        result = decode_response(BootstrapResult, response)
        if result.fetching:
            raise NodeError(f"{target.host} is still reading the archive")
        return bootstrap_warnings(result)

    async def add_member(self, target: Target, name: str, address: str) -> None:
        """Add a member, and wait until the change is in the log."""
        await self._call(target, "POST", "/v1/members", {"name": name, "address": address})

    async def remove_member(self, target: Target, address: str) -> None:
        """Remove a member, and wait until the change is in the log."""
        await self._call(target, "DELETE", f"/v1/members/{address}")

    async def transfer(self, target: Target, address: str) -> None:
        """Transfer leadership to the member at `address`, and wait until it leads."""
        await self._call(target, "POST", "/v1/leader/transfer", {"to": address})

    async def set_source(self, target: Target, changes: Json) -> None:
        """Change source settings, and wait until they are in the log."""
        await self._call(target, "PUT", "/v1/source", changes)

    async def set_places(self, target: Target, places: Mapping[str, Place]) -> None:
        """Replace the places of the nodes and the servers, and wait until they are in the log."""
        body: Json = {"places": {name: asdict(place) for name, place in places.items()}}
        # The leader may lose its quorum at this moment, and the plan's other actions matter more.
        await self._call(target, "PUT", "/v1/placement", body, timeout=_POLL_TIMEOUT)

    async def switch_source(self, target: Target, endpoints: tuple[str, ...]) -> None:
        """Switch the cluster to another source. Refused if that source lacks transactions that the cluster has."""
        await self._call(target, "POST", "/v1/source/switch", {"endpoints": list(endpoints)})

    async def _get(self, target: Target, path: str) -> Mapping[str, object]:
        response = await self._call(target, "GET", path, timeout=_POLL_TIMEOUT)
        if not isinstance(response, dict):
            raise NodeError(f"{target.host} returned an invalid status: expected an object")
        return response

    async def _call(
        self,
        target: Target,
        method: str,
        path: str,
        body: Json | None = None,
        *,
        timeout: aiohttp.ClientTimeout = _COMMAND_TIMEOUT,
    ) -> object:
        assert self._session is not None, "use the client as a context manager"
        address = f"[{target.ip}]" if ":" in target.ip else target.ip
        headers = {
            "Authorization": f"Bearer {target.token}",
            "Accept": ACCEPT,
            "Accept-Encoding": "identity",
            "X-Kingbus-User": "kingbus-operator",  # for the nodes' audit lines
        }
        try:
            async with self._session.request(
                method,
                f"https://{address}:{target.port}{path}",
                json=body,
                headers=headers,
                timeout=timeout,
                ssl=self._context(target.ca),
                server_hostname=target.host,
                allow_redirects=False,
            ) as response:
                text = await read(response, _MAX_RESPONSE_BYTES)
                if text.count(",") + text.count("[") + text.count("{") > _MAX_VALUES:
                    raise ValueError(f"the response has more than {_MAX_VALUES} values")
                if response.status < 300:
                    return json.loads(text) if text else None
                raise _parse_error(response.status, text)
        except (TimeoutError, aiohttp.ClientError, OSError, ValueError, RecursionError) as error:
            raise NodeError(f"{target.host} does not respond: {str(error) or type(error).__name__}") from error

    def _context(self, ca: str) -> ssl.SSLContext:
        if ca not in self._contexts:
            if len(self._contexts) > 1000:
                self._contexts.clear()  # drop the CAs of deleted clusters
            context = ssl.create_default_context(cadata=ca)
            # Accept the same certificates as the nodes' `pem.client_context`.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            self._contexts[ca] = context
        return self._contexts[ca]


def _parse_error(status: int, text: str) -> NodeError:
    """Read an error response. Only one with a JSON object comes from the node itself, and so can be a refusal."""
    try:
        problem = json.loads(text)
    except ValueError:
        problem = None
    if not isinstance(problem, dict):
        return NodeError(f"HTTP {status}")
    detail = str(problem.get("detail") or f"HTTP {status}")[:MAX_TEXT_LENGTH]
    missing = str(problem.get("missing") or "")[:MAX_TEXT_LENGTH]
    return NodeError(detail, refused=400 <= status < 500, missing=missing or None)
