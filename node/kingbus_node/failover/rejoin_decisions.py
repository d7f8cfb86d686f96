"""Pure functions that decide from one `Observation` whether a former source rejoins. `healing` acts on them.

Only a server that a promotion has replaced has a `Metadata.rejoins` record, and that is closed as soon as the server
replicates again. So nothing that an administrator does to a replica or to any other candidate is ever undone. The
exception is a hand-over that resets the log, which opens a record for every server (`lost_region`).

A record is also closed when its server is removed from the list, and then opens again if the server is listed again.
Nobody has watched it in between, so it is rewound only if it has been fenced since it started.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from kingbus_node.api.failover import AutomaticRejoin, RejoinState
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Receiver, Upstream
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.history import rejoined_state
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.protection import (
    describe_refill,
    mark_remedy,
    why_no_failover,
    why_not_replica,
    why_starts_unfenced,
)
from kingbus_node.source.metadata import source_identity
from kingbus_node.util.addresses import Address
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.server_text import cut_older_text
from kingbus_node.util.suggestions import suggest

_MAX_RETRY_DELAY: Final = 300
_MAX_REASON: Final = 600  # characters; the metadata is repeated in every segment
_PROMOTING: Final = "a promotion is in progress"


class RejoinAction(Enum):
    REJOIN = auto()
    REWIND = auto()


_ABOUT_TO: Final = {
    RejoinAction.REJOIN: "Kingbus is about to make it a replica",
    RejoinAction.REWIND: "Kingbus is about to rewind it",
}


@dataclass(frozen=True, slots=True)
class RejoinDecision:
    """A server's new `state`, and the `action` that goes with RUNNING."""

    state: RejoinState
    reason: Text = ""
    advice: Text = ""
    action: RejoinAction | None = None
    is_unlisted: bool = False  # why the state is LEFT

    def applied_to(self, record: AutomaticRejoin, now: float) -> AutomaticRejoin:
        """Return the record after this decision, which is the same one if there is nothing new."""
        failures = record.failures + 1 if self.state is RejoinState.FAILED else record.failures
        reason = str(self.reason)[:_MAX_REASON]
        new = replace(record, state=self.state, reason=reason, advice=str(self.advice), failures=failures)
        if self.state.is_closed:
            new = replace(new, was_unlisted=self.is_unlisted)
        return record if new == record else replace(new, time=int(now))


def decide_rejoin(seen: Observation, endpoint: Address, now: float) -> RejoinDecision | None:
    """Decide about a server at the Unix time `now`. Return None to leave both it and its record as they are."""
    record = seen.metadata.rejoins.get(str(endpoint))
    status = seen.status(endpoint)
    if record is None or not may_be_due(record) or endpoint == seen.source or not (seen.is_managed and seen.polls):
        return None
    if seen.metadata.promotion is not None or why_no_failover(seen.state):
        return None
    if endpoint not in seen.polls:
        return RejoinDecision(RejoinState.LEFT, "it is no longer a candidate", is_unlisted=True)
    if status is not None and seen.is_handed_over_source(endpoint, status):
        return None
    if status is not None and (closed := _closed(seen, endpoint, status)):
        return closed
    if record.state.is_closed:
        return RejoinDecision(RejoinState.WAITING)  # it is listed again
    if seen.config.source.failover.rejoin == "manual" or record.state is RejoinState.REFUSED:
        return None
    if record.state is RejoinState.FAILED and abs(now - record.time) < retry_delay(record.failures):
        return None
    if status is None:
        return RejoinDecision(RejoinState.WAITING, "it is down") if seen.poll(endpoint).failed else None
    if status.is_drained:
        return RejoinDecision(RejoinState.WAITING, "it is drained", "Restart it")
    if str(endpoint) in seen.metadata.drained:  # `failover.drain` tries first
        return RejoinDecision(RejoinState.WAITING, "its drain has just ended")
    if status.is_held:
        return RejoinDecision(
            RejoinState.WAITING, "a Kingbus command is changing it", "If that was interrupted, run it again"
        )
    return _attempt(seen, endpoint, status)


def may_be_due(record: AutomaticRejoin) -> bool:
    """Return whether a record is open, or would open again if its server were listed."""
    return not record.state.is_closed or (record.state is RejoinState.LEFT and record.was_unlisted)


def current_rejoin(seen: Observation, endpoint: Address) -> AutomaticRejoin | None:
    """Return a server's record for status. Why it waits is decided again, because the record trails the polls: by a
    moment, or for as long as another server is being rewound.
    """
    stored = seen.metadata.rejoins.get(str(endpoint))
    if stored is None:
        return None
    reason = cut_older_text(str(stored.reason))
    record = replace(stored, reason=read_message(reason), advice=read_message(str(stored.advice)))
    if record.state is not RejoinState.WAITING:
        return record
    # The leader fences a server that has come back, which outdates its poll but leaves the decision as it is.
    seen = seen.with_poll(endpoint, replace(seen.poll(endpoint), outdated=False))
    decision = decide_rejoin(seen, endpoint, record.time)
    if decision is None:
        return record if seen.metadata.promotion is None else replace(record, reason=_PROMOTING, advice="")
    if decision.action is not None:
        return replace(record, reason=_ABOUT_TO[decision.action], advice="")
    return replace(record, reason=decision.reason, advice=decision.advice)


def retry_delay(failures: int) -> int:
    """Return the seconds between a failure and the next attempt."""
    return min(1 << min(failures, 16), _MAX_RETRY_DELAY)


def _closed(seen: Observation, endpoint: Address, status: PolledServer) -> RejoinDecision | None:
    """Return how a rejoin has ended: the server is a replica, or is no longer Kingbus's to change. Otherwise None."""
    upstream = status.upstream
    if status.is_held or _is_unfinished(status) or _has_discarded(seen, endpoint, status):
        return None
    if upstream is None:
        is_same = seen.was_source(endpoint, status.identity.key) and status.identity.key != source_identity(seen.state)
        return None if is_same else RejoinDecision(RejoinState.LEFT, "another server has its address now")
    if is_taken_over(seen, endpoint, upstream) or status.marks or seen.errant_gtids(status):
        return RejoinDecision(RejoinState.LEFT, "an administrator has taken it over")
    return RejoinDecision(rejoined_state(seen.metadata, endpoint)) if seen.replicates_here(status) else None


def _attempt(seen: Observation, endpoint: Address, status: PolledServer) -> RejoinDecision:
    """Decide about a server that is up, and due for an attempt."""
    upstream = status.upstream
    command = suggest("source rejoin", endpoint, "--rewind")
    if upstream is not None and is_taken_over(seen, endpoint, upstream):
        return RejoinDecision(RejoinState.WAITING, "its replication was stopped or repointed", Message("Run ", command))
    is_due = _is_unfinished(status) or _has_discarded(seen, endpoint, status)
    if upstream is not None and not upstream.is_damaged and not is_due:
        return RejoinDecision(RejoinState.WAITING)  # without a reason, status shows the replica's own error
    if seen.is_standby and status.marks and not (status.unfinished or seen.errant_gtids(status)):
        reason = "the nodes have no login with which to compare it"
        return RejoinDecision(RejoinState.WAITING, reason, mark_remedy(endpoint, status.marks[0], seen.state))
    if seen.poll(seen.source).failed:
        if seen.promotable_unnamed() or seen.awaits_repointing():  # the promotion comes first
            return RejoinDecision(RejoinState.WAITING, "the source is down")
        if status.marks:
            advice: Text = "If the source is lost, see docs/reference/rejoin.md#the-comparison-after-a-rewind"
            return RejoinDecision(RejoinState.WAITING, "the source is down, so it cannot be compared", advice)
    if _may_have_other_disk(seen, endpoint, status) and not _is_unfinished(status):
        advice = Message("If it still has its data, run ", command, ". ", describe_refill(endpoint))
        return RejoinDecision(RejoinState.WAITING, "it has started without the fence in its my.cnf", advice)
    if not (why := why_not_clean(seen, endpoint, status)):
        return RejoinDecision(RejoinState.RUNNING, "Kingbus is making it a replica", action=RejoinAction.REJOIN)
    if _may_have_been_used(seen, endpoint, status):
        reason = f"{why}, and may have been in use while it was not listed"
        return RejoinDecision(RejoinState.WAITING, reason, Message("If nobody needs its changes, run ", command))
    if seen.config.source.failover.rejoin == "rewind":
        return RejoinDecision(RejoinState.RUNNING, "Kingbus is rewinding it", action=RejoinAction.REWIND)
    return RejoinDecision(RejoinState.WAITING, f"{why}, and source.failover.rejoin is clean", Message("Run ", command))


def _has_discarded(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    """Return whether a server has errant transactions since a hand-over has discarded them."""
    return str(endpoint) in seen.metadata.unrewound.servers and bool(seen.errant_gtids(status))


def _may_have_been_used(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    """Return whether clients may have written to a server since it was removed from the list."""
    return seen.metadata.rejoins[str(endpoint)].was_unlisted and not (status.is_unopened or _is_unfinished(status))


def _may_have_other_disk(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    """Return whether a MariaDB may have started empty and writable. Its clients then repeat its old GTIDs."""
    return not status.dialect.has_server_uuid and bool(why_starts_unfenced(endpoint, status, seen.state))


def _is_unfinished(status: PolledServer) -> bool:
    return status.unfinished or status.marks == (Mark.NOT_COMPARED,)


def is_taken_over(seen: Observation, endpoint: Address, upstream: Upstream) -> bool:
    """Return whether an administrator has pointed a server elsewhere, or has stopped its replication."""
    if upstream.is_damaged:  # a crash has stopped it, and may have cut its address short
        return False
    is_refused = bool(upstream.error) and str(endpoint) in seen.metadata.unrewound.servers  # by the reset log
    is_stopped = upstream.receiver is Receiver.STOPPED and not (upstream.lasting_problem or is_refused)
    is_stopped_by_hand = is_stopped and str(endpoint) not in seen.metadata.repointing
    return is_stopped_by_hand or upstream.channels > 1 or not seen.points_here(endpoint, upstream)


def why_not_clean(seen: Observation, endpoint: Address, status: PolledServer) -> str:
    """Return why it is not enough to start replication on a server, or ''."""
    if _is_unfinished(status):
        return "a rewind of it has not finished"
    if status.commits_waiting or seen.errant_gtids(status):
        return "it has errant transactions"
    # Without a server_uuid, a server that has lost its disk looks like the one that it was.
    may_be_wiped = not status.dialect.has_server_uuid and not status.gtids.executed
    may_be_wiped = may_be_wiped or _may_have_other_disk(seen, endpoint, status)
    lacks = why_not_replica(endpoint, status, seen.state) or seen.why_filtered(endpoint, status)
    if may_be_wiped or lacks or status.marks or str(endpoint) in seen.metadata.skipped:
        return "it may lack data that replication cannot restore"
    return ""


def after_failure(endpoint: Address, error: object) -> RejoinDecision:
    advice = Message("Kingbus will try again. Or run ", suggest("source rejoin", endpoint, "--rewind"))
    return RejoinDecision(RejoinState.FAILED, Message(error), advice)
