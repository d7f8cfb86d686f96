"""Queries the admin APIs of the other nodes, and merges their responses. A request carries the `HOP` header, which
limits the response to local state, and the client's ``Authorization`` header, because all nodes share their tokens.
"""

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
from kingbus_node.api.connection import COMMAND_HEADER, USER_HEADER
from kingbus_node.api.findings import StatusProblem
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.api.typed_messages import ACCEPT, TYPED_JSON, decode_messages
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

HOP: Final = "Kingbus-Forwarded-By"  # marks a request that a node makes for a client; holds the node's name

_TIMEOUT: Final = 1.5  # per peer, so that a hung node does not block the others' responses
_LEADER_FIELDS: Final = (
    "source",
    "members",
    "protected",
    "servers",
    "next_failover",
    "placement",
    "archive",
    "losing",
    "standby",
)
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
        headers = {HOP: self._node, "Accept": ACCEPT}
        for name in ("Authorization", USER_HEADER, COMMAND_HEADER):
            if name in request.headers:
                headers[name] = request.headers[name]
        limit = aiohttp.ClientTimeout(total=_TIMEOUT)
        try:  # no redirects: the token must not be sent anywhere else
            call = self._session.request(method, url, headers=headers, allow_redirects=False, timeout=limit)
            async with call as response:
                body = await response.read()
                is_json = response.content_type in ("application/json", TYPED_JSON, PROBLEM)
                parsed = decode_messages(await response.json()) if body and is_json else None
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
    statuses = {name: status for name, response in responses.items() if (status := _status_in(response)) is not None}
    silent = [*unreachable, *(name for name in responses if name not in statuses)]
    merged = local | _leader_fields(None if leader is None else statuses.get(leader))
    answers = {str(local["node"]): local, **statuses}
    if isinstance(members := merged["members"], list):
        merged["members"] = [_with_own_fields(member, answers) for member in members]
    replicas = _deduplicate([replica for answer in answers.values() for replica in _replicas_in(answer)])

    reports: dict[str | None, object] = {name: answer.get("verdict") for name, answer in answers.items()}
    problems = list(_response_problems(leader, responses))
    if leader_health is not None:
        reports[leader] = asdict(leader_health)
    elif leader is not None:
        problems += _missing_leader_problems(leader, statuses, silent)
    problems += _differing_failover({name: answer.get("config") for name, answer in answers.items()})
    problems += _refused_replica_problems(replicas)
    # The leader comes first because it sees the causes. A fixed order also gives the same summary on every node.
    ordered = [reports[name] for name in sorted(reports, key=lambda name: (name != leader, str(name)))]
    return merged | {"replicas": replicas, "silent": sorted(silent), "verdict": asdict(combine(ordered, problems))}


def _status_in(response: tuple[int, object]) -> dict[str, object] | None:
    """Return the status in a node's response, or None if it has sent an error or anything else."""
    http_status, body = response
    if http_status == HTTPStatus.OK and isinstance(body, dict) and isinstance(body.get("replicas"), list):
        return body
    return None


def _replicas_in(status: Mapping[str, object]) -> list[object]:
    replicas = status["replicas"]
    return replicas if isinstance(replicas, list) else []


def _leader_fields(status: Mapping[str, object] | None) -> dict[str, object]:
    """Return the fields to take from the leader's status; none if there is no status, or it is no longer the leader."""
    if status is None or status.get("role") != "leader":
        return {}
    return {name: status[name] for name in _LEADER_FIELDS if name in status}


def _with_own_fields(member: dict[str, object], answers: Mapping[str, Mapping[str, object]]) -> dict[str, object]:
    """Add to a member the fields that only its own status has. They are None if it has not responded."""
    own = answers.get(str(member["name"]), {})
    return member | {name: own.get(name) for name in _MEMBER_FIELDS}


def _response_problems(leader: str | None, responses: Mapping[str, tuple[int, object]]) -> Iterator[StatusProblem]:
    """Yield the problems that show in the errors with which other nodes have responded."""
    if blocked := [name for name, (_, body) in responses.items() if isinstance(body, dict) and body.get("blocked")]:
        summary = "blocked, probably by a hung disk"
        yield StatusProblem(ProblemCode.NODE_BLOCKED, summary, advice="Check its disk", nodes=blocked)
    if leader is not None and leader in responses and responses[leader][0] == HTTPStatus.UNAUTHORIZED:
        summary = f"leader {leader} does not accept this token, so the status is incomplete"
        advice = "Give all nodes the same admin.token_file and admin.read_token_file"
        yield StatusProblem(ProblemCode.LEADER_REFUSES_TOKEN, summary, advice=advice)


def _missing_leader_problems(
    leader: str, statuses: Mapping[str, Mapping[str, object]], silent: Sequence[str]
) -> Iterator[StatusProblem]:
    """Yield a problem if no leader has assessed the source. `statuses` are those that other nodes have sent."""
    if leader in silent:
        summary = f"leader {leader} is not responding, so the source's state is unknown"
        yield StatusProblem(ProblemCode.LEADER_NOT_RESPONDING, summary, advice="Check that node")
    elif leader in statuses and statuses[leader].get("role") != "leader":
        summary = f"{leader} is no longer the leader, so the source's state is unknown"
        yield StatusProblem(ProblemCode.LEADER_CHANGED, summary, advice="Check again in a few seconds")


def _differing_failover(configs: Mapping[str, object]) -> Iterator[StatusProblem]:
    """Yield a problem if the next leader might manage other servers, or in another mode, and no change is under way."""
    known = {name: config for name, config in sorted(configs.items()) if isinstance(config, dict)}
    groups: dict[str, list[str]] = {}
    for name, config in known.items():
        mode = config["failover"]
        servers = ", ".join(sorted(config["servers"]))
        groups.setdefault(mode if mode == "off" else f"{mode} with {servers}", []).append(name)
    if len(groups) > 1 and min(config["age_seconds"] for config in known.values()) > _ROLLOUT:
        summary = "the nodes' failover settings differ"
        cause = "; ".join(f"{settings} on {', '.join(names)}" for settings, names in groups.items())
        advice = "Give all nodes the same source.failover settings"
        yield StatusProblem(ProblemCode.FAILOVER_SETTINGS_DIFFER, summary, cause, advice)


def _refused_replica_problems(replicas: Sequence[object]) -> Iterator[StatusProblem]:
    refused = [_describe(replica) for replica in replicas if isinstance(replica, dict) and _is_refused(replica)]
    if refused:
        summary = "a replica was refused" if len(refused) == 1 else f"{len(refused)} replicas were refused"
        advice = Message("For the error, run ", suggest("replicas list", "--all"))
        yield StatusProblem(ProblemCode.REPLICA_REFUSED, summary, ", ".join(refused), advice)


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
            return bool(replica["error"]) and not replica.get("needs_purged")
        has_all = replica["file"] == last.name and isinstance(position, int) and position >= end
        return replica["file"] in names and not (has_all and replica.get("by_gtid", True))

    replicas = status["replicas"]
    known = replicas if isinstance(replicas, list) else []
    return [replica for replica in known if not replica.get("connected", True) and needs(replica)]
