"""The watches: kopf reports changes to a cluster or its objects, and the handlers queue the cluster's name.

Handlers decide nothing. Only ``on.event`` is used, so kopf adds no finalizers or annotations and keeps no state. Its
peering is not leader election and is off; the Lease decides which operator acts.

kopf is embedded as its manual says under "Embedding": it has a thread and an event loop to itself, and is stopped by
cancelling its task. When it ends, it cancels every task of its loop, so the Lease and the reconciliations must not run
there. Outside the main thread, it also leaves the signals alone.
"""

import asyncio
import concurrent.futures
import logging
import ssl
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress

import aiohttp
import kopf
from kubernetes.aio.client import Configuration

from kingbus_operator.api import GROUP, PLURAL, VERSION
from kingbus_operator.build.common import MANAGER
from kingbus_operator.shell.queue import Queue

log = logging.getLogger(__name__)

_OWNED_RESOURCES = ("apps", "v1", "statefulsets"), ("", "v1", "services")
_OWNED_SELECTOR = f"app.kubernetes.io/managed-by={MANAGER},app.kubernetes.io/name=kingbus"
_INSTANCE = "app.kubernetes.io/instance"
_RETRY_SECONDS = 5.0


async def watch(queue: Queue, configuration: Configuration, namespaces: Sequence[str], ready: threading.Event) -> None:
    """Watch `namespaces`, or else all, until this task is cancelled. Set `ready` once kopf has started.

    kopf itself retries through an API server outage. It ends on other errors, such as a rejected token, and is then
    started again.
    """
    loop = asyncio.get_running_loop()

    def add_to_queue(namespace: str, name: str) -> None:
        loop.call_soon_threadsafe(queue.add, namespace, name)

    async def run_kopf() -> None:
        await kopf.operator(
            registry=_registry(configuration, add_to_queue),
            settings=_settings(),
            standalone=True,
            clusterwide=not namespaces,
            namespaces=list(namespaces),
            ready_flag=ready,
        )

    while True:
        try:
            await _in_own_thread(run_kopf)
        except Exception as error:  # noqa: BLE001 - restart the watches after any failure
            log.warning("the watches stopped (%s: %s); retrying in %.0f s", type(error).__name__, error, _RETRY_SECONDS)
        await asyncio.sleep(_RETRY_SECONDS)


async def _in_own_thread(work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` in another thread, with an event loop of its own.

    Cancelling this call cancels `work`, and does not wait for it. The caller's ``asyncio.run`` joins the thread.
    """
    cancellation: concurrent.futures.Future[None] = concurrent.futures.Future()

    async def until_cancelled() -> None:
        task = asyncio.ensure_future(work())
        asyncio.wrap_future(cancellation).add_done_callback(lambda _: task.cancel())
        with suppress(asyncio.CancelledError):
            await task

    try:
        await asyncio.to_thread(lambda: asyncio.run(until_cancelled()))
    except asyncio.CancelledError:
        cancellation.set_result(None)
        raise


class _EndlessBackoffs:
    """The seconds between kopf's attempts at a request.

    By default, kopf gives up after a minute, and then ends all watches because of one namespace that it may not read.
    """

    def __iter__(self) -> Iterator[float]:
        yield from (1, 1, 2, 3, 5, 8)
        while True:
            yield 13


def _settings() -> kopf.OperatorSettings:
    settings = kopf.OperatorSettings()
    settings.posting.enabled = False
    settings.peering.standalone = True
    settings.scanning.disabled = True  # the resources are known, and discovery needs more permissions
    settings.networking.request_timeout = 30
    settings.networking.error_backoffs = _EndlessBackoffs()
    settings.watching.server_timeout = 300
    settings.watching.chunk_size = 50
    for resource in _OWNED_RESOURCES:
        settings.watching.label_selectors[resource] = _OWNED_SELECTOR  # there may be thousands of unrelated Services
    # Otherwise kopf treats a failure as a shutdown, and kills the process unless that has finished in ten minutes.
    settings.process.ultimate_exiting_timeout = None
    return settings


def _registry(configuration: Configuration, add_to_queue: Callable[[str, str], None]) -> kopf.OperatorRegistry:
    """Return the handlers for one run of kopf. They are coroutines, or kopf would run each call in a further thread."""
    registry = kopf.OperatorRegistry()
    last_credentials: kopf.ConnectionInfo | None = None

    @kopf.on.login(registry=registry)
    async def login(**_: object) -> kopf.AiohttpSession | None:
        """Give kopf the operator's own credentials. kopf calls this again when they are rejected."""
        nonlocal last_credentials
        credentials = await credentials_for_kopf(configuration)
        if credentials == last_credentials:
            return None  # kopf would take a new session for new credentials, and repeat its request without a pause
        last_credentials = credentials
        return session_for_kopf(credentials)

    @kopf.on.event(GROUP, VERSION, PLURAL, registry=registry)
    async def cluster(namespace: str | None, name: str | None, **_: object) -> None:
        if namespace is not None and name is not None:
            add_to_queue(namespace, name)

    async def owned(namespace: str | None, labels: Mapping[str, str], **_: object) -> None:
        instance = labels.get(_INSTANCE)
        if namespace is not None and instance:
            add_to_queue(namespace, instance)

    for resource in _OWNED_RESOURCES:
        kopf.on.event(*resource, registry=registry)(owned)
    return registry


async def credentials_for_kopf(configuration: Configuration) -> kopf.ConnectionInfo:
    """Return the operator's credentials in kopf's form, with the current token."""
    authorization = await configuration.get_api_key_with_prefix("BearerToken") or " "
    scheme, token = authorization.split(" ", 1)
    return kopf.ConnectionInfo(
        server=configuration.host,
        ca_path=configuration.ssl_ca_cert,
        insecure=not configuration.verify_ssl,
        scheme=scheme,
        token=token,
        certificate_path=configuration.cert_file,
        private_key_path=configuration.key_file,
        proxy_url=configuration.proxy,
    )


def session_for_kopf(credentials: kopf.ConnectionInfo) -> kopf.AiohttpSession:
    """Open a session that accepts the same API server certificates as `kube.client.login`. kopf closes it.

    kopf's own session has Python's strict X.509 checks, and no setting turns them off.
    """
    context = credentials.as_ssl_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    session = aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=context, limit=0),  # no limit, because each watch holds a connection
        headers=credentials.as_http_headers(),
        proxy=credentials.proxy_url,
    )
    return kopf.AiohttpSession(server=credentials.server, aiohttp_session=session)
