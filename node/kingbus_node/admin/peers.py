"""Asking the admin APIs of the other nodes: lists are put together from all.

A request of one node to another carries `HOP`, and is answered with what that node knows by itself. The caller's own
``Authorization`` goes along: all nodes have one token.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Final

import aiohttp
from aiohttp import web

from kingbus_node.admin.verdict import worst
from kingbus_node.admin.views import Binlog, Member, Verdict

logger = logging.getLogger(__name__)

HOP: Final = "Kingbus-Forwarded-By"
"""The header of a request that another node makes for somebody: that node's name."""

_LOOK_SECONDS: Final = 1.5  # for a part of a list: a node that hangs must not hang the others' answers
_LEADERS: Final = ("source", "members", "protected", "archive", "losing")
"""What only the leader knows."""
_LATELY: Final = 86400.0
_ROTATE: Final = 100
"""Bytes that a ROTATE event may have, with the name of the source's next file. Hardly a transaction is so short."""
_GONE: Final = ("purged", "first log file")
"""In errors to replicas whose next file is not there."""
_PLACE: Final = ("file", "position", "gtid_sent", "lag_bytes", "lag_seconds")


class Peers:
    """The admin APIs of the other nodes, asked from the server's event loop. Made inside it; ``close`` at the end."""

    def __init__(self, node: str, tls: ssl.SSLContext | None) -> None:
        self._node = node
        connector = aiohttp.TCPConnector(ssl=tls if tls is not None else True, limit_per_host=8)
        self._session = aiohttp.ClientSession(connector=connector, trust_env=False, auto_decompress=False)

    async def close(self) -> None:
        await self._session.close()

    async def ask_all(
        self, request: web.Request, members: Sequence[Member], path: str, method: str = "GET"
    ) -> tuple[Mapping[str, tuple[int, object]], Sequence[str]]:
        """``path`` asked of every other node in the name of who sent this request: status and parsed answer by node;
        and who was silent.
        """
        others = [member for member in members if member.name != self._node]
        answers = await asyncio.gather(*(self._look(request, member, method, path) for member in others))
        told = {m.name: answer for m, answer in zip(others, answers, strict=True) if answer is not None}
        return told, [member.name for member in others if member.name not in told]

    async def _look(self, request: web.Request, member: Member, method: str, path: str) -> tuple[int, object] | None:
        if member.admin is None:
            return None
        try:
            async with self._ask(request, method, member.admin, path) as answer:
                body = await answer.read()
                is_json = answer.content_type == "application/json"
                told = await answer.json() if body and is_json else None
                return answer.status, _by_our_clock(told, answer.headers.get("Date"))
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            logger.debug("%s did not answer at %s: %s", member.name, member.admin, error)
            return None

    @contextlib.asynccontextmanager
    async def _ask(
        self, request: web.Request, method: str, url: str, path: str
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        headers = {HOP: self._node}
        if "Authorization" in request.headers:
            headers["Authorization"] = request.headers["Authorization"]
        async with self._session.request(
            method,
            url.rstrip("/") + path,
            headers=headers,
            allow_redirects=False,  # a token goes nowhere else
            timeout=aiohttp.ClientTimeout(total=_LOOK_SECONDS),
        ) as answer:
            yield answer


def _by_our_clock(told: object, date: str | None) -> object:
    """When replicas left is told by the clock of the node that tells it. `date`: what that shows."""
    replicas = told.get("replicas") if isinstance(told, dict) else None
    if date is None or not isinstance(replicas, list):
        return told
    ahead = round(time.time() - parsedate_to_datetime(date).timestamp())
    for replica in replicas if abs(ahead) > 1 else ():
        if isinstance(replica.get("last_seen"), int):
            replica["last_seen"] += ahead
    return told


def put_together(
    local: dict[str, object],
    leader: str | None,
    told: Mapping[str, tuple[int, object]],
    silent: Sequence[str],
    leaders: Verdict | None = None,
) -> dict[str, object]:
    """A node's status with the replicas, versions and the verdict of all nodes, and with what only the leader knows.

    `leaders`: the leader's verdict, as it came without its admin API.
    """
    merged = dict(local)
    own = local["replicas"]
    replicas: list[object] = list(own) if isinstance(own, list) else []
    unheard, verdicts, versions = list(silent), [local["verdict"]], {local["node"]: local["version"]}
    for name, (status, answer) in told.items():
        theirs = answer.get("replicas") if isinstance(answer, dict) and status == HTTPStatus.OK else None
        if not isinstance(answer, dict) or not isinstance(theirs, list):
            unheard.append(name)
            continue
        replicas += theirs
        verdicts.append(answer.get("verdict"))
        versions[name] = answer.get("version")
        if name == leader and answer.get("role") == "leader":
            merged |= {part: answer[part] for part in _LEADERS if part in answer}
    if isinstance(members := merged["members"], list):
        merged["members"] = [member | {"version": versions.get(member["name"])} for member in members]
    replicas, further = _once_each(replicas), list[str]()
    if leaders is not None:
        verdicts.append({"state": leaders.state, "text": leaders.text})
    elif leader in unheard:
        further.append(f"{leader}, the leader, does not say how it stands with the source")
    if refused := [_who(one) for one in replicas if isinstance(one, dict) and _is_refused(one)]:
        further.append(f"refused for good: replica {', '.join(refused)} (why: `kingbus replicas list --all`)")
    return merged | {"replicas": replicas, "silent": sorted(unheard), "verdict": worst(verdicts, further)}


def _who(replica: Mapping[str, object]) -> str:
    """By what people know it, too."""
    return f"{replica['id']} ({str(replica.get('host')).rpartition(':')[0]})"


def _is_refused(replica: Mapping[str, object]) -> bool:
    """Lately: it stays stopped until somebody comes, or says that nobody wants it any more."""
    seen = replica.get("last_seen")
    return bool(replica.get("error")) and isinstance(seen, int) and time.time() - seen < _LATELY


def _once_each(replicas: Sequence[object]) -> list[object]:
    """All that are connected, and each of the others once, as the node knows it that saw it last; who left last comes
    first.

    Whom that node has sent nothing: how far he was another one knows. Who was refused has told that he is elsewhere.
    """
    known = [replica for replica in replicas if isinstance(replica, dict)]
    connected = [replica for replica in known if replica.get("connected", True)]
    here, left = {replica["id"] for replica in connected}, dict[str, dict[str, object]]()
    gone = (replica for replica in known if not replica.get("connected", True) and replica["id"] not in here)
    for replica in sorted(gone, key=lambda one: one["last_seen"]):
        earlier = left.pop(replica["id"], replica)
        place = {name: earlier[name] for name in _PLACE} if not (replica["file"] or replica["error"]) else {}
        left[replica["id"]] = {**replica, **place}
    return [*connected, *reversed(left.values())]


def cut_off(status: Mapping[str, object], gone: Sequence[Binlog]) -> list[object]:
    """The replicas of a status that are not connected, and would need one of those files if they came back. Not who has
    all but the event at the end that names the next file, unless he asks for a file by its name.
    """
    if not gone:
        return []
    last, names = gone[-1], {file.name for file in gone}
    end = last.size + last.left_out - _ROTATE

    def needs(replica: Mapping[str, object]) -> bool:
        position = replica["position"]
        if not replica["file"]:  # it was refused; who needs what was purged before loses nothing now
            return bool(replica["error"]) and not any(word in str(replica["error"]).lower() for word in _GONE)
        has_all = replica["file"] == last.name and isinstance(position, int) and position >= end
        return replica["file"] in names and not (has_all and replica.get("by_gtid", True))

    replicas = status["replicas"]
    known = replicas if isinstance(replicas, list) else []
    return [replica for replica in known if not replica.get("connected", True) and needs(replica)]
