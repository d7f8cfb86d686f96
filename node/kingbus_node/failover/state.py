"""The cluster metadata that routes applications to the servers, and that records the source's events."""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus_node.config.schema import Config
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.source import settings
from kingbus_node.store.metadata import Changes, Metadata, ReadServer, Writable
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address


def event_metadata(source: PolledServer) -> Changes:
    disabled = {} if source.disabled_events is None else Metadata.disabled_events.to(source.disabled_events)
    return Metadata.event_scheduler.to(source.scheduler_on) | disabled


def routed_server(config: Config, metadata: Metadata) -> Address | None:
    """Return the server behind the source's Service in Kubernetes: the primary, except while a drained one is replaced.

    The Service then moves from that source, whose fence disconnects all clients, straight to its successor, as soon as
    that has the whole log. Both refuse writes at once. kube-proxy applies one change a second, and that wait thus
    overlaps with the promotion. An empty Service would also drop retries beyond the rate limit for ICMP.
    """
    server = settings.first_endpoint(config, metadata)
    promotion = metadata.promotion
    if is_primary(config, metadata, str(server)):
        return server
    if promotion is None or promotion.former not in metadata.drained:
        return None
    has_whole_log = promotion.to in (*metadata.next_sources, str(server))
    return Address.parse(promotion.to if has_whole_log else promotion.former)


def is_primary(config: Config, metadata: Metadata, server: str) -> bool:
    """Return whether applications should be routed to this server, according to the cluster metadata."""
    writable = metadata.writable
    is_writable = writable is None or (writable is not False and writable.server == server)
    has_source = not metadata.awaits_source and not settings.is_standby(config, metadata)
    return is_writable and has_source and server == str(settings.first_endpoint(config, metadata))


def closing_route(config: Config, metadata: Metadata, source: Address) -> Changes:
    """Return the change with which a switchover begins to stop writes. A route that was withdrawn stays so."""
    return Metadata.writable.to(is_primary(config, metadata, str(source)) and Writable(str(source), closing=True))


def readers_with_room(metadata: Metadata) -> dict[str, ReadServer]:
    """Return the replicas that get new sessions. A Kubernetes Service keeps the sessions of those that it drops."""
    route = metadata.read_route
    return {name: server for name, server in route.servers.items() if name not in route.full}


def read_fallback(config: Config, metadata: Metadata) -> Address | None:
    """Return the source if it takes the reads, because no replica does."""
    if metadata.read_route.servers or not config.source.failover.read_from_source:
        return None
    return routed_server(config, metadata)


@dataclass(frozen=True, slots=True)
class Routes:
    """The routes that a node reports to a load balancer, as of the log entry `index`."""

    index: int
    source: str | None
    readers: Sequence[str] | None  # None until the leader has confirmed them
    reads_from_source: bool
    full: Sequence[str]  # those of `readers` that keep their sessions, but get no new ones
    away: str | None  # the source while it has left its address and is not being replaced


def current_routes(config: Config, state: LogState) -> Routes:
    source = str(settings.first_endpoint(config, state.metadata))
    route = state.metadata.read_route
    return Routes(
        state.index,
        source if is_primary(config, state.metadata, source) else None,
        list(route.servers) if route.term == state.term or not route.servers else None,
        config.source.failover.read_from_source,
        route.full,
        source if _is_away(state.metadata, source) else None,
    )


def _is_away(metadata: Metadata, source: str) -> bool:
    return metadata.writable == Writable("", away=source) and metadata.promotion is None
