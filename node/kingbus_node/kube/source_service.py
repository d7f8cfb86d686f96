"""Keeps the source Service's EndpointSlice pointed at the server that applications write to.

As in `leader_service`, each patch is conditional and carries the Raft term, so a delayed leader cannot overwrite a
later one. An IP address is added only after the leader has identified the server at it: a recreated pod may be empty,
and connections stay on it when the slice changes. DNS can only take an address away, which another pod may get next.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.kube.api import ApiError, Json, ServiceApi
from kingbus_node.kube.dns import resolve
from kingbus_node.kube.leader_service import MANAGER, term_of, term_patch
from kingbus_node.util.addresses import MYSQL_PORT, Address

logger = logging.getLogger(__name__)

SOURCE_ANNOTATION: Final = "kingbus.io/source"
"""On the EndpointSlice, ``HOST:PORT=IP``: the server that the address belongs to."""

_CHANGE_INTERVAL: Final = 0.05  # seconds between looks for a new source: applications are waiting for it
_RETRY_INTERVAL: Final = 0.25  # seconds between rounds while the source is not identified
_RESYNC_INTERVAL: Final = 5.0  # seconds between rounds otherwise, which detect outside changes


@dataclass(frozen=True, slots=True)
class Routing:
    """What the leader knows about the server that applications write to."""

    server: Callable[[], Address | None]
    identified_ip: Callable[[Address], str | None]  # where its last poll identified that server; None if unknown
    is_also_at: Callable[[Address, str], bool]  # logs in at another IP address to identify it

    def target(self) -> tuple[Address | None, str | None]:
        server = self.server()
        return server, None if server is None else self.identified_ip(server)


class SourceService:
    """Points the source Service at the writable server. The caller runs `thread`."""

    def __init__(self, slices: ServiceApi, name: str, routing: Routing) -> None:
        self._slices = slices
        self._name = name
        self._routing = routing
        self.thread = LeaderThread("source-service", self._follow)

    @classmethod
    def in_pod(cls, routing: Routing, environ: Mapping[str, str] = os.environ) -> SourceService | None:
        """Create an instance from the pod's environment, or return None if there is no source Service."""
        name, slices = environ.get("KINGBUS_SOURCE_SERVICE"), ServiceApi.in_pod(environ, kind="endpointslices")
        return None if not name or slices is None else cls(slices, name, routing)

    def _follow(self, leader_term: LeaderTerm) -> None:
        target = self._routing.target()
        try:
            is_settled = self._sync(*target, leader_term.term)
        except ApiError as error:
            is_settled = False
            logger.warning(
                "could not update the source's Service; retrying", extra={"service": self._name, "error": str(error)}
            )
        again_at = time.monotonic() + (_RESYNC_INTERVAL if is_settled else _RETRY_INTERVAL)
        while time.monotonic() < again_at and not self.thread.is_over(leader_term) and self._routing.target() == target:
            self.thread.wait(leader_term, _CHANGE_INTERVAL)

    def _sync(self, server: Address | None, polled_ip: str | None, term: int) -> bool:
        """Update the slice, unless a later term has set it. Return False if it needs watching. Raises ApiError."""
        live = self._slices.get(self._name)
        metadata = live.get("metadata")
        if not isinstance(metadata, dict):
            raise ApiError(0, f"the Kubernetes API returned an invalid EndpointSlice {self._name}")
        annotations = metadata.get("annotations") or {}
        if term_of(annotations) > term:
            return True
        recorded = str(annotations.get(SOURCE_ANNOTATION, ""))
        ip = identified = None
        if server is not None:
            identified = self._in_family(server, polled_ip, ipv6=live.get("addressType") == "IPv6")
            ip = identified or _kept_ip(live, recorded, server)
        if self._routing.target() != (server, polled_ip):  # the calls above can take seconds
            return False
        source = f"{server}={ip}" if ip else ""
        endpoints = [{"addresses": [ip], "conditions": {"ready": True}}] if ip else []
        present = term_of(annotations), recorded, live.get("endpoints") or [], live.get("ports")
        if present != (term, source, endpoints, _ports(server)):
            operations: list[Json] = [
                *term_patch(metadata, term),
                {"op": "add", "path": f"/metadata/annotations/{SOURCE_ANNOTATION.replace('/', '~1')}", "value": source},
                {"op": "add", "path": "/endpoints", "value": endpoints},
                {"op": "add", "path": "/ports", "value": _ports(server)},
            ]
            self._slices.patch(self._name, operations, MANAGER)
            details = {"service": self._name, "where": str(server), "addresses": [ip] if ip else []}
            logger.info("the source's Service was updated", extra=details)
        return identified is not None or (ip is None and polled_ip is None)

    def _in_family(self, server: Address, polled_ip: str | None, *, ipv6: bool) -> str | None:
        """Return an IP address of the slice's family at which the server is identified, if there is one."""
        if polled_ip is None or (":" in polled_ip) == ipv6:
            return polled_ip
        others = (ip for ip in resolve(server.host) or () if (":" in ip) == ipv6)
        return next((ip for ip in others if self._routing.is_also_at(server, ip)), None)


def _kept_ip(live: Json, recorded: str, server: Address) -> str | None:
    """Return the slice's IP address, if it is still that of `server`. `recorded` is the slice's annotation."""
    match live.get("endpoints"):
        case [{"addresses": [str(ip)]}] if live.get("ports") == _ports(server):
            owner, _, recorded_ip = recorded.partition("=")
            is_recorded = recorded_ip == ip  # nodes of earlier releases change only the endpoints
            if is_recorded and owner != str(server):
                return None
            addresses = resolve(server.host)
            is_current = is_recorded if addresses is None else ip in addresses
            return ip if is_current else None
    return None


def _ports(server: Address | None) -> list[Json]:
    return [{"name": "mysql", "port": MYSQL_PORT if server is None else server.port, "protocol": "TCP"}]
