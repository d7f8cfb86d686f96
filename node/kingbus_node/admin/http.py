"""The admin HTTP server. It runs aiohttp in its own thread and event loop, so it never blocks the rest of the node.

- ``/``, ``/livez``, ``/readyz``, ``/metrics`` and ``/openapi.json`` need no token and reveal nothing private.
- Everything under ``/v1`` needs the bearer token, if one is configured: see ``auth``.
- Any node accepts any request. It forwards commands to the leader (`cluster.forwarding`), and merges lists from all
  nodes (``peers``).
- Errors are RFC 9457 problem details: see ``problems``.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import logging
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final, TypeVar

from aiohttp import web

from kingbus_node.admin import bodies, page
from kingbus_node.admin.auth import PROTECTED, refusal
from kingbus_node.admin.commands import Orders
from kingbus_node.admin.connection_limit import Doors
from kingbus_node.admin.health import judge
from kingbus_node.admin.history import STEP, History, merged
from kingbus_node.admin.metrics import CONTENT_TYPE, Metrics
from kingbus_node.admin.openapi import Route, document, flat_object
from kingbus_node.admin.peers import HOP, Peers, cut_off, put_together
from kingbus_node.admin.problems import Handler, keep_requests_out_of_the_log, problem, problems
from kingbus_node.admin.views import (
    Archived,
    Binlog,
    Found,
    Founded,
    Member,
    Mended,
    Moment,
    Node,
    Purged,
    Replica,
    Status,
)
from kingbus_node.cluster.forwarding import LeaderlessError
from kingbus_node.config import AdminSettings
from kingbus_node.failover.state import Primary, Promoted
from kingbus_node.ingest.status import SourceDetails
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.errors import LaterError, StoreError
from kingbus_node.util import pem
from kingbus_node.util.adapters import adapter
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import Declined
from kingbus_node.util.files import stamp
from kingbus_node.util.tokens import TokenError, TokenFile

logger = logging.getLogger(__name__)

_LOOK_SECONDS = 5.0
"""The interval at which the certificate files are checked for changes."""

_ORDERS = 8
"""Threads for commands. A command may wait a minute for a quorum, so read-only requests use other threads."""

_BEGIN_SECONDS = 10.0
"""How long a command may wait for a thread and for a leader. A formerly standalone node may need 5 s to be elected."""
_AGAIN_SECONDS = 0.1
_PROGRESS_SECONDS = 1.0

_PROBES = 2
"""Threads for probes and metrics."""

_HEADERS = 40
"""The maximum number of request headers, of up to 8 KiB each. Browsers send about 20."""

BINLOG = "application/octet-stream"
LINES = "application/x-ndjson"

_T = TypeVar("_T")
_ALONE = {"local": "true: return only this node's view, without querying the other nodes"}
_QUERY = {"all": "true: include disconnected replicas, with their last known state"} | _ALONE
_AWAY = {"away": "true: forget a disconnected replica that will not return, instead of disconnecting one"}


STALE: Final = "Kingbus-Stale"
"""The response header that says why this node's data may be out of date."""


class AdminError(Exception):
    """The admin server cannot start. The message is for the administrator."""


class AdminServer:
    """Serves the admin API of ``node`` from ``start()`` to ``stop()``."""

    def __init__(self, settings: AdminSettings, name: str, node: Node, orders: Orders, metrics: Metrics) -> None:
        """``name`` is the node's name."""
        self._settings = settings
        self._name = name
        self._node = node
        self._orders = orders
        self._metrics = metrics
        self._token = None if settings.token_file is None else TokenFile(settings.token_file)
        self._advertised = (settings.advertise or "").partition("://")[2]
        self._doors = Doors()
        self._exposing = asyncio.Lock()
        self._exposed = (0.0, b"")  # the start time and output of the last metrics collection
        self._peers: Peers
        self._history = History()
        self._verifying = False
        self._order_threads = ThreadPoolExecutor(_ORDERS, "admin-order")  # reads use asyncio's default pool
        self._probe_threads = ThreadPoolExecutor(_PROBES, "admin-probe")  # probes must not queue behind other requests
        self._loop: asyncio.AbstractEventLoop | None = None  # set while the server runs
        self._thread = threading.Thread(target=self._run, name="admin", daemon=True)
        self._started = threading.Event()
        self._failure: BaseException | None = None
        self._address: Address | None = None
        self._stop = asyncio.Event()

    @property
    def address(self) -> Address:
        """The listening address, with the actual port if 0 was configured. Available after ``start()``."""
        if self._address is None:
            raise RuntimeError("the admin server has not been started")
        return self._address

    def start(self) -> None:
        """Start listening, and return once the server is ready. Raises ``AdminError``."""
        try:
            if self._token is not None:
                self._token.read()
        except TokenError as error:
            raise AdminError(str(error)) from error
        self._thread.start()
        self._started.wait()
        if self._failure is not None:
            self._thread.join()
            raise AdminError(f"admin.listen {self._settings.listen}: {self._failure}") from self._failure
        logger.info("admin API is listening", extra={"address": str(self.address)})
        if self._settings.tls.cert is None and not self.address.is_loopback:
            logger.warning("the admin API is not encrypted, so its token can be read on the network: set admin.tls")

    def stop(self, timeout: float = 5.0) -> None:
        """Finish the requests in progress, then stop the thread."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join(timeout)
            self._loop = None

    def _run(self) -> None:
        try:
            asyncio.run(self._serve())
        except (OSError, ssl.SSLError) as error:
            self._failure = error
        finally:
            self._started.set()

    async def _serve(self) -> None:
        keep_requests_out_of_the_log()
        runner = web.AppRunner(self._application(), access_log=None, shutdown_timeout=2.0, max_headers=_HEADERS)
        tls, peer_tls = self._tls(), self._peer_tls()
        self._peers = Peers(self._name, peer_tls)
        try:
            await runner.setup()
            listen = self._settings.listen
            assert runner.server is not None  # after setup
            self._address = Address(listen.host, self._doors.open(runner.server, tls, listen.host, listen.port))
            self._loop = asyncio.get_running_loop()
            self._started.set()
            following = asyncio.create_task(self._follow_certificates(tls, peer_tls))
            remembering = asyncio.create_task(self._remember())
            await self._stop.wait()
            following.cancel()
            remembering.cancel()
        finally:
            await self._doors.close()
            await runner.cleanup()
            await self._peers.close()
            self._order_threads.shutdown(wait=False, cancel_futures=True)
            self._probe_threads.shutdown(wait=False, cancel_futures=True)

    def _tls(self) -> ssl.SSLContext | None:
        tls = self._settings.tls
        if tls.cert is None:
            return None
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        pem.load_certificate(context, tls.cert, tls.key)
        return context

    async def _follow_certificates(self, tls: ssl.SSLContext | None, peer_tls: ssl.SSLContext | None) -> None:
        """Reload renewed certificates while the node runs. They apply to new connections."""
        settings = self._settings.tls
        files = [file for file in (settings.cert, settings.key, settings.ca) if file is not None]
        seen = stamp(files)
        while tls is not None:
            await asyncio.sleep(_LOOK_SECONDS)
            now = stamp(files)
            if now == seen:
                continue
            try:
                if settings.cert is not None:
                    # Load into a scratch context first: a mismatched key would leave the live one unusable.
                    pem.load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), settings.cert, settings.key)
                    pem.load_certificate(tls, settings.cert, settings.key)
                if peer_tls is not None and settings.ca is not None:
                    pem.load_ca(peer_tls, settings.ca)
            except (OSError, ssl.SSLError) as error:
                logger.warning("admin.tls: cannot load the changed files, keeping the previous ones: %s", error)
            else:
                seen = now
                logger.info("admin.tls: loaded the changed files")

    async def _remember(self) -> None:
        while True:
            try:
                status, counters = await asyncio.to_thread(lambda: (self._node.status(), self._node.counters()))
                self._history.note(status, counters, self._metrics.commits())
            except (OSError, StoreError, ConsensusError, RuntimeError) as error:  # RuntimeError: out of threads
                # Status requests report this error themselves. The plots just have a gap.
                logger.debug("cannot record a history sample: %s", error)
            await asyncio.sleep(STEP)

    def _peer_tls(self) -> ssl.SSLContext | None:
        """Return the context that verifies the other nodes' certificates, or None to use the system's CAs."""
        ca = self._settings.tls.ca
        return None if ca is None else pem.client_context(ca)

    async def _mark_stale(self, _request: web.Request, response: web.StreamResponse) -> None:
        """Mark the responses of a node without quorum contact or without a cluster, so that clients try another."""
        reason = self._node.stale()
        if reason is not None:
            response.headers[STALE] = " ".join(reason.split()).encode("ascii", "replace").decode()

    def _application(self) -> web.Application:
        application = web.Application(
            middlewares=[self._doors.answering, problems, self._authorised], client_max_size=64 * 1024
        )
        application.on_response_prepare.append(self._mark_stale)
        for route in self.routes():
            application.router.add_route(route.method, route.path, route.handler)
            if route.method == "GET" and route.media != BINLOG:
                application.router.add_route("HEAD", route.path, route.handler)
        return application

    def routes(self) -> list[Route]:
        """Return all routes of the API."""
        new_leader = flat_object(leader=("string", "The name of the new leader."))
        live = flat_object(live=("boolean", "Always true."))
        ready = flat_object(ready=("boolean", "Always true. A node that is not ready responds with 503."))
        primary = flat_object(primary=("boolean", "Always true. For any other server the response is 503."))
        anything: dict[str, object] = {"type": "object"}
        start = {"from": "the position of an event: return the file's header, then the events from there on"}
        progress = {"progress": "true: with from_archive, respond after a second with the current step"}
        place = {"time": "find the first transaction at or after this Unix time", "gtid": "find this GTID"}
        return [
            Route("GET", "/", "Show the status page", self._page, media="text/html"),
            Route("GET", "/livez", "Check that the process is alive", self._livez, live),
            Route("GET", "/readyz", "Check that this node can serve replicas", self._readyz, ready),
            Route("GET", "/metrics", "Get metrics in Prometheus text format", self._metrics_text, media="text/plain"),
            Route("GET", "/openapi.json", "Get the OpenAPI document", self._openapi, anything),
            Route("GET", "/v1/status", "Get health, members, source, GTID sets, replicas and storage", self._status,
                  Status, query=_QUERY, who="all"),
            Route("GET", "/v1/history", "Get the last hour of throughput and lag", self._last_hour, list[Moment],
                  query=_ALONE, who="all"),
            Route("GET", "/v1/archive", "Get the archive's recoverable time range and errors", self._archive,
                  Archived, query=_ALONE, who="leader"),
            Route("POST", "/v1/init", "Bootstrap a new cluster on this node", self._init, Founded, bodies.Birth,
                  query=progress),
            Route("GET", "/v1/members", "List the members", self._list_members, list[Member], query=_ALONE,
                  who="all"),
            Route("POST", "/v1/members", "Add a member", self._add_member, list[Member], bodies.NewMember,
                  who="leader"),
            Route("DELETE", "/v1/members/{name}", "Remove a member", self._remove_member, who="leader"),
            Route("POST", "/v1/leader/transfer", "Transfer leadership", self._transfer, new_leader,
                  bodies.Transfer, who="leader"),
            Route("GET", "/v1/source", "Get the source's settings and replication status", self._source, SourceDetails,
                  who="leader"),
            Route("PUT", "/v1/source", "Change the source's settings", self._set_source, SourceDetails,
                  bodies.SourceChanges, who="leader"),
            Route("POST", "/v1/source/stop", "Stop replication from the source", self._stop_source, who="leader"),
            Route("POST", "/v1/source/start", "Resume replication from the source", self._start_source, who="leader"),
            Route("POST", "/v1/source/switch", "Replicate from another server, after checking its GTID sets",
                  self._switch_source, SourceDetails, bodies.Switch, who="leader"),
            Route("GET", "/v1/source/primary", "Get the server that takes writes, and the candidates for promotion",
                  self._primary, Primary, who="leader"),
            Route("GET", "/v1/source/primary/{server}", "Check that HOST:PORT is the server to write to: 200 or 503",
                  self._is_primary, primary),
            Route("POST", "/v1/source/promote", "Promote a candidate: switchover or failover", self._promote, Promoted,
                  bodies.Promotion, who="leader"),
            Route("POST", "/v1/source/readmit", "Make a former source a replica of the cluster", self._readmit,
                  body=bodies.Readmission, who="leader"),
            Route("GET", "/v1/replicas", "List the replicas", self._replicas, list[Replica], query=_QUERY, who="all"),
            Route("DELETE", "/v1/replicas/{id}", "Disconnect a replica", self._kill_replica, query=_AWAY, who="all"),
            Route("GET", "/v1/binlogs", "List the binlog files", self._binlogs, list[Binlog]),
            Route("GET", "/v1/binlogs/find", "Find a transaction's position by time or GTID", self._find, Found,
                  query=place),
            Route("POST", "/v1/binlogs/purge", "Purge old binlog files", self._purge, Purged, bodies.PurgeOrder,
                  who="leader"),
            Route("POST", "/v1/verify", "Check this node's log for corruption: JSON lines of progress, then the report",
                  self._verify, media=LINES),
            Route("POST", "/v1/verify/mend", "Repair a corrupt segment with a copy from another node",
                  self._mend, Mended, bodies.MendOrder),
            Route("GET", "/v1/binlogs/{name}", "Download a binlog file as the source wrote it", self._binlog,
                  query=start, media=BINLOG),
        ]  # fmt: skip

    # Routes without a token

    async def _page(self, _request: web.Request) -> web.Response:
        return web.Response(body=page.document(), content_type="text/html", charset="utf-8", headers=page.HEADERS)

    async def _livez(self, _request: web.Request) -> web.Response:
        return web.json_response({"live": True})

    async def _readyz(self, _request: web.Request) -> web.Response:
        readiness = await self._probe(self._node.readiness)
        if readiness.ready:
            return web.json_response({"ready": True})
        reasons = list(readiness.reasons)
        return problem(
            HTTPStatus.SERVICE_UNAVAILABLE, "; ".join(reasons), title="Not ready", ready=False, reasons=reasons
        )

    async def _probe(self, look: Callable[[], _T]) -> _T:
        """Run a health check in the probe threads, so that it does not queue behind requests that wait for peers."""
        return await asyncio.get_running_loop().run_in_executor(self._probe_threads, look)

    async def _metrics_text(self, _request: web.Request) -> web.Response:
        """Serve the metrics. Scrapes need no token, so waiting ones share one collection that starts after them."""
        asked = time.monotonic()
        async with self._exposing:
            begun, text = self._exposed
            if begun < asked:
                begun = time.monotonic()
                text = await self._probe(self._metrics.exposition)
                self._exposed = (begun, text)
        return web.Response(body=text, headers={"Content-Type": CONTENT_TYPE})

    async def _openapi(self, _request: web.Request) -> web.Response:
        return web.json_response(document(self.routes(), secured=self._token is not None))

    # Routes that merge all nodes

    async def _status(self, request: web.Request) -> web.Response:
        return web.json_response(await self._asked_status(request))

    async def _last_hour(self, request: web.Request) -> web.Response:
        own: object = adapter(list[Moment]).dump_python(self._history.moments(), mode="json")
        if HOP in request.headers or request.query.get("local") == "true":
            return web.json_response(own)
        members = (await asyncio.to_thread(self._node.status)).members
        told, _ = await self._peers.ask_all(request, members, "/v1/history?local=true")
        return web.json_response(
            merged([own, *(answer for status, answer in told.values() if status == HTTPStatus.OK)])
        )

    async def _archive(self, request: web.Request) -> web.Response:
        told = (await self._asked_status(request))["archive"]
        return web.json_response(adapter(Archived).dump_python(Archived(), mode="json") if told is None else told)

    async def _list_members(self, request: web.Request) -> web.Response:
        return web.json_response((await self._asked_status(request))["members"])

    async def _replicas(self, request: web.Request) -> web.Response:
        return web.json_response((await self._asked_status(request))["replicas"])

    async def _asked_status(self, request: web.Request) -> dict[str, object]:
        alone = HOP in request.headers or request.query.get("local") == "true"
        return await self._status_of_all(request, alone=alone, remembered=request.query.get("all") == "true")

    async def _status_of_all(self, request: web.Request, *, alone: bool, remembered: bool) -> dict[str, object]:
        """Return the status as JSON. ``alone`` skips the other nodes; ``remembered`` adds disconnected replicas."""
        status = await asyncio.to_thread(self._node.status)
        status = replace(status, verdict=judge(status))
        if remembered or not alone:  # the cluster's health depends on refused replicas
            left = await asyncio.to_thread(self._node.remembered)
            status = replace(status, replicas=[*status.replicas, *left])
        local: dict[str, object] = adapter(Status).dump_python(status, mode="json")
        if alone:
            return local
        told, silent = await self._peers.ask_all(request, status.members, "/v1/status?local=true&all=true")
        leaders = await asyncio.to_thread(self._node.leaders_verdict) if status.leader in silent else None
        merged = put_together(local, status.leader, told, silent, leaders)
        if not remembered and isinstance(merged["replicas"], list):
            merged["replicas"] = [one for one in merged["replicas"] if one.get("connected", True)]
        return merged

    async def _kill_replica(self, request: web.Request) -> web.Response:
        replica, away = request.match_info["id"], request.query.get("away") == "true"
        what = "disconnected" if away else "connected"
        found = await asyncio.to_thread(self._node.forget_replica if away else self._node.kill_replica, replica)
        silent: list[str] = []
        if HOP not in request.headers:
            members = (await asyncio.to_thread(self._node.status)).members
            told, unheard = await self._peers.ask_all(request, members, request.raw_path, request.method)
            found = found or any(status == HTTPStatus.NO_CONTENT for status, _ in told.values())
            answers = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_FOUND)
            silent = sorted([*unheard, *(name for name, (status, _) in told.items() if status not in answers)])
        if found:
            return web.Response(status=HTTPStatus.NO_CONTENT)
        if silent:
            text = f"no {what} replica {replica!r} was found, but {', '.join(silent)} did not respond"
            return problem(HTTPStatus.BAD_GATEWAY, f"{text}: it may be there, try again", silent=silent)
        return problem(HTTPStatus.NOT_FOUND, f"there is no {what} replica {replica!r}", silent=silent)

    # Routes about this node

    async def _binlogs(self, _request: web.Request) -> web.Response:
        return _json(adapter(list[Binlog]).dump_json(list(await asyncio.to_thread(self._node.binlogs))))

    async def _find(self, request: web.Request) -> web.Response:
        moment, gtid = request.query.get("time"), request.query.get("gtid")
        if (moment is None) == (gtid is None):
            return problem(HTTPStatus.BAD_REQUEST, "expected one of time and gtid")
        if moment is not None and not (moment.isdecimal() and len(moment) <= 18):
            return problem(HTTPStatus.BAD_REQUEST, f"time={moment}: expected seconds since 1970, a whole number")
        place = await self._carry_out(request, lambda: self._node.find(None if moment is None else int(moment), gtid))
        return _json(adapter(Found).dump_json(place))

    async def _binlog(self, request: web.Request) -> web.StreamResponse:
        name, start = request.match_info["name"], request.query.get("from", "4")
        if not start.isdecimal() or len(start) > 18:
            return problem(HTTPStatus.BAD_REQUEST, f"from={start}: expected the position of an event, a number")
        try:
            pieces = await asyncio.to_thread(self._node.binlog, name, int(start))
        except LaterError as error:
            return problem(HTTPStatus.SERVICE_UNAVAILABLE, str(error))
        answer = web.StreamResponse(headers={"Content-Type": BINLOG})
        await answer.prepare(request)
        try:
            while (piece := await asyncio.to_thread(_next, pieces)) is not None:
                await answer.write(piece)
        except LaterError as error:
            logger.warning("the download of %s was aborted: %s", name, error)
            if request.transport is not None:
                request.transport.abort()  # a clean close would look like the end of the file
            return answer
        await answer.write_eof()
        return answer

    async def _init(self, request: web.Request) -> web.StreamResponse:
        order = await bodies.read_body(request, bodies.Birth)
        if order.from_this_log and order.model_fields_set - {"from_this_log"}:
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, "from_this_log cannot be combined with other fields")
        if order.archive is not None and not order.from_archive:
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, "archive requires from_archive")

        def found() -> Founded:
            if order.from_archive and request.query.get("progress") == "true":
                return self._node.begin_from_archive(order, _PROGRESS_SECONDS)
            if order.from_archive:
                return self._node.begin_from_archive(order)
            orders = self._orders
            born = (
                orders.begin_from_log()
                if order.from_this_log
                else orders.begin_cluster(order.cluster_id, order.disk, order.voters)
            )
            return Founded(born.cluster_id, str(born.disk), warnings=born.warnings)

        return _json(adapter(Founded).dump_json(await self._carry_out(request, found)))

    async def _mend(self, request: web.Request) -> web.StreamResponse:
        order = await bodies.read_body(request, bodies.MendOrder)
        return _json(adapter(Mended).dump_json(await self._carry_out(request, lambda: self._node.mend(order.segment))))

    async def _verify(self, request: web.Request) -> web.StreamResponse:
        """Verify the log in a subprocess, which is killed when the request ends."""
        if self._verifying:
            return problem(HTTPStatus.CONFLICT, "this node's log is already being verified: wait for that to finish")
        self._verifying = True
        command = [sys.executable, "-m", "kingbus_node.store.verify", str(self._node.log_directory)]
        try:
            process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE, limit=1 << 20)
            try:
                return await self._report(request, process)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
        finally:
            self._verifying = False

    async def _report(self, request: web.Request, process: asyncio.subprocess.Process) -> web.StreamResponse:
        answer = web.StreamResponse(headers={"Content-Type": LINES})
        await answer.prepare(request)
        output = process.stdout
        line = b""
        while output is not None and (following := await output.readline()):
            line = following
            await answer.write(line)
        if await process.wait():
            await answer.write(b'{"error": "verification failed before the end of the log; see the node\'s output"}\n')
        else:
            self._node.found(json.loads(line)["damages"])
        await answer.write_eof()
        return answer

    # Routes that are forwarded to the leader

    async def _add_member(self, request: web.Request) -> web.StreamResponse:
        new = await bodies.read_body(request, bodies.NewMember)
        await self._carry_out(request, lambda: self._orders.add_member(new.name, new.address, new.role, new.priority))
        return await self._list_members(request)

    async def _remove_member(self, request: web.Request) -> web.StreamResponse:
        return await self._order(request, lambda: self._orders.remove_member(request.match_info["name"]))

    async def _transfer(self, request: web.Request) -> web.StreamResponse:
        to = (await bodies.read_body(request, bodies.Transfer)).to
        return web.json_response({"leader": await self._carry_out(request, lambda: self._orders.transfer(to))})

    async def _source(self, _request: web.Request) -> web.StreamResponse:
        """Return the source's details. Avoids the command threads, which may all be blocked for a long time."""
        return _json(adapter(SourceDetails).dump_json(await asyncio.to_thread(lambda: self._orders.source())))

    async def _set_source(self, request: web.Request) -> web.StreamResponse:
        changes = (await bodies.read_body(request, bodies.SourceChanges)).changes()
        details = await self._carry_out(request, lambda: self._orders.set_source(changes))
        return _json(adapter(SourceDetails).dump_json(details))

    async def _stop_source(self, request: web.Request) -> web.StreamResponse:
        return await self._order(request, lambda: self._orders.stop_source())

    async def _start_source(self, request: web.Request) -> web.StreamResponse:
        return await self._order(request, lambda: self._orders.start_source())

    async def _switch_source(self, request: web.Request) -> web.StreamResponse:
        order = await bodies.read_body(request, bodies.Switch)
        details = await self._carry_out(
            request,
            lambda: self._orders.switch_source(
                order.changes(), force=order.force, accept_purged=order.accept_purged, begin_anew=order.begin_anew
            ),
        )
        return _json(adapter(SourceDetails).dump_json(details))

    async def _primary(self, _request: web.Request) -> web.StreamResponse:
        return _json(adapter(Primary).dump_json(await asyncio.to_thread(lambda: self._orders.primary())))

    async def _is_primary(self, request: web.Request) -> web.Response:
        """Answer a load balancer's frequent health check from local state, without contacting the leader."""
        server = request.match_info["server"]
        if await self._probe(lambda: self._node.is_primary(server)):
            return web.json_response({"primary": True})
        text = f"{server} is not the server to write to, according to {self._name}"
        return problem(HTTPStatus.SERVICE_UNAVAILABLE, text, title="Not the primary", primary=False)

    async def _promote(self, request: web.Request) -> web.StreamResponse:
        order = await bodies.read_body(request, bodies.Promotion)
        promoted = await self._carry_out(
            request, lambda: self._orders.promote(order.to, lossy=order.accept_loss, rehearse=order.dry_run)
        )
        return _json(adapter(Promoted).dump_json(promoted))

    async def _readmit(self, request: web.Request) -> web.StreamResponse:
        order = await bodies.read_body(request, bodies.Readmission)
        return await self._order(request, lambda: self._orders.readmit(order.server))

    async def _purge(self, request: web.Request) -> web.StreamResponse:
        order = await bodies.read_body(request, bodies.PurgeOrder)
        if (order.to is None) == (order.before is None):
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, "expected one of to and before")
        if order.keep_archived:
            return await self._free_disk(request, order)
        files = await asyncio.to_thread(self._node.binlogs)
        done = await self._carry_out(request, lambda: self._orders.purge(order.to, order.before, dry_run=order.dry_run))
        purged = (await asyncio.to_thread(self._node.status)).gtid.purged
        if done is None or not done.purged:
            return _json(adapter(Purged).dump_json(Purged(0, None, purged, held=0 if done is None else done.held)))
        gone = list(itertools.takewhile(lambda file: file.name != done.oldest, files))
        told = Purged(
            done.purged,
            done.oldest,
            purged,
            held=done.held,
            names=[file.name for file in gone],
            bytes=sum(file.size for file in gone),
        )
        answer: dict[str, object] = adapter(Purged).dump_python(told, mode="json")
        status = await self._status_of_all(request, alone=False, remembered=True)
        answer |= {"cut_off": cut_off(status, gone), "silent": status["silent"], "archive": _archive_url(status)}
        return web.json_response(answer)

    async def _free_disk(self, request: web.Request, order: bodies.PurgeOrder) -> web.StreamResponse:
        free = partial(self._orders.free_disk, order.to, order.before, dry_run=order.dry_run)
        freed = await self._carry_out(request, free)
        purged = (await asyncio.to_thread(self._node.status)).gtid.purged
        url = _archive_url(await self._status_of_all(request, alone=False, remembered=False))
        return _json(adapter(Purged).dump_json(Purged(0, None, purged, archive=url, freed_bytes=freed)))

    async def _order(self, request: web.Request, work: Callable[[], None]) -> web.StreamResponse:
        await self._carry_out(request, work)
        return web.Response(status=HTTPStatus.NO_CONTENT)

    async def _carry_out(self, request: web.Request, work: Callable[[], _T]) -> _T:
        """Run a slow command, retrying while there is no leader, as just after a start or during an election. It must
        start soon and while its client is connected, or not at all: a late start could undo a newer command.
        """
        deadline = time.monotonic() + _BEGIN_SECONDS
        leaderless: LeaderlessError | None = None

        def begin() -> _T:
            if request.transport is None or time.monotonic() > deadline:
                raise leaderless or Declined(
                    HTTPStatus.SERVICE_UNAVAILABLE, "too many commands are running: nothing was done", later=True
                )
            return work()

        while True:
            try:
                return await asyncio.get_running_loop().run_in_executor(self._order_threads, begin)
            except LeaderlessError as error:
                if time.monotonic() + _AGAIN_SECONDS > deadline:
                    raise
                leaderless = error  # still the reason, if the retry starts too late
            await asyncio.sleep(_AGAIN_SECONDS)

    # Authorization

    @web.middleware
    async def _authorised(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self._token is not None and request.path.startswith(PROTECTED):
            refused = await asyncio.to_thread(refusal, request, self._token)  # reads the token's file
        else:
            refused = refusal(request, None, self._advertised)  # inline, so that /livez never waits for a thread
        return await handler(request) if refused is None else refused


def _archive_url(status: dict[str, object]) -> str | None:
    archive = status["archive"]
    return archive.get("url") if isinstance(archive, dict) else None


def _next(pieces: Iterator[bytes]) -> bytes | None:
    return next(pieces, None)


def _json(body: bytes) -> web.Response:
    return web.Response(body=body, content_type="application/json")
