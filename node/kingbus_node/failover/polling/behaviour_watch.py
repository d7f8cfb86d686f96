"""Reads how a managed server behaves, and gives it the source's settings. Functions raise ServerError."""

import logging
import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus_node.dbserver.behaviour.carry import carry_statement
from kingbus_node.dbserver.behaviour.compare import Difference, compare_behaviour
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

READ_INTERVAL: Final = 4.0
"""Seconds between two readings of a server's behaviour."""


@dataclass(frozen=True, slots=True)
class BehaviourPoll:
    """A server's behaviour at one time."""

    behaviour: Behaviour
    boot: int
    volatile: frozenset[str] = frozenset()  # the settings that a restart would reset, because MariaDB persists none
    refusals: Mapping[str, str] = field(default_factory=dict)  # its error, for each setting that it did not take


def poll_behaviour(server: ManagedServer, boot: int) -> BehaviourPoll:
    behaviour = server.behaviour()
    changed = server.volatile_variables() - {"init_connect"}  # the fence changes that
    return BehaviourPoll(behaviour, boot, changed.intersection(behaviour.settings))


def settable_differences(source: Behaviour | None, poll: BehaviourPoll, accepted: Collection[str]) -> list[Difference]:
    if source is None:
        return []
    return [one for one in compare_behaviour(source, poll.behaviour, accepted) if one.is_settable]


def due_differences(source: Behaviour | None, poll: BehaviourPoll, accepted: Collection[str]) -> list[Difference]:
    """Return the settable differences that may be removed while the server still replicates."""
    return [one for one in settable_differences(source, poll, accepted) if not one.may_stop_replication]


def carry(
    endpoint: Address, server: ManagedServer, differences: Collection[Difference], deadline: float | None = None
) -> dict[str, str]:
    """Give a server the source's values. Return its error for each that it refuses."""
    refusals = {}
    for one in differences:
        try:
            server.execute(deadline, carry_statement(server.dialect, one.name, one.value))
        except (QueryError, Refused) as error:  # the latter if the variable needs a further privilege
            refusals[one.name] = str(error)
        else:
            logger.warning(
                "set %s = %r on %s, as on the source. It was %r", one.name, one.value, endpoint, one.own_value
            )
    return refusals


def carry_and_poll(
    endpoint: Address, server: ManagedServer, poll: BehaviourPoll, source: Behaviour | None, accepted: Collection[str]
) -> BehaviourPoll:
    """Give a replica the source's values where its `poll` shows others, and return its behaviour after that."""
    if not (differences := due_differences(source, poll, accepted)):
        return poll
    refusals = carry(endpoint, server, differences)
    poll = poll_behaviour(server, poll.boot)
    tried = {one.name for one in differences}
    left = (one for one in settable_differences(source, poll, accepted) if one.name in tried)
    return replace(poll, refusals={one.name: refusals.get(one.name, f"it keeps {one.own_value!r}") for one in left})


class BehaviourWatch:
    """Follows one server over one connection, for the thread that polls it."""

    def __init__(self, endpoint: Address, server: ManagedServer) -> None:
        self._endpoint = endpoint
        self._server = server
        self._poll: BehaviourPoll | None = None
        self._due_at = -math.inf
        self._circumstances: tuple[AccessMode, bool, Behaviour | None] | None = None  # of the last reading

    def check(self, status: PolledServer, source: Behaviour | None, accepted: Collection[str]) -> BehaviourPoll | None:
        """Return the server's behaviour, or None while a command changes it.

        `source`: the behaviour whose settings the server is to get; None to leave it as it is.
        """
        if status.unfinished or status.is_held:
            self._circumstances = None
            return None
        circumstances = status.access.mode, status.upstream is None, source
        if circumstances != self._circumstances or runtime.monotonic() >= self._due_at:
            self._due_at = runtime.monotonic() + READ_INTERVAL
            try:
                poll = poll_behaviour(self._server, status.boot)
                self._poll = carry_and_poll(self._endpoint, self._server, poll, source, accepted)
            except QueryError as error:  # a system table is locked
                logger.info("cannot read the settings of %s now: %s", self._endpoint, error)
                if self._circumstances is None or self._circumstances[:2] != circumstances[:2]:
                    self._poll = None  # it is from before the server was filled or opened
            self._circumstances = circumstances
        return self._poll
