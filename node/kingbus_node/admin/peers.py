"""Queries the admin APIs of the other nodes, and merges their responses. A request carries the `HOP` header, which
limits the response to local state, and the client's ``Authorization`` header, because all nodes share their tokens.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Final

import aiohttp
from aiohttp import web

from kingbus_node.admin.health import combine
from kingbus_node.admin.problems import PROBLEM
from kingbus_node.api.binlogs import Binlog
from kingbus_node.api.cluster import Health, Member
from kingbus_node.api.connection import USER_HEADER
from kingbus_node.api.findings import Finding
from kingbus_node.util import older_nodes

logger = logging.getLogger(__name__)

HOP: Final = "Kingbus-Forwarded-By"  # marks a request that a node makes for a client; holds the node's name

_TIMEOUT: Final = 1.5  # per peer, so that a hung node does not block the others' responses
_LEADER_FIELDS: Final = ("source", "members", "protected", "servers", "next_failover", "archive", "losing")
"""The status fields that are taken from the leader."""
_MEMBER_FIELDS: Final = ("version", "config")
"""The fields of a member that are taken from its own status."""
_ROLLOUT: Final = 180.0  # seconds in which a change reaches all nodes; a ConfigMap can take two minutes
_RECENT: Final = 86400.0
_MAX_ROTATE: Final = 100  # bytes of the ROTATE event that ends a file; transactions are hardly ever this short
_POSITION_FIELDS: Final = ("file", "position", "gtid_sent", "lag_bytes", "lag_seconds")


class Peers:
    """A client for the other nodes' admin APIs. Create it in the server's event loop, and ``close`` it afterwards."""

    def __init__(self, node: str, tls: ssl.SSLContext | None) -> None:
        self._node = node
        connector = aiohttp.TCPConnector(ssl=tls if tls is not None else True, limit_per_host=8)
        self._session = aiohttp.ClientSession(connector=connector, trust_env=False, auto_decompress=False)

    async def close(self) -> None:
        await self._session.close()

    async def ask_all(
        self, request: web.Request, members: Sequence[Member], path: str, method: str = "GET"
    ) -> tuple[Mapping[str, tuple[int, object]], Sequence[str]]:
        """Call `path` on all other nodes, with the credentials of `request`. Return the HTTP status and body by node
        name, and the names of the nodes that did not respond.
        """
        others = [member for member in members if member.name != self._node]
        responses = await asyncio.gather(*(self._request(request, member, method, path) for member in others))
        by_name = {m.name: response for m, response in zip(others, responses, strict=True) if response is not None}
        return by_name, [member.name for member in others if member.name not in by_name]

    async def _request(self, request: web.Request, member: Member, method: str, path: str) -> tuple[int, object] | None:
        if member.admin is None:
            return None
        url = member.admin.rstrip("/") + path
        headers = {HOP: self._node}
        for name in ("Authorization", USER_HEADER):
            if name in request.headers:
                headers[name] = request.headers[name]
        limit = aiohttp.ClientTimeout(total=_TIMEOUT)
        try:  # no redirects: the token must not be sent anywhere else
            call = self._session.request(method, url, headers=headers, allow_redirects=False, timeout=limit)
            async with call as response:
                body = await response.read()
                is_json = response.content_type in ("application/json", PROBLEM)
                parsed = await response.json() if body and is_json else None
                return response.status, _to_local_clock(parsed, response.headers.get("Date"))
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            logger.debug("no response from %s at %s: %s", member.name, member.admin, error)
            return None


def _to_local_clock(body: object, date: str | None) -> object:
    """Convert the replicas' ``last_seen`` from a peer's clock to ours. `date` is the peer's Date header."""
    replicas = body.get("replicas") if isinstance(body, dict) else None
    if date is None or not isinstance(replicas, list):
        return body
    ahead = round(time.time() - parsedate_to_datetime(date).timestamp())
    for replica in replicas if abs(ahead) > 1 else ():
        if isinstance(replica.get("last_seen"), int):
            replica["last_seen"] += ahead
    return body


def merge_status(
    local: dict[str, object],
    leader: str | None,
    responses: Mapping[str, tuple[int, object]],
    unreachable: Sequence[str],
    leader_health: Health | None = None,
) -> dict[str, object]:
    """Merge this node's status with the replicas, versions and health of all nodes, and the leader's fields.
    `leader_health` is the leader's health, fetched over the Raft connection if its admin API did not respond.
    """
    merged = dict(local)
    own = local["replicas"]
    replicas: list[object] = list(own) if isinstance(own, list) else []
    failed = list(unreachable)
    answers = {local["node"]: local}
    reports: dict[object, object] = {local["node"]: local["verdict"]}
    is_deposed = False
    for name, (status, body) in responses.items():
        remote = body.get("replicas") if isinstance(body, dict) and status == HTTPStatus.OK else None
        if not isinstance(body, dict) or not isinstance(remote, list):
            failed.append(name)
            continue
        replicas += remote
        reports[name] = body.get("verdict")
        answers[name] = body
        if name == leader and body.get("role") == "leader":
            merged |= {part: body[part] for part in _LEADER_FIELDS if part in body}
        elif name == leader:
            is_deposed = True
    if isinstance(members := merged["members"], list):
        merged["members"] = [
            member | {part: answers.get(member["name"], {}).get(part) for part in _MEMBER_FIELDS} for member in members
        ]
    replicas = _deduplicate(replicas)
    extra = list[Finding]()
    if blocked := [name for name, (_, body) in responses.items() if isinstance(body, dict) and body.get("blocked")]:
        extra.append(Finding("blocked, probably by a hung disk", advice="Check its disk", nodes=blocked))
    if leader is not None and leader in responses and responses[leader][0] == HTTPStatus.UNAUTHORIZED:
        summary = f"leader {leader} does not accept this token, so the status is incomplete"
        extra.append(Finding(summary, advice="Give all nodes the same admin.token_file and admin.read_token_file"))
    if leader_health is not None:
        reports[leader] = asdict(leader_health)
    elif leader in failed:
        summary = f"leader {leader} is not responding, so the source's state is unknown"
        extra.append(Finding(summary, advice="Check that node"))
    elif is_deposed:
        summary = f"{leader} is no longer the leader, so the source's state is unknown"
        extra.append(Finding(summary, advice="Check again in a few seconds"))
    extra += _differing_failover({str(name): body.get("config") for name, body in answers.items()})
    if refused := [_describe(r) for r in replicas if isinstance(r, dict) and _is_refused(r)]:
        summary = "a replica was refused" if len(refused) == 1 else f"{len(refused)} replicas were refused"
        extra.append(Finding(summary, ", ".join(refused), "For the error, run `kingbus replicas list --all`"))
    # The leader comes first because it sees the causes. A fixed order also gives the same summary on every node.
    ordered = [reports[name] for name in sorted(reports, key=lambda name: (name != leader, str(name)))]
    return merged | {"replicas": replicas, "silent": sorted(failed), "verdict": asdict(combine(ordered, extra))}


def _differing_failover(configs: Mapping[str, object]) -> Iterator[Finding]:
    """Yield a finding if the next leader might manage other servers, or in another mode, and no change is under way."""
    known = {name: config for name, config in sorted(configs.items()) if isinstance(config, dict)}
    groups: dict[str, list[str]] = {}
    for name, config in known.items():
        mode = config["failover"]
        servers = ", ".join(sorted(config["servers"]))
        groups.setdefault(mode if mode == "off" else f"{mode} with {servers}", []).append(name)
    if len(groups) > 1 and min(config["age_seconds"] for config in known.values()) > _ROLLOUT:
        reason = "; ".join(f"{settings} on {', '.join(names)}" for settings, names in groups.items())
        yield Finding("the nodes' failover settings differ", reason, "Give all nodes the same source.failover settings")


def _describe(replica: Mapping[str, object]) -> str:
    return f"{replica['id']} ({str(replica.get('host')).rpartition(':')[0]})"


def _is_refused(replica: Mapping[str, object]) -> bool:
    """Return whether a replica's binlog request was refused within the last day, which stops its replication."""
    seen = replica.get("last_seen")
    return bool(replica.get("error")) and isinstance(seen, int) and time.time() - seen < _RECENT


def _deduplicate(replicas: Sequence[object]) -> list[object]:
    """Return one list of all nodes' replicas: the connected ones, then each disconnected one's latest record, newest
    first. A record without a position takes it from an earlier one, unless the replica was refused.
    """
    known = [replica for replica in replicas if isinstance(replica, dict)]
    connected = [replica for replica in known if replica.get("connected", True)]
    online = {replica["id"] for replica in connected}
    latest = dict[str, dict[str, object]]()
    offline = (replica for replica in known if not replica.get("connected", True) and replica["id"] not in online)
    for replica in sorted(offline, key=lambda r: r["last_seen"]):
        earlier = latest.pop(replica["id"], replica)
        position = (
            {name: earlier[name] for name in _POSITION_FIELDS} if not (replica["file"] or replica["error"]) else {}
        )
        latest[replica["id"]] = {**replica, **position}
    return [*connected, *reversed(latest.values())]


def stranded_replicas(status: Mapping[str, object], purged: Sequence[Binlog]) -> list[object]:
    """Return the disconnected replicas that still need one of the `purged` files. A replica that connects by GTID does
    not need a file of which it lacks only the final ROTATE event.
    """
    if not purged:
        return []
    last = purged[-1]
    names = {file.name for file in purged}
    end = last.size + last.left_out - _MAX_ROTATE

    def needs(replica: Mapping[str, object]) -> bool:
        position = replica["position"]
        if not replica["file"]:  # refused earlier; if it needed purged binlogs then, this purge changes nothing for it
            error = str(replica["error"] or "")
            return bool(error) and not replica.get("needs_purged", older_nodes.needs_purged(error))
        has_all = replica["file"] == last.name and isinstance(position, int) and position >= end
        return replica["file"] in names and not (has_all and replica.get("by_gtid", True))

    replicas = status["replicas"]
    known = replicas if isinstance(replicas, list) else []
    return [replica for replica in known if not replica.get("connected", True) and needs(replica)]
