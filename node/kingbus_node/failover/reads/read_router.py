"""Keeps `Metadata.read_route` up to date. It has its own thread, because a promotion or a hung server delays rounds."""

import contextlib
import logging
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.failover.reads.read_capacity import full_readers
from kingbus_node.failover.reads.read_decisions import briefly_polled, decide_readers, why_no_reads
from kingbus_node.failover.rounds import repeating
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import Metadata, ReadRoute

logger = logging.getLogger(__name__)

_INTERVAL: Final = 0.5


def routing_reads(topology: Topology, leader_term: LeaderTerm) -> contextlib.AbstractContextManager[None]:
    """Update the route for the duration of the block, in which the servers must be polled."""
    return repeating("read-router", _INTERVAL, lambda: _update_route(topology, leader_term))


def _update_route(topology: Topology, leader_term: LeaderTerm) -> None:
    seen = topology.observe()
    topology.poll_briefly(briefly_polled(seen))
    if not seen.is_managed or (readers := decide_readers(seen)) is None:
        return
    old = seen.metadata.read_route
    new = ReadRoute(leader_term.term, readers, full_readers(seen, readers)) if readers else ReadRoute()
    if new == old:
        return
    topology.record(leader_term, Metadata.read_route.to(new))
    for name in new.full:
        if name not in old.full:
            logger.info("%s is near max_connections: new readers go to the other replicas", name)
    for endpoint in seen.polls:
        if str(endpoint) in readers.keys() - old.servers.keys():
            logger.info("reads are routed to %s", endpoint)
        elif str(endpoint) in old.servers.keys() - readers.keys():
            logger.info("%s leaves the replicas that take reads: it %s", endpoint, why_no_reads(seen, endpoint))
