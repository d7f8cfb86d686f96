"""The operator's client of the nodes' admin API.

Pods are reached by IP address, because DNS lags for a new pod. The bearer token is sent only after the pod's
certificate has been verified for its host name.
"""

from __future__ import annotations

import json
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Self

import aiohttp

from kingbus_node.util.suggestions import FOR_PLUGIN
from kingbus_operator.api.types import FromArchive, Json
from kingbus_operator.build.common import ADMIN_PORT
from kingbus_operator.kube.client import read
from kingbus_operator.planning.observed import (
    ArchiveView,
    ConfigView,
    MemberView,
    NodeView,
    RejoinView,
    SavedErrantView,
    ServerView,
    SourceChangeView,
    SourceView,
    dig,
    dig_list,
    number,
)

_NODES = "-nodes."
"""A substring of every pod's address, in any namespace: the end of the headless Service's name."""

_POLL_TIMEOUT = aiohttp.ClientTimeout(total=3)
_COMMAND_TIMEOUT = aiohttp.ClientTimeout(total=60)
_MAX_RESPONSE_BYTES = 2 << 20
"""Maximum response size in bytes, enough for thousands of replicas. A tenant's image could send anything."""
_MAX_VALUES = 60_000
"""Maximum number of JSON values in a response. A parsed ``[]`` takes thirty times the memory of its text."""
_MAX_TEXT_LENGTH = 8192  # maximum length of any text that is passed on
_MAX_WARNINGS = 3
_MAX_ITEMS = 32
_MAX_ITEM_LENGTH = 600
_MAX_TIMESTAMP = 253402300799  # last second of the year 9999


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
        status = await self._get(target, "/v1/status")
        settings: Mapping[str, object] = {}
        if status.get("role") == "leader" and status.get("quorum"):
            try:
                settings = await self._get(target, "/v1/source")
            except NodeError:
                settings = {}  # it has just lost leadership, or has no source yet
        try:
            return node_view(status, settings, target.host)
        except (TypeError, ValueError, AttributeError) as error:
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
        if dig(response, "fetching"):
            raise NodeError(f"{target.host} is still reading the archive")
        return [*map(FOR_PLUGIN.message, filter(None, map(_text, dig_list(response, "warnings")[:_MAX_WARNINGS])))]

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
            # Accept the same certificates as the nodes' `pem.client_context`, on every Python.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            self._contexts[ca] = context
        return self._contexts[ca]


def node_view(status: Mapping[str, object], settings: Mapping[str, object], host: str = "") -> NodeView:
    """Parse ``GET /v1/status`` and a leader's ``GET /v1/source``. `host` is the node's verified host name."""
    members = status.get("members")
    lag = dig(status, "source", "lag_seconds")
    semi_sync = dig(status, "source", "semi_sync")
    stored = dig(settings, "settings")
    configured = dig(stored, "endpoints")
    state = _text(dig(status, "verdict", "state"))
    text = _text(dig(status, "verdict", "summary") or dig(status, "verdict", "text"))  # older nodes have no summary
    source = SourceView(
        endpoint=_text(dig(status, "source", "endpoint")),
        state=_text(dig(status, "source", "state")) or "connecting",
        error=_text(dig(status, "source", "error")),
        semi_sync=semi_sync if isinstance(semi_sync, bool) else None,
        lag_seconds=float(lag) if isinstance(lag, int | float) else None,
        configured=tuple(map(str, configured)) if isinstance(configured, list) else None,
        settings=stored if isinstance(stored, Mapping) else None,
        missing=_text(dig(settings, "missing")),
        warnings=tuple(map(str, dig_list(settings, "warnings"))),
    )
    return NodeView(
        role=str(status.get("role")),
        term=int(str(status.get("term", 0))),
        leader=_text(status.get("leader")),
        quorum=bool(status.get("quorum")),
        ready=bool(status.get("ready")),
        reasons=tuple(str(item)[:1000] for item in dig_list(status, "reasons")[:20]),
        members=tuple(_member(member, host) for member in dig_list(members)[:100]),
        source=source,
        executed=_text(dig(status, "gtid", "executed")) or "",
        purged=_text(dig(status, "gtid", "purged")) or "",
        position=_text(dig(status, "gtid", "position")),
        replicas=len(dig_list(status, "replicas")),
        protected=_parse_protection(status.get("protected")),
        failover_seconds=_seconds(dig(status, "protected", "failover_seconds")),
        archive=_archive(status.get("archive")),
        health=(state, FOR_PLUGIN.message(text)) if state and text else None,
        version=_text(status.get("version")),
        cluster=_text(status.get("cluster_id")) or "",
        incarnation=_text(status.get("disk")) or "",
        empty=status.get("cluster_id") == "" and not members and not status.get("last_index"),
        last_index=number(status.get("last_index")),
        last_term=number(status.get("last_term")),
        suspended=None if status.get("copying") else _text(status.get("suspended")),
        copied=number(dig(status, "copying", "done_bytes")),
        changing_members=status.get("members_change") is True,
        awaited_voters=number(status.get("awaited_voters")),
        supports_filters=status.get("supports_filters") is True,
        config=_config(status.get("config")),
        servers=tuple(map(_server, _last(status.get("servers")))),
        ignores_reads=any(dig(server, "takes_reads") is None for server in _last(status.get("servers"))),
        source_change=_source_change(status),
        failover_obstacle=_failover_obstacle(status.get("next_failover")),
        rejoins=tuple(_rejoin(server) for server in _last(status.get("servers")) if dig(server, "rejoin")),
        saved_errant=_saved_errant(status.get("saved_errant")),
    )


def _last(items: object) -> list[object]:
    return dig_list(items)[-_MAX_ITEMS:]


def _brief(item: object, *path: str) -> str:
    """Return a text for a list in the BinlogCluster's status, which must stay small."""
    return (_text(dig(item, *path)) or "")[:_MAX_ITEM_LENGTH]


def _server(server: object) -> ServerView:
    may_be_empty = dig(server, "may_be_empty")
    return ServerView(
        _brief(server, "server"),
        answers=dig(server, "state") not in ("down", "unknown"),
        may_be_empty=may_be_empty if isinstance(may_be_empty, bool) else None,
        unfinished=dig(server, "unfinished") is True,
        role=_brief(server, "role"),
        state=_brief(server, "state"),
        reads_only=dig(server, "reads_only") is True,
        takes_reads=dig(server, "takes_reads") is True,
        lag_seconds=_seconds(dig(server, "applied_lag_seconds")),
        problem=FOR_PLUGIN.message(_brief(server, "error") or _brief(server, "obstacle")),
    )


def _source_change(status: Mapping[str, object]) -> SourceChangeView | None:
    switchover = status.get("later_promotion")
    last = switchover or status.get("last_failover")
    if (time := _moment(dig(last, "time"))) is None:
        return None
    reason = None if switchover else _brief(last, "reason")
    return SourceChangeView(time, _brief(last, "former"), _brief(last, "to"), reason)


def _failover_obstacle(next_failover: object) -> str | None:
    return FOR_PLUGIN.message(_brief(next_failover, "text")) if dig(next_failover, "state") == "blocked" else None


def _rejoin(server: object) -> RejoinView:
    state, reason, advice = (_brief(server, "rejoin", key) for key in ("state", "reason", "advice"))
    return RejoinView(_brief(server, "server"), number(dig(server, "rejoin", "promotion")), state, reason, advice)


def _saved_errant(items: object) -> tuple[SavedErrantView, ...] | None:
    if items is None:
        return None
    return tuple(
        SavedErrantView(
            id=_brief(item, "id"),
            server=_brief(item, "server"),
            transactions=number(dig(item, "transactions")),
            archive=_brief(item, "archive") or None,
            nodes=tuple(str(node)[:63] for node in _last(dig(item, "nodes"))),
        )
        for item in _last(items)
        if not dig(item, "dismissed")
    )


def _config(status: object) -> ConfigView | None:
    if not isinstance(status, Mapping):
        return None
    return ConfigView(_text(status.get("file_sha256")) or "", _text(status.get("error")))


def _parse_protection(status: object) -> tuple[str, str] | None:
    state = _text(dig(status, "state"))
    why = "; ".join(map(str, dig_list(status, "reasons")[:20]))
    return None if state is None else (state, FOR_PLUGIN.message(why)[:_MAX_TEXT_LENGTH])


def _archive(status: object) -> ArchiveView | None:
    if not isinstance(status, Mapping):
        return None
    return ArchiveView(
        url=_text(status.get("url")),
        recoverable=_moment(status.get("recoverable")),
        error=_text(status.get("trouble")) or _text(status.get("hole")),
        last_backup=_moment(status.get("last_backup")),
        last_backup_id=_text(status.get("last_backup_id")),
        foreign=_text(", ".join(map(str, _last(status.get("foreign"))))),
        choices=FOR_PLUGIN.message(_text(status.get("choices")) or ""),
        awaits_source=status.get("awaits_source") is True,
    )


def _seconds(value: object) -> float | None:
    """Return a duration, unless it is one that the API server would reject, such as NaN."""
    return float(value) if isinstance(value, int | float) and 0 <= value < _MAX_TIMESTAMP else None


def _moment(seconds: object) -> datetime | None:
    if isinstance(seconds, int | float) and 0 < seconds < _MAX_TIMESTAMP:
        return datetime.fromtimestamp(int(seconds), UTC)
    return None


def _member(member: Mapping[str, object], host: str) -> MemberView:
    """Parse a member. Its pod name comes from its address, because a member reports its name only once it connects.

    Pods of other clusters keep their full address, since their names may match ours when volumes were copied.
    """
    index = member.get("match_index")
    address = str(member.get("address") or "")
    pod, _, service = address.rpartition(":")[0].partition(".")
    is_own = service == host.partition(".")[2]
    return MemberView(
        name=(pod if is_own else address) if _NODES in address else str(member.get("name")),
        role=str(member.get("role")),
        connected=bool(member.get("connected")),
        index=index if isinstance(index, int) else None,
        joining=bool(member.get("joining")),
    )


def _text(value: object) -> str | None:
    return str(value)[:_MAX_TEXT_LENGTH] if value else None


def _parse_error(status: int, text: str) -> NodeError:
    detail = f"HTTP {status}"
    missing = None
    try:
        problem = json.loads(text)
        detail, missing = _text(problem.get("detail")) or detail, _text(problem.get("missing"))
    except (ValueError, AttributeError):
        return NodeError(detail)
    return NodeError(detail, refused=400 <= status < 500, missing=missing)
