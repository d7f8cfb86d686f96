"""Repoints a candidate that has lost its node, so that the loss of a node cannot block a failover.

Only the address changes. A replica that is connected to a working node, or was stopped by hand, is left alone.
An address that no node advertises is taken for a load balancer or a Kubernetes Service, which finds a node by itself:
the replica only reconnects there, and moves to a node only if that fails while the candidate is needed. But a Service
leads to a host without power for most of a minute, so a needed candidate that may be waiting there moves at once.
"""

import logging
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.errors import ServerError, StillStopping
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Receiver, Upstream
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.polling.monitor import unapplied_gtids
from kingbus_node.failover.protection import is_repointing
from kingbus_node.failover.topology import Topology
from kingbus_node.failover.upstreams import own_upstream
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.waiting import wait_until

logger = logging.getLogger(__name__)

_TIMEOUT: Final = 10.0
"""Seconds that a replica gets to reconnect by itself: to a node that is up, or through a load balancer."""
_URGENT_TIMEOUT: Final = 2.0
"""The same while writes are waiting for the candidate."""
_NODE_DOWN_TIMEOUT: Final = 1.0
"""The same while its node is down. A node that only reconnects to the leader, or meets a new one, is back sooner."""
_NODE_LOST_TIMEOUT: Final = 0.5
"""The same if the replica has lost its connection to that node too."""
_SOURCE_SILENT_AFTER: Final = 0.5
"""Seconds that a new leader gets to reach the source, and to hear from the other nodes."""
_NEXT_POLL_TIMEOUT: Final = 0.5
_CONNECT_TIMEOUT: Final = 4.0
_STALE_ERROR_TIME: Final = 0.3
"""Seconds after its start in which a receiver may still show the error of its previous address."""
_POLL_INTERVAL: Final = 0.02


@dataclass(slots=True)
class _Wait:
    """How long one leader has waited for a stranded replica."""

    leader_term: LeaderTerm
    since: float
    has_failed: bool = False  # the last attempt found no node, so the next one is not hurried
    node_down_since: float = math.inf

    def record_node(self, now: float, *, is_down: bool) -> None:
        self.node_down_since = min(self.node_down_since, now) if is_down else math.inf

    def is_over(self, now: float, node_timeout: float, *, urgent: bool) -> bool:
        if now - self.node_down_since >= node_timeout and not self.has_failed:
            return True
        return now - self.since >= (_URGENT_TIMEOUT if urgent else _TIMEOUT)


class Repointer:
    """Watches for candidates that stay without a node, and repoints them. For the failover thread only."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._waits: dict[Address, _Wait] = {}
        self._bypassed: dict[Address, LeaderTerm] = {}  # when each replica was last taken off its load balancer

    def check(
        self, leader_term: LeaderTerm, seen: Observation, endpoint: Address, status: PolledServer, *, urgent: bool
    ) -> bool:
        """Repoint the server if it has been stranded for long enough, and return whether it is or was stranded.
        `urgent`: writes are waiting for a candidate. Raises CommandRejected if it reaches no node. A server that is
        slow to stop is not waited for: call this again.
        """
        lock = self._topology.repoint_lock(endpoint)
        if urgent and self._bypassed.get(endpoint) is not leader_term and _may_wait_at_dead_node(seen, status):
            return self._bypass_load_balancer(leader_term, endpoint)
        if not seen.is_stranded(endpoint, status):
            self._waits.pop(endpoint, None)
            self._topology.clear_repoint_failure(endpoint)
            is_marked = is_repointing(endpoint, seen.state)
            if is_marked and not lock.locked():  # it was interrupted, and is no longer needed
                mark_repointing(self._topology, leader_term, endpoint, repointing=False)
            return False
        now = runtime.monotonic()
        wait = self._waits.get(endpoint)
        if wait is None or wait.leader_term is not leader_term:
            wait = _Wait(leader_term, now)
            self._waits[endpoint] = wait
            self._topology.poll_now(endpoint)  # its last poll may be from before its node went down
        wait.record_node(now, is_down=_can_leave_dead_node(seen, endpoint, status))
        if status.stopping:
            self._report_stopping(endpoint, status.stopping)
            return True
        if not wait.is_over(now, _node_timeout(seen, endpoint, status), urgent=urgent):
            return True
        if lock.acquire(blocking=False):  # otherwise `rejoin` is at work
            try:
                with self._topology.connect_for_changes(endpoint) as server:
                    status = server.poll()
                    if self._topology.observe().is_stranded(endpoint, status):
                        repoint(self._topology, leader_term, endpoint, server, urgent=urgent)
                self._topology.clear_repoint_failure(endpoint)
                del self._waits[endpoint]
                if holds_up_failover(seen, endpoint):
                    self._await_poll(endpoint)
            except StillStopping as error:
                self._report_stopping(endpoint, str(error))
            except (ServerError, CommandRejected) as error:
                self._waits[endpoint] = _Wait(leader_term, runtime.monotonic(), has_failed=True)
                text = f"cannot repoint {endpoint}: {error}" if isinstance(error, ServerError) else str(error)
                self._topology.note_repoint_failure(endpoint, text)
                raise CommandRejected(text) from error
            finally:
                lock.release()
        return True

    def _await_poll(self, endpoint: Address) -> None:
        """Wait for the poll after which a changed candidate can be chosen, so that this round can start a failover."""
        wait_until(lambda: not self._topology.observe().poll(endpoint).outdated, _NEXT_POLL_TIMEOUT, _POLL_INTERVAL)

    def _bypass_load_balancer(self, leader_term: LeaderTerm, endpoint: Address) -> bool:
        """Connect a replica straight to a node, if a new poll confirms the need. Return whether that was tried.
        It happens once in a term, because the replica may only be slow, and may reach no node directly.
        """
        lock = self._topology.repoint_lock(endpoint)
        if not lock.acquire(blocking=False):
            return False
        try:
            with self._topology.connect_for_changes(endpoint) as server:
                status = server.poll()
                if not _may_wait_at_dead_node(self._topology.observe(), status):
                    return False
                self._bypassed[endpoint] = leader_term
                repoint(self._topology, leader_term, endpoint, server, urgent=True, nodes_first=True)
        except (ServerError, CommandRejected) as error:  # if it is stranded now, the next check takes over
            logger.warning("could not connect %s straight to a node: %s", endpoint, error)
        finally:
            lock.release()
        return True

    def _report_stopping(self, endpoint: Address, waiting: str) -> None:
        self._topology.note_repoint_failure(endpoint, f"waiting to repoint {endpoint}: {waiting}")


def holds_up_failover(seen: Observation, endpoint: Address) -> bool:
    """Return whether the source is silent, and a failover to this stranded server would have to repoint it first."""
    if not _is_source_silent(seen) or seen.is_reads_only(endpoint):
        return False
    return endpoint not in seen.promotable() or seen.missing_count(endpoint) > 0


def _is_source_silent(seen: Observation) -> bool:
    return not seen.reader.is_receiving and seen.poll(seen.source).age >= _SOURCE_SILENT_AFTER


def _node_timeout(seen: Observation, endpoint: Address, status: PolledServer) -> float:
    """Return the seconds for which a stranded replica is left at a node that is down."""
    if holds_up_failover(seen, endpoint):
        return 0.0
    if status.upstream is None or status.upstream.receiver is not Receiver.CONNECTED:
        return _NODE_LOST_TIMEOUT
    return _URGENT_TIMEOUT if _is_source_silent(seen) else _NODE_DOWN_TIMEOUT  # a failover goes first


def _can_leave_dead_node(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    """Return whether a replica points at a node that is down, and there is another address to try."""
    if status.upstream is None or seen.nodes.get(status.upstream.address) is not False:
        return False
    return bool(addresses_to_try(seen, endpoint, status.upstream.address, {}, urgent=False))


def _may_wait_at_dead_node(seen: Observation, status: PolledServer) -> bool:
    """Return whether a replica lacks transactions and applies none, behind a load balancer one of whose nodes is down.
    It would take a minute (replica_net_timeout) to notice that its node has lost power.
    """
    upstream = status.upstream
    log_gtids = seen.state.executed
    if upstream is None or upstream.receiver is not Receiver.CONNECTED or upstream.channels > 1:
        return False
    if upstream.address in seen.nodes or all(seen.nodes.values()) or not seen.replicates_here(status):
        return False
    if not seen.is_managed or log_gtids is None or log_gtids.flavor is not status.dialect.flavor:
        return False
    return not status.gtids.committing and bool(unapplied_gtids(status, log_gtids))


def repoint(
    topology: Topology,
    leader_term: LeaderTerm,
    endpoint: Address,
    server: ManagedServer,
    *,
    urgent: bool,
    nodes_first: bool = False,
) -> None:
    """Connect a replica to the first address that works. If none does, restore its own and raise CommandRejected.
    With `nodes_first`, its own address is tried last.
    After StillStopping, it can be called again. The caller holds `Topology.repoint_lock`.
    """
    upstream = server.upstream()
    if upstream is None:
        raise CommandRejected(f"{endpoint} is no longer a replica")
    if not is_repointing(endpoint, topology.state):  # otherwise it may be at a trial address
        topology.record_upstreams(leader_term, {endpoint: upstream})
        mark_repointing(topology, leader_term, endpoint, repointing=True)
    home = (own_upstream(topology.metadata, endpoint) or upstream).address
    failures = []
    addresses = addresses_to_try(topology.observe(), endpoint, home, topology.hung_at, urgent=urgent)
    if nodes_first:
        addresses.sort(key=lambda address: address == home)
    for address in addresses:
        leader_term.check()
        try:
            server.repoint(address, topology.deadline)
        except StillStopping:
            if (upstream := server.upstream()) is not None and upstream.receiver is not Receiver.CONNECTED:
                topology.note_hung_address(upstream.address)
            raise
        failure = await_connected(topology, server)
        if failure is None:
            logger.warning("%s had lost its connection to %s, and now replicates from %s", endpoint, home, address)
            mark_repointing(topology, leader_term, endpoint, repointing=False)
            topology.clear_hung_address(address)
            return
        failures.append(f"{address}: {failure}")
    if (upstream := server.upstream()) is not None and (upstream.address != home or not upstream.running):
        server.repoint(home, topology.deadline)
    mark_repointing(topology, leader_term, endpoint, repointing=False)
    tried = "; ".join(failures) or f"{home} is down, and no other node has an address for it"
    advice = "check that it can connect to the nodes' serve.advertise, or to its load balancer"
    raise CommandRejected(f"{endpoint} cannot reach the cluster ({tried}): {advice}")


def await_connected(topology: Topology, server: ManagedServer) -> str | None:
    """Wait for a receiver that was just started to connect to this cluster. Return why it did not, or None."""
    started = runtime.monotonic()
    while (upstream := server.upstream()) is not None:
        if upstream.receiver is Receiver.CONNECTED and (upstream.uuid or upstream.server_id):
            return None if topology.observe().is_this_cluster(upstream) else "it is not this cluster"
        if runtime.monotonic() - started > (_STALE_ERROR_TIME if upstream.error else _CONNECT_TIMEOUT):
            return _failure(upstream)
        runtime.sleep(_POLL_INTERVAL)
    return "its replication was reset"


def _failure(upstream: Upstream) -> str:
    return upstream.error or (f"no answer in {_CONNECT_TIMEOUT:g} s" if upstream.running else "replication has stopped")


def addresses_to_try(
    seen: Observation, endpoint: Address, home: Address, hung_at: Mapping[Address, float], *, urgent: bool
) -> list[Address]:
    """Return the addresses to try for the server at `endpoint`, whose own setting is `home`.
    `hung_at`: when each address last kept a replica from stopping.
    """
    nodes = seen.nodes
    servers = {*seen.config.source.servers, seen.source}
    others = [
        address
        for address, is_up in nodes.items()
        # On another machine, a loopback address is that machine. Behind NAT, a node's may be a database server's.
        if is_up and address != home and address not in servers and (endpoint.is_loopback or not address.is_loopback)
    ]
    if home in nodes:
        addresses = [home, *others] if nodes[home] else others
    else:
        addresses = [home, *others] if urgent else [home]
    # An address that hangs interrupts the attempt, so it goes last: otherwise the others would never get their turn.
    return sorted(addresses, key=lambda address: hung_at.get(address, 0.0))


def mark_repointing(topology: Topology, leader_term: LeaderTerm, endpoint: Address, *, repointing: bool) -> None:
    """Record whether a replica's stop is Kingbus's own, so that any leader restarts it at a working node."""

    def change(metadata: Metadata) -> Changes:
        others = [name for name in metadata.repointing if name != str(endpoint)]
        return Metadata.repointing.to([*others, str(endpoint)] if repointing else others)

    topology.record(leader_term, change)
