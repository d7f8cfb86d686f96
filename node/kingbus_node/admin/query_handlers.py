"""The HTTP handlers that need no leader: probes, metrics, status, replicas and binlog downloads."""

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from aiohttp import web

from kingbus_node.admin import page
from kingbus_node.admin.backend import NodeBackend
from kingbus_node.admin.binlog_search import FileSelection
from kingbus_node.admin.health import assess
from kingbus_node.admin.history import History, merge_samples
from kingbus_node.admin.metrics import CONTENT_TYPE, Metrics
from kingbus_node.admin.openapi import BINLOG
from kingbus_node.admin.peers import HOP, Peers, merge_status
from kingbus_node.admin.problems import problem
from kingbus_node.admin.responses import json_response, typed_response
from kingbus_node.api.binlogs import ArchiveStatus, Binlog
from kingbus_node.api.cluster import HistorySample, Status
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.util.adapters import adapter, to_json_value

logger = logging.getLogger(__name__)

_PROBE_THREADS = 2
_RECHECK_SECONDS = 0.1


class QueryHandlers:
    """The handlers that use this node's state, or merge that of all nodes. They run in the server's event loop."""

    def __init__(self, node: NodeBackend, metrics: Metrics, history: History, peers: Callable[[], Peers]) -> None:
        self._node = node
        self._metrics = metrics
        self._history = history
        self._peers = peers
        self._scrape_lock = asyncio.Lock()
        self._last_scrape = (0.0, b"")  # the start time and output of the last metrics collection
        self._probe_threads = ThreadPoolExecutor(_PROBE_THREADS, "admin-probe")

    def close(self) -> None:
        self._probe_threads.shutdown(wait=False, cancel_futures=True)

    # Routes without a token

    async def page(self, _request: web.Request) -> web.Response:
        return web.Response(body=page.DOCUMENT, content_type="text/html", charset="utf-8", headers=page.HEADERS)

    async def livez(self, _request: web.Request) -> web.Response:
        return web.json_response({"live": True})

    async def readyz(self, _request: web.Request) -> web.Response:
        reasons = await self._read(lambda: [*self._node.unready_reasons()], self._probe_threads)
        if not reasons:
            return web.json_response({"ready": True})
        return problem(
            HTTPStatus.SERVICE_UNAVAILABLE, "; ".join(reasons), title="Not ready", ready=False, reasons=reasons
        )

    async def route(self, request: web.Request) -> web.Response:
        """Tell a load balancer which of the servers that it names take writes and reads. No other is ever named."""
        names = {_with_brackets(name): name for name in request.query.get("servers", "").split(",")}
        routes = await self._probe(self._node.routes)
        if routes is None:
            return web.Response(status=HTTPStatus.NO_CONTENT)
        headers = {
            "Kingbus-Source": "none" if routes.source is None else names.get(routes.source, "none"),
            "Kingbus-Index": str(routes.index),
            "Kingbus-Read-Fallback": "source" if routes.reads_from_source else "none",
        }
        if routes.away is not None and routes.away in names:
            headers["Kingbus-Away"] = names[routes.away]
        if routes.readers is not None:
            readers = [names[server] for server in routes.readers if server in names]
            headers |= {"Kingbus-Readers": ",".join(readers) or "none", "Kingbus-Reader-Count": str(len(readers))}
            full = [names[server] for server in routes.full if server in names]
            if 0 < len(full) < len(readers):  # the load balancer may not know the replicas that have room
                headers |= {"Kingbus-Full-Readers": ",".join(full), "Kingbus-Open-Count": str(len(readers) - len(full))}
        return web.Response(status=HTTPStatus.NO_CONTENT, headers=headers)

    async def _probe[T](self, check: Callable[[], T]) -> T:
        """Run a health check in the probe threads, so that it does not queue behind requests that wait for peers."""
        return await asyncio.get_running_loop().run_in_executor(self._probe_threads, check)

    async def _read[T](self, read: Callable[[], T], threads: ThreadPoolExecutor | None = None) -> T:
        """Call `read` in a thread. Raises ``CommandRejected`` if the node is blocked, or becomes so meanwhile."""
        self._node.check_responsive()
        result = asyncio.get_running_loop().run_in_executor(threads, read)
        try:
            while not (await asyncio.wait([result], timeout=_RECHECK_SECONDS))[0]:
                self._node.check_responsive()
            return result.result()
        finally:
            result.cancel()

    async def metrics(self, _request: web.Request) -> web.Response:
        """Serve the metrics. Anyone may scrape, so requests that wait together share one collection, to limit load."""
        requested = time.monotonic()
        async with self._scrape_lock:
            started, text = self._last_scrape
            if started < requested:
                started = time.monotonic()
                text = await self._read(self._metrics.exposition, self._probe_threads)
                self._last_scrape = (started, text)
        return web.Response(body=text, headers={"Content-Type": CONTENT_TYPE})

    # Routes that merge all nodes

    async def status(self, request: web.Request) -> web.Response:
        return json_response(request, await self._requested_status(request))

    async def history(self, request: web.Request) -> web.Response:
        own: object = adapter(list[HistorySample]).dump_python(self._history.samples(), mode="json")
        if _is_local(request):
            return web.json_response(own)
        members = (await asyncio.to_thread(self._node.status)).members
        responses, _ = await self._peers().ask_all(request, members, "/v1/history?local=true")
        return web.json_response(
            merge_samples([own, *(body for status, body in responses.values() if status == HTTPStatus.OK)])
        )

    async def archive(self, request: web.Request) -> web.Response:
        view = (await self._requested_status(request))["archive"]
        if view is None:
            return typed_response(request, ArchiveStatus, ArchiveStatus())
        return json_response(request, view)

    async def members(self, request: web.Request) -> web.Response:
        return json_response(request, (await self._requested_status(request))["members"])

    async def replicas(self, request: web.Request) -> web.Response:
        return json_response(request, (await self._requested_status(request))["replicas"])

    async def _requested_status(self, request: web.Request) -> dict[str, object]:
        disconnected = request.query.get("all") == "true"
        return await self.merged_status(request, local_only=_is_local(request), disconnected=disconnected)

    async def merged_status(self, request: web.Request, *, local_only: bool, disconnected: bool) -> dict[str, object]:
        """Return the cluster's status as JSON, merged from all nodes unless ``local_only``. With ``disconnected`` it
        also lists disconnected replicas.
        """
        status = await self._read(self._node.status)
        status = replace(status, verdict=assess(status))
        if disconnected or not local_only:  # the cluster's health depends on refused replicas
            offline = await self._read(self._node.disconnected_replicas)
            status = replace(status, replicas=[*status.replicas, *offline])
        local: dict[str, object] = to_json_value(Status, status)
        if local_only:
            return local
        responses, silent = await self._peers().ask_all(request, status.members, "/v1/status?local=true&all=true")
        health = await asyncio.to_thread(self._node.leader_health) if status.leader in silent else None
        result = merge_status(local, status.leader, responses, silent, health)
        if not disconnected and isinstance(result["replicas"], list):
            result["replicas"] = [r for r in result["replicas"] if r.get("connected", True)]
        return result

    async def kill_replica(self, request: web.Request) -> web.Response:
        replica = request.match_info["id"]
        forget = "true" in map(request.query.get, ("forget", "away"))
        what = "disconnected" if forget else "connected"
        found = await asyncio.to_thread(self._node.forget_replica if forget else self._node.kill_replica, replica)
        silent: list[str] = []
        if HOP not in request.headers:
            members = (await asyncio.to_thread(self._node.status)).members
            path = request.rel_url.raw_path + ("?forget=true" if forget else "")
            responses, failed = await self._peers().ask_all(request, members, path, request.method)
            found = found or any(status == HTTPStatus.NO_CONTENT for status, _ in responses.values())
            expected = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_FOUND)
            silent = sorted([*failed, *(name for name, (status, _) in responses.items() if status not in expected)])
        if found:
            return web.Response(status=HTTPStatus.NO_CONTENT)
        if silent:
            text = f"no {what} replica {replica!r} was found, but {', '.join(silent)} did not respond"
            return problem(HTTPStatus.BAD_GATEWAY, f"{text}: it may be there, try again", silent=silent)
        return problem(HTTPStatus.NOT_FOUND, f"there is no {what} replica {replica!r}", silent=silent)

    # Routes about this node

    async def binlogs(self, request: web.Request) -> web.Response:
        query = request.query
        numbers = dict[str, int]()
        if sum(name in query for name in ("from", "time", "gtids")) > 1:
            return problem(HTTPStatus.BAD_REQUEST, "expected at most one of from, time and gtids")
        for name in ("time", "limit"):
            if (text := query.get(name)) is not None:
                if not text.isdecimal() or len(text) > 18:
                    return problem(HTTPStatus.BAD_REQUEST, f"{name}={text}: expected a whole number")
                numbers[name] = int(text)
        selection = FileSelection(query.get("from"), numbers.get("time"), query.get("gtids"), numbers.get("limit"))
        return typed_response(request, list[Binlog], list(await asyncio.to_thread(self._node.binlogs, selection)))

    async def binlog(self, request: web.Request) -> web.StreamResponse:
        name = request.match_info["name"]
        start = request.query.get("from", "4")
        if not start.isdecimal() or len(start) > 18:
            return problem(HTTPStatus.BAD_REQUEST, f"from={start}: expected the position of an event, a number")
        return await self._download(request, name, lambda: self._node.binlog(name, int(start)))

    async def errant_file(self, request: web.Request) -> web.StreamResponse:
        file_id = request.match_info["id"]
        return await self._download(request, file_id, lambda: self._node.errant_files.read(file_id))

    async def _download(
        self, request: web.Request, name: str, read: Callable[[], Iterator[bytes]]
    ) -> web.StreamResponse:
        try:
            chunks = await asyncio.to_thread(read)
        except RetryLaterError as error:
            return problem(HTTPStatus.SERVICE_UNAVAILABLE, str(error))
        response = web.StreamResponse(headers={"Content-Type": BINLOG})
        await response.prepare(request)
        try:
            while (chunk := await asyncio.to_thread(lambda: next(chunks, None))) is not None:
                await response.write(chunk)
        except RetryLaterError as error:
            logger.warning("the download of %s was aborted: %s", name, error)
            if request.transport is not None:
                request.transport.abort()  # a clean close would look like the end of the file
            return response
        await response.write_eof()
        return response

    async def is_primary(self, request: web.Request) -> web.Response:
        """Tell a load balancer whether a server is the one to write to. Uses local state, without asking the leader."""
        server = request.match_info["server"]
        if await self._probe(lambda: self._node.is_primary(server)):
            return web.json_response({"primary": True})
        text = f"{server} is not the server to write to"
        return problem(HTTPStatus.SERVICE_UNAVAILABLE, text, title="Not the primary", primary=False)


def _with_brackets(server: str) -> str:
    """Return HOST:PORT with an IPv6 address in brackets, which the names of HAProxy's servers cannot have."""
    host, _, port = server.rpartition(":")
    return f"[{host}]:{port}" if ":" in host and not host.startswith("[") else server


def _is_local(request: web.Request) -> bool:
    return HOP in request.headers or request.query.get("local") == "true"
