"""Takes back the threads that Kingbus has set, once they are no longer safe, and the write sets of release 0.5.0.

The settings are the only evidence that a replica has applied with them. So they stay until `doubts` has recorded that.
A setting of the DBA's stays in any case, and keeps the replica from being promoted.

Under a MySQL source whose binlog can stop several workers, each replica is left with one, even if a DBA set more.
That fault changes no rows, so it leaves no doubt.
"""

import logging

from kingbus_node.cluster.filtered_replicas import find_doubt, find_filtered
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.parallel_apply import describe_serial
from kingbus_node.dbserver.parallel_change import plan_end_of_write_sets, plan_one_worker, plan_restoration
from kingbus_node.dbserver.parallel_safety import DOMAIN, FORMAT, WRITE_SETS, Hazard, setting_hazard
from kingbus_node.failover.observation import Observation, may_change
from kingbus_node.failover.parallel_hazards import one_worker_hazard, source_settings
from kingbus_node.failover.topology import Topology
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)


def end_unsafe_parallel_apply(topology: Topology, leader_term: LeaderTerm) -> None:
    """End the `settings_to_end`. Raises CommandRejected if a server refuses."""
    problems = []
    for endpoint, hazard in settings_to_end(topology.observe()).items():
        leader_term.check()
        try:
            _end(topology, endpoint, hazard)
        except ServerError as error:
            problems.append(f"cannot turn off unsafe parallel apply on {endpoint}: {error}")
    if problems:
        raise CommandRejected("; ".join(problems))


def settings_to_end(seen: Observation) -> dict[Address, Hazard]:
    """Return the servers on which the leader is to end a setting now, each with the reason."""
    source = source_settings(seen.status(seen.source), seen.metadata)
    if source is None or seen.why_not_source():  # a failover may be due, and must not wait for this
        return {}
    polled = {at: status for at in seen.polls if (status := seen.status(at)) is not None and not status.unfinished}
    unsafe = {at: hazard for at, status in polled.items() if (hazard := seen.unsafe_apply(at, status))}
    if not all(_is_recorded(seen, polled[at]) for at in unsafe):
        return {}
    found = {}
    if hazard := one_worker_hazard(seen.state, seen.status(seen.source)):
        found = {at: hazard for at, status in polled.items() if _may_lose_workers(seen, at, status)}
    for endpoint, status in polled.items():
        if not status.parallel.is_own or not may_change(seen.config, seen.state, endpoint, status):
            continue
        if not status.dialect.is_mariadb:
            found[endpoint] = WRITE_SETS
        elif endpoint != seen.source and not status.stopping:  # a rejoin checks the threads of a former source
            settings = source[FORMAT], source[DOMAIN], status.parallel.domain
            if hazard := unsafe.get(endpoint) or setting_hazard(status.dialect, *settings):
                found[endpoint] = hazard
    return found


def _may_lose_workers(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    if endpoint == seen.source or status.dialect.is_mariadb or not status.parallel.has_workers:
        return False
    return not (status.stopping or status.backup or status.is_held) and may_change(
        seen.config, seen.state, endpoint, status
    )


def _is_recorded(seen: Observation, replica: PolledServer) -> bool:
    identity = replica.identity.key
    return bool(find_doubt(seen.metadata, identity) or find_filtered(seen.metadata, identity))


def _end(topology: Topology, endpoint: Address, hazard: Hazard) -> None:
    with topology.connect_for_changes(endpoint) as server:
        dialect = server.dialect
        if hazard is WRITE_SETS:
            change = plan_end_of_write_sets(server.queries)
        else:
            change = plan_restoration(server.queries) if dialect.is_mariadb else plan_one_worker(server.queries)
        if not change.statements:
            return
        change.run(server.queries, lambda *statements: server.execute(topology.deadline(), *statements))
    if hazard is WRITE_SETS:
        logger.warning("turned off write sets on %s, because %s", endpoint, hazard.cause)
    else:
        logger.warning("turned off parallel apply: %s %s", endpoint, describe_serial(endpoint, dialect, hazard))
