"""The admin HTTP server: aiohttp in a thread of its own, with its own event loop, so that nothing else waits for it.

- ``/``, ``/livez``, ``/readyz``, ``/metrics`` and ``/openapi.json`` are open and say nothing that is private.
- Everything below ``/v1`` needs the bearer token when there is one: see ``auth``.
- Any node answers: it has the leader do what only the leader can do (`leader.by_leader`), and puts lists together from
  all nodes: see ``peers``.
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
from kingbus_node.admin.doors import Doors
from kingbus_node.admin.history import STEP, History, merged
from kingbus_node.admin.metrics import CONTENT_TYPE, Metrics
from kingbus_node.admin.openapi import Route, document
from kingbus_node.admin.peers import HOP, Peers, cut_off, put_together
from kingbus_node.admin.problems import Handler, keep_requests_out_of_the_log, problem, problems
from kingbus_node.admin.verdict import judge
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
from kingbus_node.config import Address, AdminSettings
from kingbus_node.leader.by_leader import LeaderlessError
from kingbus_node.leader.orders import Orders
from kingbus_node.leader.promotion import Primary, Promoted
from kingbus_node.leader.source_view import SourceDetails
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.errors import LaterError, StoreError
from kingbus_node.util import pem
from kingbus_node.util.adapters import adapter
from kingbus_node.util.declined import Declined
from kingbus_node.util.files import stamp
from kingbus_node.util.tokens import TokenError, TokenFile

logger = logging.getLogger(__name__)

_LOOK_SECONDS = 5.0
"""How often the certificate files are looked at."""

_ORDERS = 8
"""How many orders are carried out at a time. One may wait a minute for a quorum; what is only looked at must not."""

_BEGIN_SECONDS = 10.0
"""How long an order may wait for its turn, and for a leader: the disk of a node that was alone may take five seconds to
lead."""
_AGAIN_SECONDS = 0.1
_PROGRESS_SECONDS = 1.0

_PROBES = 2
"""Threads for probes and metrics."""

_HEADERS = 40
"""Of a request, 8 KiB each. Browsers send some 20."""

BINLOG = "application/octet-stream"
LINES = "application/x-ndjson"

_T = TypeVar("_T")
_ALONE = {"local": "true: only what this node knows, without asking the others"}
_QUERY = {"all": "true: also the replicas that are not connected now, as they were when they left"} | _ALONE
_AWAY = {"away": "true: forget a replica that is not connected instead, as it does not come back"}


STALE: Final = "Kingbus-Stale"
"""The header of answers by a node that may lack what the cluster has: why."""


class AdminError(Exception):
    """The admin server can't start; the text is for people."""


class AdminServer:
    """Serves the admin API of ``node`` from ``start()`` to ``stop()``."""

    def __init__(self, settings: AdminSettings, name: str, node: Node, orders: Orders, metrics: Metrics) -> None:
        """``name``: the node's."""
        self._settings = settings
        self._name = name
        self._node = node
        self._orders = orders
        self._metrics = metrics
        self._token = None if settings.token_file is None else TokenFile(settings.token_file)
        self._advertised = (settings.advertise or "").partition("://")[2]
        self._doors = Doors()
        self._exposing = asyncio.Lock()
        self._exposed = (0.0, b"")  # when the metrics were looked at, and what there was
        self._peers: Peers
        self._history = History()
        self._verifying = False
        self._order_threads = ThreadPoolExecutor(_ORDERS, "admin-order")  # asyncio's own threads are for looks
        self._probe_threads = ThreadPoolExecutor(_PROBES, "admin-probe")  # whatever others wait for
        self._loop: asyncio.AbstractEventLoop | None = None  # while the server answers
        self._thread = threading.Thread(target=self._run, name="admin", daemon=True)
        self._started = threading.Event()
        self._failure: BaseException | None = None
        self._address: Address | None = None
        self._stop = asyncio.Event()

    @property
    def address(self) -> Address:
        """Where it listens, with the real port when the configuration said 0. Only after ``start()``."""
        if self._address is None:
            raise RuntimeError("the admin server has not been started")
        return self._address

    def start(self) -> None:
        """Listen, and return when the server answers. Raises ``AdminError`` when it can't."""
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
            logger.warning("whoever reads along on the way to the admin API gets its token: admin.tls is not set")

    def stop(self, timeout: float = 5.0) -> None:
        """Finish what is being answered, then end the thread."""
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
        """New connections use what the files hold now: certificates are renewed while the node runs."""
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
                    # Tried elsewhere first: a certificate without its key would leave the context without either.
                    pem.load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), settings.cert, settings.key)
                    pem.load_certificate(tls, settings.cert, settings.key)
                if peer_tls is not None and settings.ca is not None:
                    pem.load_ca(peer_tls, settings.ca)
            except (OSError, ssl.SSLError) as error:
                logger.warning("admin.tls: the files have changed, but can't be used: %s", error)
            else:
                seen = now
                logger.info("admin.tls: loaded the changed files")

    async def _remember(self) -> None:
        while True:
            try:
                status, counters = await asyncio.to_thread(lambda: (self._node.status(), self._node.counters()))
                self._history.note(status, counters, self._metrics.commits())
            except (OSError, StoreError, ConsensusError, RuntimeError) as error:  # RuntimeError: no thread is left
                # Whoever asks for the status is told; the plots have a gap.
                logger.debug("nothing to remember of this moment: %s", error)
            await asyncio.sleep(STEP)

    def _peer_tls(self) -> ssl.SSLContext | None:
        """How the other nodes' certificates are verified; None: by the system's authorities."""
        ca = self._settings.tls.ca
        return None if ca is None else pem.client_context(ca)

    async def _mark_stale(self, _request: web.Request, response: web.StreamResponse) -> None:
        """Who is cut off, or in no cluster yet, knows only what it holds: others are to be asked, if there are."""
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
        """All that is served."""
        new_leader: dict[str, object] = {"type": "object", "properties": {"leader": {"type": "string"}}}
        anything: dict[str, object] = {"type": "object"}
        start = {"from": "position of an event: the file's head, then from there on"}
        progress = {"progress": "true: with from_archive, answer every second with the current step"}
        place = {"time": "Unix time: the first transaction of then or later", "gtid": "the one with this GTID"}
        return [
            Route("GET", "/", "The status page", self._page, media="text/html"),
            Route("GET", "/livez", "Whether the process is alive", self._livez, anything),
            Route("GET", "/readyz", "Whether replicas should be sent here", self._readyz, anything),
            Route("GET", "/metrics", "Metrics in Prometheus' text format", self._metrics_text, media="text/plain"),
            Route("GET", "/openapi.json", "This description", self._openapi, anything),
            Route("GET", "/v1/status", "Members, source, GTID sets, replicas, storage", self._status, Status,
                  query=_QUERY, who="all"),
            Route("GET", "/v1/history", "The last hour, as those who led remember it", self._last_hour, list[Moment],
                  query=_ALONE, who="all"),
            Route("GET", "/v1/archive", "Up to which moment binlogs are stored beyond the disks", self._archive,
                  Archived, query=_ALONE, who="leader"),
            Route("POST", "/v1/init", "Begin a new cluster on this node", self._init, Founded, bodies.Birth,
                  query=progress),
            Route("GET", "/v1/members", "The members of the cluster", self._list_members, list[Member], query=_ALONE,
                  who="all"),
            Route("POST", "/v1/members", "Add a member", self._add_member, list[Member], bodies.NewMember,
                  who="leader"),
            Route("DELETE", "/v1/members/{name}", "Remove a member", self._remove_member, who="leader"),
            Route("POST", "/v1/leader/transfer", "Hand the leadership over", self._transfer, new_leader,
                  bodies.Transfer, who="leader"),
            Route("GET", "/v1/source", "The source: its settings and how it goes", self._source, SourceDetails,
                  who="leader"),
            Route("PUT", "/v1/source", "Change settings of the source", self._set_source, SourceDetails,
                  bodies.SourceChanges, who="leader"),
            Route("POST", "/v1/source/stop", "Read no more until it is started", self._stop_source, who="leader"),
            Route("POST", "/v1/source/start", "Read again", self._start_source, who="leader"),
            Route("POST", "/v1/source/switch", "Read from another server, once it is known to hold all that is needed",
                  self._switch_source, SourceDetails, bodies.Switch, who="leader"),
            Route("GET", "/v1/source/primary", "The server that clients write to, and who could take its place",
                  self._primary, Primary, who="leader"),
            Route("GET", "/v1/source/primary/{server}", "200 if clients are to write to HOST:PORT, else 503",
                  self._is_primary, anything),
            Route("POST", "/v1/source/promote", "Have another server take the source's place", self._promote, Promoted,
                  bodies.Promotion, who="leader"),
            Route("POST", "/v1/source/readmit", "Have a former source replicate from the cluster", self._readmit,
                  body=bodies.Readmission, who="leader"),
            Route("GET", "/v1/replicas", "Connections that receive the binlog", self._replicas, list[Replica],
                  query=_QUERY, who="all"),
            Route("DELETE", "/v1/replicas/{id}", "End a replica's connections", self._kill_replica, query=_AWAY,
                  who="all"),
            Route("GET", "/v1/binlogs", "Binlog files that are served", self._binlogs, list[Binlog]),
            Route("GET", "/v1/binlogs/find", "Where a transaction begins, by time or by GTID", self._find, Found,
                  query=place),
            Route("POST", "/v1/binlogs/purge", "Drop old binlog files", self._purge, Purged, bodies.PurgeOrder,
                  who="leader"),
            Route("POST", "/v1/verify", "Read this node's log again: JSON in lines, the last is the report",
                  self._verify, media=LINES),
            Route("POST", "/v1/verify/mend", "Fetch a damaged segment of this node's log from another node",
                  self._mend, Mended, bodies.MendOrder),
            Route("GET", "/v1/binlogs/{name}", "A binlog file, as its source wrote it", self._binlog, query=start,
                  media=BINLOG),
        ]  # fmt: skip

    # -- open to all -----------------------------------------------------------------------------------------------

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
        """What says whether a node is well must not wait for those who ask another one."""
        return await asyncio.get_running_loop().run_in_executor(self._probe_threads, look)

    async def _metrics_text(self, _request: web.Request) -> web.Response:
        """Anybody may ask, as often as he likes. Whoever waits gets what was begun after he asked, once for all."""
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

    # -- of all nodes ----------------------------------------------------------------------------------------------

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
        """``alone``: of this node only. ``remembered``: with the replicas that were connected."""
        status = await asyncio.to_thread(self._node.status)
        status = replace(status, verdict=judge(status))
        if remembered or not alone:  # the verdict of all wants to know who was refused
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
        what = "away" if away else "connected"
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
            text = f"no replica {replica!r} is {what}, say the nodes that answered, and {', '.join(silent)} did not"
            return problem(HTTPStatus.BAD_GATEWAY, f"{text}: it may be there, try again", silent=silent)
        return problem(HTTPStatus.NOT_FOUND, f"no replica {replica!r} is {what}", silent=silent)

    # -- of this node ----------------------------------------------------------------------------------------------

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
            logger.warning("the download of %s was cut off: %s", name, error)
            if request.transport is not None:
                request.transport.abort()  # a regular end would pass for the end of the file
            return answer
        await answer.write_eof()
        return answer

    async def _init(self, request: web.Request) -> web.StreamResponse:
        order = await bodies.read_body(request, bodies.Birth)
        if order.from_this_log and order.model_fields_set - {"from_this_log"}:
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, "expected nothing else beside from_this_log")
        if order.archive is not None and not order.from_archive:
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, "expected from_archive beside archive")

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
        """In a process of its own, which ends with the request."""
        if self._verifying:
            return problem(HTTPStatus.CONFLICT, "this node's log is being verified already")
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
            await answer.write(b'{"error": "the log could not be read to its end; the node\'s log says why"}\n')
        else:
            self._node.found(json.loads(line)["damages"])
        await answer.write_eof()
        return answer

    # -- by the leader ---------------------------------------------------------------------------------------------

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
        """Not one of the threads for orders: some may wait there for long."""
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
        """For load balancers, which ask all the time: of what this node knows."""
        server = request.match_info["server"]
        if await self._probe(lambda: self._node.is_primary(server)):
            return web.json_response({"primary": True})
        text = f"{server} is not the server to write to, as far as {self._name} knows"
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
        """Something that may take long. Just after a start, or a leader's end, nobody shall have to order twice; but it
        begins soon, and while somebody waits for it, or not at all: it must not undo what is ordered later.
        """
        deadline = time.monotonic() + _BEGIN_SECONDS

        def begin() -> _T:
            if request.transport is None or time.monotonic() > deadline:
                raise Declined(
                    HTTPStatus.SERVICE_UNAVAILABLE, "too much was asked for at once: nothing was done", later=True
                )
            return work()

        while True:
            try:
                return await asyncio.get_running_loop().run_in_executor(self._order_threads, begin)
            except LeaderlessError:
                if time.monotonic() + _AGAIN_SECONDS > deadline:
                    raise
            await asyncio.sleep(_AGAIN_SECONDS)

    # -- who may ask -----------------------------------------------------------------------------------------------

    @web.middleware
    async def _authorised(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if self._token is not None and request.path.startswith(PROTECTED):
            refused = await asyncio.to_thread(refusal, request, self._token)  # reads the token's file
        else:
            refused = refusal(request, None, self._advertised)  # at once: a probe of the process waits for no thread
        return await handler(request) if refused is None else refused


def _archive_url(status: dict[str, object]) -> str | None:
    archive = status["archive"]
    return archive.get("url") if isinstance(archive, dict) else None


def _next(pieces: Iterator[bytes]) -> bytes | None:
    return next(pieces, None)


def _json(body: bytes) -> web.Response:
    return web.Response(body=body, content_type="application/json")
