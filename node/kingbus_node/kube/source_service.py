"""Keeps the source Service's EndpointSlice pointed at the server that applications write to.

As in `leader_service`, each patch is conditional and carries the Raft term, so a delayed leader cannot overwrite a
later one. An IP address is added only after the leader has identified the server at it: a recreated pod may be empty,
and connections stay on it when the slice changes. DNS can only take an address away, which another pod may get next.

An empty Service delays the clients. kube-proxy applies one change a second, so the next address has to wait. And
it refuses clients by ICMP, which the kernel limits to one message a second, so their next attempts hang for a second.
The address of a crashed source therefore stays for a moment if its successor is due, but only while it refuses
connections, and so leads to no server.
"""

import json
import logging
import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.kube.api import ApiError, Json, ServiceApi
from kingbus_node.kube.dns import resolve
from kingbus_node.kube.leader_service import MANAGER, term_of, term_patch
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.waiting import polling

logger = logging.getLogger(__name__)

SOURCE_ANNOTATION: Final = "kingbus.io/source"
"""On the EndpointSlice, ``HOST:PORT=IP``: the server that the address belongs to."""
PODS_ANNOTATION: Final = "kingbus.io/pods"
"""On the EndpointSlice, from the operator: in JSON, the ``targetRef`` and ``nodeName`` of pods, by IP address."""

_CHANGE_INTERVAL: Final = 0.05  # seconds between looks for a new source: applications are waiting for it
_RETRY_INTERVAL: Final = 0.25  # seconds between rounds while the source is not identified
_RESYNC_INTERVAL: Final = 5.0  # seconds between rounds otherwise, which detect outside changes
_SUCCESSOR_WAIT: Final = 3.0  # seconds for which the address of a crashed source may stay
_SUCCESSOR_INTERVAL: Final = 0.02  # seconds between looks at that address, and for the successor
_REFUSAL_TIMEOUT: Final = 0.1


@dataclass(frozen=True, slots=True)
class Routing:
    """What the leader knows about the server that applications write to."""

    server: Callable[[], Address | None]
    identified_ip: Callable[[Address], str | None]  # where its last poll identified that server; None if unknown
    is_also_at: Callable[[Address, str], bool]  # logs in at another IP address to identify it
    crash_wait: Callable[[Address], float | None] | None = None  # see `faults.crash_wait_with_kept_address`

    def target(self) -> tuple[Address | None, str | None]:
        server = self.server()
        return server, None if server is None else self.identified_ip(server)


@dataclass(frozen=True, slots=True)
class Endpoints:
    """The contents of an EndpointSlice."""

    ips: Sequence[str]
    port: int
    source: str = ""  # see `SOURCE_ANNOTATION`
    is_settled: bool = True  # otherwise DNS must be watched


class SourceService:
    """Points the source Service at the writable server. The caller runs `thread`."""

    def __init__(self, slices: ServiceApi, name: str, routing: Routing) -> None:
        self.slices = slices
        self.name = name
        self._routing = routing
        self.thread = LeaderThread(f"service-{name}", self._follow)

    @classmethod
    def in_pod(cls, routing: Routing, environ: Mapping[str, str] = os.environ) -> SourceService | None:
        """Create an instance from the pod's environment, or return None if there is no source Service."""
        name = environ.get("KINGBUS_SOURCE_SERVICE")
        slices = ServiceApi.in_pod(environ, kind="endpointslices")
        return None if not name or slices is None else cls(slices, name, routing)

    def _follow(self, leader_term: LeaderTerm) -> None:
        target = self._target()
        try:
            is_settled = self._sync(leader_term.term)
        except ApiError as error:
            is_settled = False
            logger.warning("could not update the Service; retrying", extra={"service": self.name, "error": str(error)})
        again_at = time.monotonic() + (_RESYNC_INTERVAL if is_settled else _RETRY_INTERVAL)
        while time.monotonic() < again_at and not self.thread.is_over(leader_term) and self._target() == target:
            self.thread.wait(leader_term, _CHANGE_INTERVAL)

    def _target(self) -> object:
        """Return a value that changes whenever the slice must."""
        return self._routing.target()

    def _sync(self, term: int) -> bool:
        """Update the slice, unless a later term has set it. Return False if it needs watching. Raises ApiError."""
        target = self._target()
        live = self.slices.get(self.name)
        metadata = live.get("metadata")
        if not isinstance(metadata, dict):
            raise ApiError(0, f"the Kubernetes API returned an invalid EndpointSlice {self.name}")
        annotations = metadata.get("annotations") or {}
        if term_of(annotations) > term:
            return True
        recorded = str(annotations.get(SOURCE_ANNOTATION, ""))
        wanted = self._endpoints(live, recorded)
        if not wanted.ips and term_of(annotations) == term and (kept := self._address_to_keep(live, recorded)):
            self._await_successor(kept)
            target = self._target()
            wanted = self._endpoints(live, recorded)
        if self._target() != target:  # the calls above can take seconds
            return False
        source = wanted.source
        ports = _ports(wanted.port)
        endpoints = [_endpoint(ip, annotations) for ip in wanted.ips]
        present = term_of(annotations), recorded, live.get("endpoints") or [], live.get("ports")
        if present != (term, source, endpoints, ports):
            operations: list[Json] = [
                *term_patch(metadata, term),
                {"op": "add", "path": f"/metadata/annotations/{SOURCE_ANNOTATION.replace('/', '~1')}", "value": source},
                {"op": "add", "path": "/endpoints", "value": endpoints},
                {"op": "add", "path": "/ports", "value": ports},
            ]
            self.slices.patch(self.name, operations, MANAGER)
            details = {"service": self.name, "where": source.partition("=")[0], "addresses": list(wanted.ips)}
            logger.info("the Service was updated", extra=details)
        return wanted.is_settled

    def _address_to_keep(self, live: Json, recorded: str) -> Address | None:
        """Return the slice's IP address and port, if they are those of a source that is replaced soon after a crash."""
        owner, _, ip = recorded.partition("=")
        if _only_ip(live) != ip or self._routing.crash_wait is None:
            return None
        try:
            source = Address.parse(owner)
        except ValueError:  # someone has edited the annotation
            return None
        crash_wait = self._routing.crash_wait(source)
        if crash_wait is None or crash_wait >= _SUCCESSOR_WAIT:
            return None
        return Address(ip, source.port)

    def _await_successor(self, kept: Address) -> None:
        """Wait a moment for a server to route to, but only while the slice's address `kept` refuses connections."""
        for _ in polling(_SUCCESSOR_WAIT, _SUCCESSOR_INTERVAL):
            _server, identified_ip = self._routing.target()
            if identified_ip is not None or not _refuses_connections(kept):
                return

    def _endpoints(self, live: Json, recorded: str) -> Endpoints:
        """Return what the slice `live` should hold. `recorded` is its annotation."""
        server, polled_ip = self._routing.target()
        if server is None:
            return Endpoints((), MYSQL_PORT)
        identified = self._in_family(live, server, polled_ip)
        if ip := identified or _kept_ip(live, recorded, server):
            return Endpoints([ip], server.port, f"{server}={ip}", is_settled=identified is not None)
        return Endpoints((), server.port, is_settled=polled_ip is None)

    def _in_family(self, live: Json, server: Address, polled_ip: str | None) -> str | None:
        """Return an IP address of the slice's family at which the server is identified, if there is one."""
        ipv6 = live.get("addressType") == "IPv6"
        if polled_ip is None or (":" in polled_ip) == ipv6:
            return polled_ip
        others = (ip for ip in resolve(server.host) or () if (":" in ip) == ipv6)
        return next((ip for ip in others if self._routing.is_also_at(server, ip)), None)


def _endpoint(ip: str, annotations: Mapping[str, str]) -> Json:
    """Build the slice's entry for an address. It names the pod that has this address, if the operator has found one."""
    endpoint: Json = {"addresses": [ip], "conditions": {"ready": True}}
    try:
        pod = json.loads(annotations.get(PODS_ANNOTATION, "{}"))[ip]
        return endpoint | {"nodeName": pod["nodeName"], "targetRef": pod["targetRef"]}
    except ValueError, LookupError, TypeError:
        return endpoint


def _kept_ip(live: Json, recorded: str, server: Address) -> str | None:
    """Return the slice's IP address, if it is still that of `server`. `recorded` is the slice's annotation."""
    ip = _only_ip(live)
    if ip is None or live.get("ports") != _ports(server.port):
        return None
    owner, _, recorded_ip = recorded.partition("=")
    is_recorded = recorded_ip == ip  # someone may have edited only the endpoints
    if is_recorded and owner != str(server):
        return None
    addresses = resolve(server.host)
    is_current = is_recorded if addresses is None else ip in addresses
    return ip if is_current else None


def _only_ip(live: Json) -> str | None:
    match live.get("endpoints"):
        case [{"addresses": [str(ip)]}]:
            return ip
    return None


def _refuses_connections(address: Address) -> bool:
    """Return whether nothing listens at an address. Silence does not prove that: its pod may be gone."""
    try:
        socket.create_connection((address.host, address.port), _REFUSAL_TIMEOUT).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _ports(port: int) -> list[Json]:
    return [{"name": "mysql", "port": port, "protocol": "TCP"}]
