"""The steps with which a promotion makes sure that the next source behaves as the last one did.

The routine polls are some seconds old. So a source that still answers is asked again, before any write is stopped.
Functions raise ServerError and CommandRejected.
"""

from contextlib import suppress
from dataclasses import replace

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.behaviour.carry import outlasts_restart
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.polling.behaviour_watch import (
    BehaviourPoll,
    carry,
    carry_and_poll,
    due_differences,
    poll_behaviour,
    settable_differences,
)
from kingbus_node.failover.proof import describe_refusals
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message


def record_source_behaviour(topology: Topology, leader_term: LeaderTerm, source: ManagedServer) -> None:
    """Record how the source behaves now. One that is closed may have restarted, and lost a setting by that."""
    seen = topology.observe()
    status = seen.status(seen.source)
    if status is not None and status.access.mode is AccessMode.READ_WRITE and seen.is_acknowledging(seen.source):
        with suppress(QueryError):  # a lock on a system table must not keep a source from being replaced
            topology.record(leader_term, Metadata.behaviour.to(source.behaviour()))


def lacks_settings(seen: Observation, target: Address) -> bool:
    """Return whether the last poll of a candidate shows other values than the source's, which may yet be set."""
    poll = seen.poll(target).behaviour
    accepted = seen.config.source.failover.accept_differences
    return poll is not None and bool(due_differences(seen.metadata.behaviour, poll, accepted))


def check_behaviour(
    topology: Topology, target: Address, server: ManagedServer, *, dry_run: bool = False
) -> BehaviourPoll:
    """Give the candidate `server` the source's settings, and return its behaviour. Refuse it if that still differs."""
    seen = topology.observe()
    last = seen.poll(target)
    if last.status is None:
        raise CommandRejected(f"{target} has not been polled yet: try again")
    poll = poll_behaviour(server, last.status.boot)
    if not dry_run:
        accepted = seen.config.source.failover.accept_differences
        poll = carry_and_poll(target, server, poll, seen.metadata.behaviour, accepted)
    if reasons := seen.with_poll(target, replace(last, behaviour=poll)).verdict(target, last.status).obstacles:
        raise CommandRejected(Message(f"{target} ", Message.join("; ", reasons)))
    return poll


def restore_settings(
    topology: Topology, source: Address, server: ManagedServer, status: PolledServer, checked: BehaviourPoll | None
) -> Changes:
    """Give a source that is about to be opened the settings that the log has for it. It stays closed if it refuses
    one. Return the change of `Metadata.volatile_settings`. `checked` is the result of `check_behaviour`, if any.

    A new source gets all of them. One that has restarted gets only those that it had got in this way, so that
    its option files decide about the others.
    """
    seen = topology.observe()
    metadata = seen.metadata
    is_new = str(source) in metadata.next_sources
    if not (is_new or metadata.volatile_settings):
        return {}
    poll = checked or seen.poll(source).behaviour
    if poll is None or poll.boot != status.boot or not is_new:
        poll = poll_behaviour(server, status.boot)
    differences = settable_differences(metadata.behaviour, poll, seen.config.source.failover.accept_differences)
    differences = [one for one in differences if is_new or one.name in metadata.volatile_settings]
    if reasons := describe_refusals(differences, carry(source, server, differences, topology.deadline())):
        raise CommandRejected(Message(f"{source} takes no writes, because it ", Message.join("; it ", reasons)))
    volatile = {*poll.volatile, *(one.name for one in differences if not outlasts_restart(server.dialect, one.name))}
    if not is_new:
        volatile &= {*metadata.volatile_settings}
    return Metadata.volatile_settings.to(sorted(volatile))
