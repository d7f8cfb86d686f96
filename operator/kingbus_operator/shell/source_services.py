"""Finds the Services through which the spec names the source and the other managed servers, and their pods."""

import asyncio
import re
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Final

from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.planning.observed import ServerPodView, SourceServiceView, dig, dig_list

_LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
_MAX_PODS: Final = 64
_MAX_ALIASES: Final = 3  # how many ExternalName Services are followed: they may form a loop

type PodsBySelector = Mapping[tuple[tuple[str, str], ...], list[Json]]
"""Lists of pods, by the sorted labels that have selected them."""


async def source_services(api: Api, cluster: Cluster, domain: str) -> list[SourceServiceView]:
    """Return the Services that name the source and its candidates; none without failover. Raises ApiError."""
    source = cluster.spec.source
    if not source.has_failover:
        return []
    hosts = dict.fromkeys(server.host for server in source.servers)
    found = await asyncio.gather(*(_find(api, host, host, cluster.namespace, domain) for host in hosts))
    return [service for service in found if service is not None]


async def list_selected_pods(api: Api, namespace: str, services: Sequence[SourceServiceView]) -> PodsBySelector:
    """List the pods that these Services select in the cluster's namespace. Raises ApiError.

    Pods in other namespaces are left out: the cluster's owner may have no right to see them.
    """
    selectors = sorted({one.selector for one in services if one.selector and one.namespace == namespace})
    return {selector: await api.list("Pod", namespace, dict(selector)) for selector in selectors}


def server_pods(selected: PodsBySelector) -> list[ServerPodView]:
    """Return those of the selected pods that are running."""
    bodies = [body for listed in selected.values() for body in listed]
    pods = [
        ServerPodView(
            namespace=str(dig(body, "metadata", "namespace")),
            name=str(dig(body, "metadata", "name")),
            uid=str(dig(body, "metadata", "uid")),
            node=str(dig(body, "spec", "nodeName")),
            ips=tuple(str(dig(item, "ip")) for item in dig_list(body, "status", "podIPs")),
            terminating=dig(body, "metadata", "deletionTimestamp") is not None,
            hostname=str(dig(body, "spec", "hostname") or ""),
            labels=labels if isinstance(labels := dig(body, "metadata", "labels"), dict) else {},
        )
        for body in bodies
        if dig(body, "status", "phase") == "Running"
    ]
    return pods[:_MAX_PODS]


def service_names(host: str, namespace: str, domain: str) -> list[tuple[str, str, str]]:
    """List the Services that a host name may mean to a pod in `namespace`, in the order of its DNS search path.

    Each item is the namespace, the name, and the host name of one pod of the Service, or ''. Kubernetes documentation,
    "DNS for Services and Pods".
    """
    host = host.lower()
    zone = f".svc.{domain}"
    searched = [] if host.endswith(".") else [f"{host}.{namespace}{zone}", f"{host}{zone}", f"{host}.{domain}"]
    found = []
    for name in (*searched, host.removesuffix(".")):
        labels = name.removesuffix(zone).split(".")
        if name.endswith(zone) and len(labels) in (2, 3) and all(map(_LABEL.fullmatch, labels)):
            found.append((labels[-1], labels[-2], labels[0] if len(labels) == 3 else ""))
    return found


async def _find(
    api: Api, host: str, target: str, namespace: str, domain: str, aliases: int = 0
) -> SourceServiceView | None:
    """Return the Service that `target` resolves to. `target` is `host` itself, or the name that it is an alias of."""
    fallback = None
    for service_ns, name, pod_hostname in service_names(target, namespace, domain):
        try:
            service = await api.get("Service", service_ns, name)
        except ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            continue  # outside watchNamespaces, or not a namespace at all, as in db.example.com
        if service is None:
            continue
        if alias := dig(service, "spec", "externalName"):
            if pod_hostname or aliases == _MAX_ALIASES:
                continue
            return await _find(api, host, f"{str(alias).removesuffix('.')}.", namespace, domain, aliases + 1)
        headless = dig(service, "spec", "clusterIP") == "None"
        selector = dig(service, "spec", "selector")
        found = SourceServiceView(
            host=host,
            namespace=service_ns,
            name=name,
            cluster_ip=not pod_hostname and not headless,
            ready_only=bool(selector) and not dig(service, "spec", "publishNotReadyAddresses"),
            selector=tuple(sorted(selector.items())) if isinstance(selector, dict) else (),
            pod_hostname=pod_hostname,
        )
        if headless or not pod_hostname:
            return found
        # Pods rarely have names below a Service with a cluster IP: db.orders more likely means a namespace.
        fallback = fallback or found
    return fallback
