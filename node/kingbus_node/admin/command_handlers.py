"""The HTTP handlers for commands and searches. They may wait a minute for a quorum, so they have their own threads."""

import asyncio
import contextvars
import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from http import HTTPStatus

from aiohttp import web

from kingbus_node.admin import bodies
from kingbus_node.admin.backend import NodeBackend
from kingbus_node.admin.commands import AdminCommands
from kingbus_node.admin.peers import stranded_replicas
from kingbus_node.admin.problems import problem
from kingbus_node.admin.query_handlers import QueryHandlers
from kingbus_node.admin.request_parsing import read_body, read_query
from kingbus_node.admin.responses import json_response, typed_response
from kingbus_node.api.binlogs import BinlogPosition, PurgeResult, RepairResult
from kingbus_node.api.cluster import BootstrapResult, ConfigStatus
from kingbus_node.api.failover import MAX_ERRANT_BYTES, DrainResult, Primary, PromotionResult, RejoinCheck, SavedErrant
from kingbus_node.api.replicas import Serving
from kingbus_node.api.source import SourceDetails
from kingbus_node.api.standby import HandOverResult, TakeoverResult
from kingbus_node.cluster.forwarding import LeaderlessError
from kingbus_node.util.adapters import to_json_value
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.typed_json import encode

_THREADS = 8
_START_TIMEOUT = 10.0
"""How long a command may wait for a thread and for a leader. A formerly standalone node may need 5 s to be elected."""
_RETRY_INTERVAL = 0.1
_PROGRESS_SECONDS = 1.0


class CommandHandlers:
    """The handlers that parse a request and run its command. They run in the server's event loop."""

    def __init__(self, node: NodeBackend, commands: AdminCommands, queries: QueryHandlers) -> None:
        self._node = node
        self._commands = commands
        self._queries = queries
        self._threads = ThreadPoolExecutor(_THREADS, "admin-command")

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)

    # Routes about this node

    async def find(self, request: web.Request) -> web.Response:
        when = request.query.get("time")
        gtid = request.query.get("gtid")
        if (when is None) == (gtid is None):
            return problem(HTTPStatus.BAD_REQUEST, "expected one of time and gtid")
        if when is not None and not (when.isdecimal() and len(when) <= 18):
            return problem(HTTPStatus.BAD_REQUEST, f"time={when}: expected seconds since 1970, a whole number")
        fraction = request.query.get("microseconds", "0")
        if not (fraction.isdecimal() and len(fraction) <= 6):
            return problem(HTTPStatus.BAD_REQUEST, f"microseconds={fraction}: expected a whole number below 1000000")
        timestamp = None if when is None else int(when) + int(fraction) / 1e6
        position = await self._run(request, lambda: self._node.find(timestamp, gtid))
        return typed_response(request, BinlogPosition, position)

    async def init(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.BootstrapRequest)
        forced = "force_new_cluster" if body.force_new_cluster else "from_this_log" if body.from_this_log else None
        if forced and body.model_fields_set - {"force_new_cluster", "from_this_log"}:
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, f"{forced} cannot be combined with other fields")
        if body.archive is not None and not body.from_archive:
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, "archive requires from_archive")

        def bootstrap() -> BootstrapResult:
            reads_archive = body.from_archive or (body.continue_archive and self._node.archive is not None)
            if reads_archive and request.query.get("progress") == "true":
                return self._node.bootstrap_from_archive(body, _PROGRESS_SECONDS)
            if reads_archive:
                return self._node.bootstrap_from_archive(body)
            if forced:
                created = self._commands.bootstrap_from_log()
            else:
                created = self._commands.bootstrap(body.cluster_id, body.disk, body.voters)
            return BootstrapResult(created.cluster_id, str(created.incarnation), warnings=created.warnings)

        return typed_response(request, BootstrapResult, await self._run(request, bootstrap))

    async def reload(self, request: web.Request) -> web.Response:
        return typed_response(request, ConfigStatus, await self._run(request, self._node.reload))

    async def repair(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.RepairRequest)
        return typed_response(request, RepairResult, await self._run(request, lambda: self._node.repair(body.segment)))

    # Routes that are forwarded to the leader

    async def add_member(self, request: web.Request) -> web.Response:
        new = await read_body(request, bodies.NewMember)
        await self._run(request, lambda: self._commands.add_member(new.name, new.address, new.role, new.priority))
        return await self._queries.members(request)

    async def remove_member(self, request: web.Request) -> web.Response:
        return await self._run_no_content(request, lambda: self._commands.remove_member(request.match_info["name"]))

    async def transfer(self, request: web.Request) -> web.Response:
        to = (await read_body(request, bodies.Transfer)).to

        def transfer_and_warn() -> dict[str, str]:
            leader = self._commands.transfer(to)
            warning = self._commands.transfer_warning(leader)
            return {"leader": leader, "warning": warning} if warning else {"leader": leader}

        return web.json_response(await self._run(request, transfer_and_warn))

    async def set_places(self, request: web.Request) -> web.Response:
        places = (await read_body(request, bodies.PlacementRequest)).model_dump()["places"]
        return await self._run_no_content(request, lambda: self._commands.set_places(places))

    async def source(self, request: web.Request) -> web.Response:
        """Return the source's settings and status. Avoids the command threads, which may all be blocked for long."""
        return typed_response(request, SourceDetails, await asyncio.to_thread(self._commands.source))

    async def set_source(self, request: web.Request) -> web.Response:
        changes = (await read_body(request, bodies.SourceChanges)).changes()
        details = await self._run(request, lambda: self._commands.set_source(changes))
        return typed_response(request, SourceDetails, details)

    async def stop_source(self, request: web.Request) -> web.Response:
        return await self._run_no_content(request, self._commands.stop_source)

    async def start_source(self, request: web.Request) -> web.Response:
        return await self._run_no_content(request, self._commands.start_source)

    async def switch_source(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.Switch)
        reset_log = body.reset_log or body.begin_anew
        details = await self._run(
            request,
            lambda: self._commands.switch_source(
                body.changes(), force=body.force, accept_purged=body.accept_purged, reset_log=reset_log
            ),
        )
        return typed_response(request, SourceDetails, details)

    async def primary(self, request: web.Request) -> web.Response:
        return typed_response(request, Primary, await asyncio.to_thread(self._commands.primary))

    async def serving(self, request: web.Request) -> web.Response:
        return typed_response(request, Serving, await asyncio.to_thread(self._commands.serving))

    async def promote(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.Promotion)
        return typed_response(request, PromotionResult, await self._run(request, lambda: self._commands.promote(body)))

    async def take_over(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.TakeoverRequest)
        return typed_response(request, TakeoverResult, await self._run(request, lambda: self._commands.take_over(body)))

    async def hand_over(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.HandOverRequest)
        return typed_response(request, HandOverResult, await self._run(request, lambda: self._commands.hand_over(body)))

    async def drain(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.DrainRequest)
        return typed_response(request, DrainResult, await self._run(request, lambda: self._commands.drain(body)))

    async def rejoin(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.RejoinRequest)
        rejoin = self._commands.attach if body.provisioning else self._commands.rejoin
        return await self._run_no_content(request, lambda: rejoin(body.server))

    async def check_rejoin(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.RejoinCheckRequest)
        check = partial(self._commands.check_rejoin, body.server, body.identity, str(body.server_id))
        return typed_response(request, RejoinCheck, await self._run(request, check))

    async def record_comparison(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.ComparisonRequest)
        record = partial(
            self._commands.record_comparison,
            body.identity,
            body.seconds,
            equal=body.equal,
            clears_mark=body.clear_mark,
            uncopied=body.uncopied_accounts,
        )
        return await self._run_no_content(request, record)

    async def keep_errant(self, request: web.Request) -> web.Response:
        about = read_query(request, bodies.ErrantUpload)
        saved = SavedErrant(about.id, about.server, 0, int(time.time()), about.transactions, about.gtids, 0, None, ())
        if request.body_exists:
            if (request.content_length or MAX_ERRANT_BYTES + 1) > MAX_ERRANT_BYTES:
                raise web.HTTPRequestEntityTooLarge(MAX_ERRANT_BYTES, request.content_length or 0)
            with self._node.errant_files.temporary_file() as path:
                with path.open("wb") as file:
                    async for chunk in request.content.iter_any():
                        await asyncio.to_thread(file.write, chunk)
                    size = file.tell()
                file_id, archive, nodes = await self._run(request, lambda: self._node.errant_files.keep(path))
            saved = replace(saved, id=file_id, bytes=size, archive=archive, nodes=nodes)
        return await self._run_no_content(request, lambda: self._commands.list_errant(encode(saved)))

    async def dismiss_errant(self, request: web.Request) -> web.Response:
        return await self._run_no_content(request, lambda: self._commands.dismiss_errant(request.match_info["id"]))

    async def forget_filtered(self, request: web.Request) -> web.Response:
        return await self._run_no_content(request, lambda: self._commands.forget_filtered(request.match_info["id"]))

    async def purge(self, request: web.Request) -> web.Response:
        body = await read_body(request, bodies.PurgeRequest)
        if (body.to is None) == (body.before is None):
            return problem(HTTPStatus.UNPROCESSABLE_ENTITY, "expected one of to and before")
        if body.keep_archived:
            return await self._free_disk(request, body)
        files = await asyncio.to_thread(self._node.binlog_sizes)
        outcome = await self._run(request, lambda: self._commands.purge(body.to, body.before, dry_run=body.dry_run))
        purged = (await asyncio.to_thread(self._node.status)).gtid.purged
        if outcome is None or not outcome.purged:
            return typed_response(
                request, PurgeResult, PurgeResult(0, None, purged, held=0 if outcome is None else outcome.held)
            )
        removed = list(itertools.takewhile(lambda file: file.name != outcome.oldest, files))
        names = [file.name for file in removed]
        size = sum(file.size for file in removed)
        result = PurgeResult(outcome.purged, outcome.oldest, purged, held=outcome.held, names=names, bytes=size)
        response: dict[str, object] = to_json_value(PurgeResult, result)
        status = await self._queries.merged_status(request, local_only=False, disconnected=True)
        response |= {
            "cut_off": stranded_replicas(status, removed),
            "silent": status["silent"],
            "archive": _archive_url(status),
        }
        return json_response(request, response)

    async def _free_disk(self, request: web.Request, body: bodies.PurgeRequest) -> web.Response:
        free = partial(self._commands.free_disk, body.to, body.before, dry_run=body.dry_run)
        freed = await self._run(request, free)
        purged = (await asyncio.to_thread(self._node.status)).gtid.purged
        url = _archive_url(await self._queries.merged_status(request, local_only=False, disconnected=False))
        return typed_response(request, PurgeResult, PurgeResult(0, None, purged, archive=url, freed_bytes=freed))

    async def _run_no_content(self, request: web.Request, work: Callable[[], None]) -> web.Response:
        await self._run(request, work)
        return web.Response(status=HTTPStatus.NO_CONTENT)

    async def _run[T](self, request: web.Request, work: Callable[[], T]) -> T:
        """Run a command in a thread, retrying while there is no leader. The command is rejected unless it starts within
        `_START_TIMEOUT` and while its client is connected: a late start could undo a newer command.
        """
        deadline = time.monotonic() + _START_TIMEOUT
        context = contextvars.copy_context()  # it holds the audit entry
        leaderless: LeaderlessError | None = None

        def start() -> T:
            if request.transport is None or time.monotonic() > deadline:
                raise leaderless or CommandRejected(
                    "too many commands are running: nothing was done", Rejection.UNAVAILABLE, retryable=True
                )
            return work()

        while True:
            try:
                return await asyncio.get_running_loop().run_in_executor(self._threads, context.run, start)
            except LeaderlessError as error:
                if time.monotonic() + _RETRY_INTERVAL > deadline:
                    raise
                leaderless = error  # still the reason, if the retry starts too late
            await asyncio.sleep(_RETRY_INTERVAL)


def _archive_url(status: dict[str, object]) -> str | None:
    archive = status["archive"]
    return archive.get("url") if isinstance(archive, dict) else None
