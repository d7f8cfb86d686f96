"""The admin HTTP server. It runs aiohttp in its own thread and event loop, so it never blocks the rest of the node.

- The status page's document, the probes and the metrics need no token. For the other routes, see ``auth``.
- Any node accepts any request. It forwards commands to the leader (`cluster.forwarding`), and merges lists from all
  nodes (``peers``).
- ``routes`` lists the operations. Errors are RFC 9457 problem details: see ``error_middleware``.
"""

import asyncio
import itertools
import logging
import ssl
import threading
from typing import Final

from aiohttp import web

from kingbus_node.admin import routes
from kingbus_node.admin.auth import Access, AccessControl
from kingbus_node.admin.backend import NodeBackend
from kingbus_node.admin.command_handlers import CommandHandlers
from kingbus_node.admin.commands import AdminCommands
from kingbus_node.admin.connection_limit import ConnectionLimiter
from kingbus_node.admin.history import SAMPLE_INTERVAL, History
from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.openapi import BINLOG, Route
from kingbus_node.admin.peers import Peers
from kingbus_node.admin.problems import Handler, error_middleware, mute_bad_request_logs
from kingbus_node.admin.query_handlers import QueryHandlers
from kingbus_node.admin.request_audit import RefusalLog, run_audited
from kingbus_node.admin.verify import VerifyHandler
from kingbus_node.config.schema import AdminSettings
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.errors import StoreError
from kingbus_node.util import pem
from kingbus_node.util.addresses import Address
from kingbus_node.util.reloading import ReloadingFile
from kingbus_node.util.tokens import TokenError

logger = logging.getLogger(__name__)

_TLS_POLL_INTERVAL = 5.0
_MAX_HEADERS = 40  # per request, of up to 8 KiB each; browsers send about 20
STALE_HEADER: Final = "Kingbus-Stale"  # the response header that says why this node's data may be out of date


class AdminError(Exception):
    """The admin server cannot start. The message is for the administrator."""


class AdminServer:
    """The server of the admin API of ``node``, whose name is ``name``."""

    def __init__(
        self, settings: AdminSettings, name: str, node: NodeBackend, commands: AdminCommands, metrics: Metrics
    ) -> None:
        self._settings = settings
        self._name = name
        self._node = node
        self._metrics = metrics
        self.access = AccessControl(settings)
        self._routes: dict[web.AbstractRoute, Route] = {}
        self._refusals = RefusalLog()
        self._limiter = ConnectionLimiter()
        self._peers: Peers
        self._history = History()
        self._queries = QueryHandlers(node, metrics, self._history, lambda: self._peers)
        self._commands = CommandHandlers(node, commands, self._queries)
        self._verifier = VerifyHandler(node)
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
            if self.access.admin_token is not None:
                self.access.admin_token.read()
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
        """Give running requests a short time to finish, and wait up to `timeout` seconds for the thread to end."""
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
        mute_bad_request_logs()
        runner = web.AppRunner(
            self._application(),
            access_log=None,
            shutdown_timeout=2.0,
            max_headers=_MAX_HEADERS,
            auto_decompress=False,  # aiohttp would expand even the body of a refused request, without a limit
        )
        files = self._settings.tls
        tls = None if files.cert is None else ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        peer_tls = pem.client_context(files.ca) if files.ca or files.cert else None
        paths = [path for path in (files.cert, files.key, files.ca) if path is not None]
        certificates = ReloadingFile(paths, lambda: self._load_tls(tls, peer_tls), OSError, "admin.tls", logger)
        self._peers = Peers(self._name, peer_tls)
        try:
            await runner.setup()
            listen = self._settings.listen
            assert runner.server is not None  # after setup
            self._address = Address(listen.host, self._limiter.open(runner.server, tls, listen.host, listen.port))
            self._loop = asyncio.get_running_loop()
            self._started.set()
            tasks = [asyncio.create_task(self._record_history())]
            if tls is not None:
                tasks.append(asyncio.create_task(_poll(certificates)))
            await self._stop.wait()
            for task in tasks:
                task.cancel()
        finally:
            await self._limiter.close()
            await runner.cleanup()
            await self._peers.close()
            self._refusals.end_window()
            self._commands.close()
            self._queries.close()

    def _load_tls(self, tls: ssl.SSLContext | None, peer_tls: ssl.SSLContext | None) -> None:
        """Load the TLS files into the live contexts. They apply to new connections."""
        files = self._settings.tls
        if tls is not None and files.cert is not None:
            # Load into a scratch context first: a mismatched key would leave the live one unusable.
            pem.load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files.cert, files.key)
            pem.load_certificate(tls, files.cert, files.key)
        if peer_tls is not None and files.ca is not None:
            pem.load_ca(peer_tls, files.ca)

    async def _record_history(self) -> None:
        while True:
            try:
                status, counters = await asyncio.to_thread(lambda: (self._node.status(), self._node.counters()))
                self._history.record(status, counters, self._metrics.commits())
            except (OSError, StoreError, ConsensusError, RuntimeError) as error:  # RuntimeError: out of threads
                # Status requests report this error themselves. The plots just have a gap.
                logger.debug("cannot record a history sample: %s", error)
            await asyncio.sleep(SAMPLE_INTERVAL)

    async def _mark_stale(self, _request: web.Request, response: web.StreamResponse) -> None:
        """Mark the responses of a node without quorum contact or without a cluster, so that clients try another."""
        reason = self._node.stale_reason()
        if reason is not None:
            response.headers[STALE_HEADER] = " ".join(str(reason).split()).encode("ascii", "replace").decode()

    @web.middleware
    async def _authorize(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        route = self._routes.get(request.match_info.route)
        needed = _needed_access(request, route)
        granted = Access.PUBLIC
        if needed is not Access.PUBLIC:  # /livez never waits for a thread
            self._node.check_responsive()  # first, because all threads may be waiting for the disk
            granted = await self.access.granted(request, needed)
        refused = self.access.refusal(request, needed, granted)
        if refused is not None:
            if needed is Access.ADMIN or "Authorization" in request.headers:  # the status page first tries without
                self._refusals.add(request, route, refused.status)
            return refused
        if route is not None and route.is_audited:
            return await run_audited(request, route, handler)
        return await handler(request)

    def _application(self) -> web.Application:
        application = web.Application(
            middlewares=[self._limiter.track_request, error_middleware, self._authorize],
            client_max_size=64 * 1024,
        )
        application.on_response_prepare.append(self._mark_stale)
        for route in self.routes():
            has_head = route.method == "GET" and route.media != BINLOG
            methods = ("GET", "HEAD") if has_head else (route.method,)
            for path, method in itertools.product(route.paths, methods):
                self._routes[application.router.add_route(method, path, route.handler)] = route
        return application

    def routes(self) -> list[Route]:
        return routes.table(self._queries, self._commands, self._verifier, secured=self.access.admin_token is not None)


def _needed_access(request: web.Request, route: Route | None) -> Access:
    if route is not None:
        return route.access
    return Access.READ if request.path.startswith("/v1/") else Access.PUBLIC  # the response is 404 or 405


async def _poll(certificates: ReloadingFile[None]) -> None:
    while True:
        await asyncio.sleep(_TLS_POLL_INTERVAL)
        certificates.get()  # reloads the files if they have changed
