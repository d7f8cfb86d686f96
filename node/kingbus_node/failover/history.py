"""The last failover, the last promotion, and which of the replaced sources have yet to rejoin.

A failover is announced before the switch, because only the leader that began it knows why. It has happened once the
metadata names its target as the source, whichever leader finishes it. Nodes of earlier releases ignore these keys.
"""

from dataclasses import replace
from textwrap import shorten
from typing import Final

from kingbus_node.api.failover import AutomaticRejoin, LastFailover, LastPromotion, RejoinState
from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import Config
from kingbus_node.failover.faults import Fault, Kind, probation_changes
from kingbus_node.failover.observation import Observation
from kingbus_node.source.settings import first_endpoint
from kingbus_node.store.metadata import Changes, KnownSource, Metadata, Promotion, StoredFailover
from kingbus_node.store.state import LogState
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address

_MAX_REASON: Final = 300  # characters; a list of GTIDs can be long


def announce_failover(
    seen: Observation, request: Promotion, fault: Fault | None, *, is_switchover: bool, was_reached: bool
) -> Changes:
    """Return the metadata change to commit just before the source is switched to the target of `request`.
    `fault`: the source's when the promotion began.
    `was_reached`: the promotion could begin to stop writes on the old source.
    """
    if is_switchover and not request.automatic:
        return Metadata.next_failover.to(None)
    former = seen.source
    poll = seen.poll(seen.source)
    if fault is not None and (fault.kind is not Kind.DOWN or (fault.is_seen_down and not is_switchover)):
        reason = shorten(fault.text, _MAX_REASON)
    elif is_switchover:
        reason = "the source was unreachable, and came back during the promotion"
    elif poll.failed:
        reason = f"the source {'refused the admin account' if poll.refused else 'was unreachable'}: {poll.error}"
    elif was_reached:
        reason = "the source did not hand over its last transactions"
    else:  # it failed less than a poll ago
        reason = "the source was unreachable"
    target = Address.parse(request.to)
    protected = (is_switchover or seen.is_protected) and not seen.is_in_doubt(target)
    failover = StoredFailover(
        int(runtime.time()), str(former), request.to, reason, request.automatic, protected, request.number
    )
    counted = probation_changes(seen, fault) if fault is not None and request.automatic else {}
    return Metadata.next_failover.to(failover) | counted


def settle_failover(metadata: Metadata, source: str) -> Changes:
    """Return the metadata change that keeps an announced failover if it has happened, and drops one that cannot."""
    dropped = Metadata.next_failover.to(None) if metadata.promotion is None else {}
    return Metadata.last_failover.to(_stored_failover(metadata, source)) | dropped


def last_failover(metadata: Metadata, source: str) -> LastFailover | None:
    if (last := _stored_failover(metadata, source)) is None:
        return None
    return LastFailover(last.time, last.former, last.to, last.reason, last.automatic, last.protected)


def later_promotion(metadata: Metadata, source: str) -> LastPromotion | None:
    """Return the last promotion if it followed the last failover: a switchover, or any by an earlier release."""
    last = metadata.last_promotion
    failover = _stored_failover(metadata, source)
    if last is None or (failover is not None and last.number <= failover.number):
        return None
    return last_promotion(metadata)


def last_promotion(metadata: Metadata) -> LastPromotion | None:
    """Return the last switchover or failover that has finished."""
    if (last := metadata.last_promotion) is None:
        return None
    return LastPromotion(last.time, last.former, last.to, metadata.promotion_requesters.get(str(last.number)))


def with_requester(metadata: Metadata, number: int, requester: str | None) -> Changes:
    """Return the change that records who has asked for a new promotion. That one may fail, so the requesters of the
    last one and of a running one are kept.
    """
    kept = {str(one.number) for one in (metadata.last_promotion, metadata.promotion) if one is not None}
    requesters = {key: name for key, name in metadata.promotion_requesters.items() if key in kept}
    if requester is not None:
        requesters[str(number)] = requester
    return Metadata.promotion_requesters.to(requesters)


def open_rejoins(metadata: Metadata, config: Config, now: float) -> Changes:
    """Return the change that opens a record for each source that the latest promotions have replaced. It is derived
    from what leaders of every release store. A server with transactions that a hand-over has discarded gets one too.
    """
    running = metadata.promotion
    last = metadata.last_promotion
    if running is None and last is None:
        return {}
    source = str(first_endpoint(config, metadata))
    changes: Changes = {}
    if running is not None and running.to != source:
        running = None
    if running is not None:  # it may fail before it is writable, which is when a source becomes known otherwise
        known = {str(metadata.source.server_id): KnownSource(metadata.source.key, source)}
        changes = Metadata.known_sources.to({**metadata.known_sources, **known})
    records = dict(metadata.rejoins)
    external = None if metadata.takeover is None else metadata.takeover.former
    for one in (last, _stored_failover(metadata, source), running):
        if one is None or one.former in (source, external) or (last is not None and one.number < last.number):
            continue
        if one.former not in records or records[one.former].promotion < one.number:
            records[one.former] = AutomaticRejoin(RejoinState.WAITING, one.number, int(now))
    hand_over, unrewound, _ = metadata.unrewound
    for server in unrewound:
        if server != source and (server not in records or records[server].promotion < hand_over):
            records[server] = AutomaticRejoin(RejoinState.WAITING, hand_over, int(now))
    return changes | Metadata.rejoins.to(records)


def close_rejoin(metadata: Metadata, config: Config, server: Address, now: float) -> Changes:
    """Return the change that records that a server is a replica again."""
    changes = open_rejoins(metadata, config, now)
    metadata |= changes
    if (record := metadata.rejoins.get(str(server))) is None or record.state.is_closed:
        return changes
    closed = replace(record, state=rejoined_state(metadata, server), time=int(now), reason="", advice="")
    return changes | Metadata.rejoins.to({**metadata.rejoins, str(server): closed})


def rejoined_state(metadata: Metadata, server: Address) -> RejoinState:
    """Return the state that closes the record of a server that is a replica again."""
    record = metadata.rejoins[str(server)]
    was_saved = any((one.server, one.promotion) == (str(server), record.promotion) for one in metadata.saved_errant)
    return RejoinState.REWOUND if was_saved and record.state is not RejoinState.REFUSED else RejoinState.REJOINED


def may_have_seen_errant(state: LogState, promotion: int) -> bool:
    """Return whether clients may have seen errant transactions succeed on the source that a promotion has replaced.

    MariaDB reports a waiting commit as a success after KILL QUERY, and neither its binlog nor a counter shows that.
    """
    failovers = (state.metadata.last_failover, state.metadata.next_failover)
    was_protected = any(one is not None and one.number == promotion and one.protected for one in failovers)
    return state.flavor is not Flavor.MYSQL or not was_protected


def lost_by_promotion(state: LogState, config: Config, server: Address) -> int | None:
    """Return the promotion that has left a server with errant transactions that clients may have seen succeed. Return
    None if there is none, or if the server has been a replica since.
    """
    metadata = state.metadata | open_rejoins(state.metadata, config, 0)  # the stored records trail a promotion
    record = metadata.rejoins.get(str(server))
    if record is None or record.state in (RejoinState.REJOINED, RejoinState.REWOUND):
        return None
    return record.promotion if may_have_seen_errant(state, record.promotion) else None


def _stored_failover(metadata: Metadata, source: str) -> StoredFailover | None:
    announced = metadata.next_failover
    return announced if announced is not None and announced.to == source else metadata.last_failover
