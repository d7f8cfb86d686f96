"""The watches: kopf reports changes to a cluster or its objects, and the handlers queue the cluster's name.

Handlers decide nothing. Only ``on.event`` is used, so kopf adds no finalizers or annotations and keeps no state. Its
peering is not leader election and is off; the Lease decides which operator acts.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import kopf
from kubernetes.aio.client import Configuration

from kingbus_operator.api import GROUP, PLURAL, VERSION
from kingbus_operator.build.common import MANAGER
from kingbus_operator.shell.queue import Queue
from kingbus_operator.shell.signals import stop_on_signals

log = logging.getLogger(__name__)

_OWNED_RESOURCES = ("apps", "v1", "statefulsets"), ("", "v1", "services")
_OWNED_SELECTOR = f"app.kubernetes.io/managed-by={MANAGER},app.kubernetes.io/name=kingbus"
_INSTANCE = "app.kubernetes.io/instance"
_RETRY_SECONDS = 5.0


class _Connection(kopf.ConnectionInfo):
    """A connection that accepts the same API server certificates as `kube.client.login`."""

    def as_ssl_context(self) -> ssl.SSLContext:
        """Return kopf's context without the strict X.509 checks of Python 3.13, for which kopf has no setting."""
        context = super().as_ssl_context()
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context


class _OtherTasks(Collection[asyncio.Task[Any]]):
    """The tasks that are not kopf's, whenever they have started.

    When kopf stops, it cancels every task that it was not told to ignore. That would end the reconciliations, and the
    requests that renew or release the Lease.
    """

    def __contains__(self, task: object) -> bool:
        frame = getattr(task.get_coro(), "cr_frame", None) if isinstance(task, asyncio.Task) else None
        return frame is None or not frame.f_globals["__name__"].startswith("kopf.")

    def __iter__(self) -> Iterator[asyncio.Task[Any]]:
        return (task for task in asyncio.all_tasks() if task in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)


def registry_for(queue: Queue, configuration: Configuration) -> kopf.OperatorRegistry:
    registry = kopf.OperatorRegistry()

    @kopf.on.login(registry=registry)
    async def login(**_: object) -> kopf.ConnectionInfo:
        """Give kopf the operator's own credentials. kopf calls this again when a token is rejected."""
        scheme, token = (await configuration.get_api_key_with_prefix("BearerToken") or " ").split(" ", 1)
        return _Connection(
            server=configuration.host,
            ca_path=configuration.ssl_ca_cert,
            insecure=not configuration.verify_ssl,
            scheme=scheme,
            token=token,
            certificate_path=configuration.cert_file,
            private_key_path=configuration.key_file,
            proxy_url=configuration.proxy,
        )

    # Handlers must be coroutines: kopf runs plain functions in threads, where the queue has no event loop.
    @kopf.on.event(GROUP, VERSION, PLURAL, registry=registry)
    async def cluster(namespace: str | None, name: str | None, **_: object) -> None:
        if namespace is not None and name is not None:
            queue.add(namespace, name)

    async def owned(namespace: str | None, labels: Mapping[str, str], **_: object) -> None:
        instance = labels.get(_INSTANCE)
        if namespace is not None and instance:
            queue.add(namespace, instance)

    for resource in _OWNED_RESOURCES:
        kopf.on.event(*resource, registry=registry)(owned)
    return registry


async def watch(
    queue: Queue, configuration: Configuration, namespaces: Sequence[str], ready: asyncio.Event, stop: asyncio.Event
) -> None:
    """Watch until `stop` is set, through any API server outage. Set `ready` once the watches run."""
    settings = kopf.OperatorSettings()
    settings.posting.enabled = False
    settings.peering.standalone = True
    settings.scanning.disabled = True  # the resources are known, and discovery needs more permissions
    settings.networking.request_timeout = 30
    settings.watching.server_timeout = 300
    settings.watching.chunk_size = 50
    for resource in _OWNED_RESOURCES:
        settings.watching.label_selectors[resource] = _OWNED_SELECTOR  # there may be thousands of unrelated Services
    # Otherwise kopf treats a failure as a shutdown, and kills the process ten minutes later.
    settings.process.ultimate_exiting_timeout = None
    while not stop.is_set():
        try:
            # This is kopf.operator() in two halves. The first installs signal handlers that kopf never removes, so
            # signals would be lost after it fails. Ours are restored before any task runs.
            tasks = await kopf.spawn_tasks(
                registry=registry_for(queue, configuration),
                settings=settings,
                standalone=True,
                clusterwide=not namespaces,
                namespaces=list(namespaces),
                ready_flag=ready,
                stop_flag=stop,
            )
            stop_on_signals(stop)
            await kopf.run_tasks(tasks, ignored=_OtherTasks())
        except Exception as error:  # noqa: BLE001 - restart the watches after any failure
            log.warning("the watches stopped (%s: %s); retrying in %.0f s", type(error).__name__, error, _RETRY_SECONDS)
        with suppress(TimeoutError):
            async with asyncio.timeout(_RETRY_SECONDS):
                await stop.wait()
