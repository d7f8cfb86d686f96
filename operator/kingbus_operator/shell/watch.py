"""The watches: kopf tells when something happens to a cluster or to what it is made of, and we note its name.

Handlers decide nothing. Only ``on.event`` is used: no finalizers, no annotations on anybody's objects, no state in
kopf. kopf's peering is not leader election, so it is off; the Lease decides who acts.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress

import kopf
from kubernetes.aio.client import Configuration

from kingbus_operator.api import GROUP, PLURAL, VERSION
from kingbus_operator.build.common import MANAGER
from kingbus_operator.shell.queue import Queue
from kingbus_operator.shell.signals import stop_on_signals

log = logging.getLogger(__name__)

_PARTS = ("apps", "v1", "statefulsets"), ("", "v1", "services")
_OURS = f"app.kubernetes.io/managed-by={MANAGER},app.kubernetes.io/name=kingbus"
_INSTANCE = "app.kubernetes.io/instance"
_AGAIN = 5.0


class _Connection(kopf.ConnectionInfo):
    """A connection that accepts the same API server certificates as `kube.client.login`."""

    def as_ssl_context(self) -> ssl.SSLContext:
        """Return kopf's context without the strict X.509 checks of Python 3.13, for which kopf has no setting."""
        context = super().as_ssl_context()
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context


def registry_for(queue: Queue, configuration: Configuration) -> kopf.OperatorRegistry:
    """The handlers."""
    registry = kopf.OperatorRegistry()

    @kopf.on.login(registry=registry)
    async def login(**_: object) -> kopf.ConnectionInfo:
        """As whom we ask ourselves. kopf comes back when a token is not taken any more."""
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

    # Coroutines, all of them: kopf runs plain functions in threads, where the queue has no event loop.
    @kopf.on.event(GROUP, VERSION, PLURAL, registry=registry)
    async def cluster(namespace: str | None, name: str | None, **_: object) -> None:
        if namespace is not None and name is not None:
            queue.add(namespace, name)

    async def part(namespace: str | None, labels: Mapping[str, str], **_: object) -> None:
        instance = labels.get(_INSTANCE)
        if namespace is not None and instance:
            queue.add(namespace, instance)

    for resource in _PARTS:
        kopf.on.event(*resource, registry=registry)(part)
    return registry


async def watch(
    queue: Queue, configuration: Configuration, namespaces: Sequence[str], ready: asyncio.Event, stop: asyncio.Event
) -> None:
    """Watches until `stop`; for ever, also when the API server is away for long. `ready` is set once it watches."""
    settings = kopf.OperatorSettings()
    settings.posting.enabled = False
    settings.peering.standalone = True
    settings.scanning.disabled = True  # what we watch is known; looking for new resources needs more rights
    settings.networking.request_timeout = 30
    settings.watching.server_timeout = 300
    settings.watching.chunk_size = 50
    for resource in _PARTS:
        settings.watching.label_selectors[resource] = _OURS  # a Kubernetes may have ten thousand Services of others
    # Else kopf kills the process ten minutes after a failure, which it takes for the process's end.
    settings.process.ultimate_exiting_timeout = None
    while not stop.is_set():
        others = asyncio.all_tasks()
        try:
            # kopf.operator() in its two halves. The first ends with kopf taking the process's signals for itself, and
            # never giving them back: they would be lost once it has failed. Nothing runs before they are ours again.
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
            await kopf.run_tasks(tasks, ignored=others)
        except Exception as error:  # noqa: BLE001 - whatever ended the watches, they are begun again
            log.warning("the watches ended (%s: %s); again in %.0f s", type(error).__name__, error, _AGAIN)
        with suppress(TimeoutError):
            async with asyncio.timeout(_AGAIN):
                await stop.wait()
