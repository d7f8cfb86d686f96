"""Pure functions that judge the source from one `Observation`: what is wrong, and whether Kingbus replaces it.

Replacing a protected source loses no commit, whatever state it is in. So the delays and the second opinions here only
avoid needless failovers.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import Config
from kingbus_node.failover.choice import ONLY_MANUAL, choose, promote_command
from kingbus_node.failover.decisions import accept_doubt_advice
from kingbus_node.failover.observation import UNDRAINED, Observation
from kingbus_node.failover.outage import Found
from kingbus_node.failover.protection import why_no_failover
from kingbus_node.failover.restarts import CRASH_LOOP, describe_restarts
from kingbus_node.store.metadata import Changes, Metadata, Probation
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.keepalive import PROBE_INTERVAL
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

MAX_FUTILE_FAILOVERS: Final = 2
_PROBATION: Final = 60  # seconds
_TIME_TO_PROBE: Final = 0.7
"""Seconds that must be left of the wait after a crash for a candidate to try the address. A promotion would have to
wait for an attempt that is still running.
"""
_TIME_TO_CONFIRM: Final = 1.5
"""Seconds after ``host_down_after`` by which the voters have confirmed that a host is down, if they ever will."""


class Kind(Enum):
    DOWN = auto()
    REPLACED = auto()  # another server has its address
    CUT_OFF = auto()  # it may be running, but no node can read from it
    STALLED = auto()  # by its disk
    CRASHING = auto()  # it keeps restarting, or one restart may have lost rows

    @property
    def may_recur(self) -> bool:
        """Whether the cause may be in the workload or the network, and so hit the next source too."""
        return self not in (Kind.DOWN, Kind.REPLACED)


@dataclass(frozen=True, slots=True)
class Fault:
    kind: Kind
    text: str
    left: float  # seconds until an automatic failover is due
    is_seen_down: bool = False  # it has crashed, or its host is down. That needs no candidate's opinion


def source_fault(seen: Observation) -> Fault | None:
    """Return the fault for which the source is due to be replaced first, if it has any."""
    if seen.is_standby or seen.poll(seen.source).run_by_others:
        return None
    faults = filter(None, (_unreachable(seen), _stalled(seen), _crashing(seen)))
    if seen.metadata.settings.stopped:  # an administrator is at work
        faults = filter(lambda fault: fault.kind is Kind.DOWN, faults)
    return min(faults, key=lambda fault: max(0.0, fault.left), default=None)


def _unreachable(seen: Observation) -> Fault | None:
    source = seen.source
    outage = seen.outage
    limits = seen.config.source.failover
    poll = seen.poll(source)
    if seen.reader.is_receiving or not (seen.is_source_overdue or seen.why_not_source()):
        return None
    if (fault := _crashed(seen) or _host_down(seen)) is not None:
        return fault
    long_wait = max(limits.after, limits.stalled_after)
    wait = limits.after if candidates_can_probe(seen) or (outage is not None and outage.has_left) else long_wait
    if outage is not None and (outage.is_replaced or (seen.has_other_history and seen.why_not_source())):
        text = seen.why_not_source() or f"the server at {source} refuses the login, and may be another one"
        return Fault(Kind.REPLACED, text, wait - max(poll.age, outage.seconds))
    if outage is not None and outage.may_be_running:
        text = f"{source} answers, but the cluster has been cut off from it for {poll.age:.0f} s"
        return Fault(Kind.CUT_OFF, text, long_wait - poll.age)
    return Fault(Kind.DOWN, f"{source} has been unreachable for {poll.age:.0f} s", wait - poll.age)


def _crashed(seen: Observation) -> Fault | None:
    """Return a fault if the source's process has died, and a majority of the voters has found no server at its address.
    The address may fall silent afterwards, as that of a deleted pod does.
    """
    outage = seen.outage
    if seen.crashed_for is None or not _replaces_crash_sooner(seen):
        return None
    if outage is None or not outage.was_vacant or outage.may_be_running or outage.is_replaced:
        return None
    remaining = crash_wait(seen.config, seen.metadata) - seen.crashed_for
    return Fault(Kind.DOWN, f"{seen.source} has crashed", remaining, is_seen_down=True)


def _host_down(seen: Observation) -> Fault | None:
    """Return a fault if no voter has had a packet from the source's host for ``host_down_after``."""
    limits = seen.config.source.failover
    silence = seen.host_silence
    if silence is None or limits.host_down_after is None or silence.confirmed < limits.host_down_after:
        return None
    if seen.outage is not None and seen.outage.found in (Found.SOURCE, Found.REFUSAL):
        return None  # it takes new connections, so only the voters' sessions are cut off
    # A host that can only send repeats its packets now and then. That must not restart the wait of `after`.
    remaining = min(
        host_down_wait(seen.config, seen.metadata) - silence.confirmed, limits.after - seen.poll(seen.source).age
    )
    text = f"the host of {seen.source} has sent no packet for {silence.confirmed:.0f} s"
    return Fault(Kind.DOWN, text, remaining, is_seen_down=True)


def host_down_wait(config: Config, metadata: Metadata) -> float:
    """Return the seconds for which an automatic failover would now wait for a host that sends no packet.

    A network that keeps failing for a few seconds would move the source back and forth. So after two such failovers in
    a row, the host gets ``after``.
    """
    limits = config.source.failover
    if limits.host_down_after is None or metadata.probation.failovers >= MAX_FUTILE_FAILOVERS:
        return limits.after
    return min(limits.host_down_after, limits.after)


def may_be_host_down(seen: Observation) -> bool:
    """Return whether the source's host is down, or the voters are about to say whether it is."""
    wait = seen.config.source.failover.host_down_after
    silence = seen.host_silence
    if silence is None or wait is None:
        return False
    return silence.at_leader < wait + _TIME_TO_CONFIRM or _host_down(seen) is not None


def crash_wait(config: Config, metadata: Metadata) -> float:
    """Return the seconds for which an automatic failover would now wait after a crash of the source.

    A statement that crashes the source may crash the next one too. So after two such failovers in a row, the source
    gets the time to restart, and further crashes count as a crash loop.
    """
    limits = config.source.failover
    if limits.crashed_after is None or metadata.probation.failovers >= MAX_FUTILE_FAILOVERS:
        return limits.after
    return min(limits.crashed_after, limits.after)


def expected_crash_wait(seen: Observation) -> float:
    """Return `crash_wait` if the leader can see the source crash, and otherwise the usual wait."""
    return seen.config.source.failover.after if seen.is_behind_proxy else crash_wait(seen.config, seen.metadata)


def crash_wait_with_kept_address(config: Config, metadata: Metadata, source: Address) -> float | None:
    """Return `crash_wait` if a Service may keep the address of `source` during that wait, and otherwise None.

    That needs a source that starts fenced, because it may restart at any moment.
    """
    failover = config.source.failover
    if failover.mode != "automatic" or failover.crashed_after is None or str(source) not in metadata.starts_fenced:
        return None
    return crash_wait(config, metadata)


def _replaces_crash_sooner(seen: Observation) -> bool:
    return crash_wait(seen.config, seen.metadata) < seen.config.source.failover.after


def candidates_can_probe(seen: Observation) -> bool:
    """Return whether a candidate can test that it reaches the source. MariaDB cannot, so there a source that is merely
    silent gets as much time as one that is known to be cut off.
    """
    return seen.state.flavor is Flavor.MYSQL


def _stalled(seen: Observation) -> Fault | None:
    if (commits := seen.reader.commits) is None or not seen.is_stalled:
        return None
    text = f"commits on {seen.source} have waited for its disk for {commits.seconds:.0f} s"
    return Fault(Kind.STALLED, text, seen.config.source.failover.stalled_after - commits.stuck_seconds)


def _crashing(seen: Observation) -> Fault | None:
    if text := seen.why_source_doubted():
        return Fault(Kind.CRASHING, text, 0.0)
    count = len(seen.recent_restarts())
    return Fault(Kind.CRASHING, f"{seen.source} {describe_restarts(count)}", 0.0) if count >= CRASH_LOOP else None


# The route


def is_gone(seen: Observation) -> bool:
    """Return whether the source has left its address, so that whatever answers there next must be identified first."""
    outage = seen.outage
    if outage is None or not seen.manages_source or seen.reader.is_receiving or not seen.poll(seen.source).failed:
        return False
    if outage.may_be_running or (seen.has_other_voter and not outage.is_confirmed):
        return False
    return outage.found is not Found.SILENCE or outage.candidate_reaches is False or probing_candidate(seen) is None


def crash_wait_left(seen: Observation) -> float | None:
    """Return the seconds that are left of the short wait, if the source seems to have crashed and no answer so far
    says otherwise. The failover does not wait for a candidate's answer then.
    """
    if seen.crashed_for is None or not _replaces_crash_sooner(seen) or not (seen.outage is None or _crashed(seen)):
        return None
    return crash_wait(seen.config, seen.metadata) - seen.crashed_for


def probing_candidate(seen: Observation) -> Address | None:
    """Return the candidate that is to try the source's address, if that can change a decision."""
    if not seen.manages_source or not candidates_can_probe(seen) or not seen.is_source_overdue:
        return None
    if (left := crash_wait_left(seen)) is not None and left < _TIME_TO_PROBE:
        return None
    found = None if seen.outage is None else seen.outage.found
    is_automatic = seen.config.source.failover.mode == "automatic"
    if found is Found.SILENCE or (is_automatic and found in (None, Found.NO_SERVER, Found.NO_ROUTE)):
        return min(seen.promotable(), key=seen.missing_count, default=None)
    return None


# Automatic failover


class Obstacle(Enum):
    """A reason why there can be no automatic failover."""

    NO_GTIDS = auto()
    SINGLE_NODE = auto()
    UNDRAINED = auto()
    UNPROTECTED = auto()
    NO_CANDIDATE = auto()
    MANUAL_ONLY = auto()
    FUTILE = auto()


def failover_obstacle(seen: Observation) -> Obstacle | None:
    """Return what rules out an automatic failover, as far as that is known without asking the nodes and the candidate.
    The leader acts on this, and status reports it before the failover is due.
    """
    if why_no_failover(seen.state):
        return Obstacle.NO_GTIDS
    if not seen.has_other_voter:
        return Obstacle.SINGLE_NODE
    if seen.has_stopped_undrained:
        return Obstacle.UNDRAINED
    if not seen.is_protected or seen.state.flavor is None:
        return Obstacle.UNPROTECTED
    is_known = all(poll.failed or poll.is_stale or poll.current is not None for poll in seen.polls.values())
    if seen.polls and is_known and not seen.promotable_unnamed() and not seen.awaits_repointing():
        return Obstacle.MANUAL_ONLY if seen.promotable() else Obstacle.NO_CANDIDATE
    fault = source_fault(seen)
    is_futile = fault is not None and fault.kind.may_recur and seen.metadata.probation.failovers >= MAX_FUTILE_FAILOVERS
    return Obstacle.FUTILE if is_futile else None


def automatic_target(seen: Observation) -> Address | None:
    """Return the candidate for an automatic failover. None if no failover is due, or an answer or a candidate is still
    awaited. Raises CommandRejected if one is due, but there can be none.
    """
    if (fault := source_fault(seen)) is None or fault.left > 0:
        return None
    unconfirmed = f"{fault.text}, but no other node confirms that: not failing over"
    if (obstacle := failover_obstacle(seen)) is not None:
        promote = promote_command(seen)
        anyway = Message("to fail over anyway, run ", promote_command(seen, "--accept-loss"))
        remove_cause = Message("remove the cause, or run ", suggest("source promote"))
        refusals = {
            Obstacle.NO_GTIDS: CommandRejected(str(why_no_failover(seen.state))),
            Obstacle.SINGLE_NODE: CommandRejected(unconfirmed, advice=Message("If it is lost, run ", promote)),
            Obstacle.UNDRAINED: CommandRejected(f"{seen.source} {UNDRAINED}", advice=Message("start it, or ", anyway)),
            Obstacle.UNPROTECTED: CommandRejected(f"{fault.text}, and was not protected", advice=anyway),
            Obstacle.NO_CANDIDATE: CommandRejected(
                f"{fault.text}, and no candidate can be promoted", advice=accept_doubt_advice(seen)
            ),
            Obstacle.MANUAL_ONLY: CommandRejected(
                f"{fault.text}, and {ONLY_MANUAL}", advice=Message("run ", promote_command(seen))
            ),
            Obstacle.FUTILE: CommandRejected(f"{fault.text}, and the last failovers did not help", advice=remove_cause),
        }
        raise refusals[obstacle]
    if _host_down(seen) is not None:
        return choose(seen, (at for at in seen.promotable() if _has_answered_in_silence(seen, at)))
    if fault.kind in (Kind.DOWN, Kind.REPLACED, Kind.CUT_OFF):
        needs_probe = fault.kind is Kind.DOWN and not fault.is_seen_down and candidates_can_probe(seen)
        if (outage := seen.outage) is None or (needs_probe and outage.candidate_reaches is None):
            return None
        if not outage.is_confirmed and outage.found is not Found.SOURCE:  # which takes logins, but hangs otherwise
            raise CommandRejected(unconfirmed)
    ready = [at for at in seen.promotable() if not (fault.kind is Kind.CRASHING and seen.poll(at).is_behind)]
    return choose(seen, ready)


def _has_answered_in_silence(seen: Observation, candidate: Address) -> bool:
    """Return whether a candidate was polled after the source's host had missed a probe. Otherwise it may be on the same
    host or in the same zone, and be lost too.
    """
    assert seen.host_silence is not None
    return seen.poll(candidate).age < seen.host_silence.at_leader - PROBE_INTERVAL


def probation_changes(seen: Observation, fault: Fault) -> Changes:
    """Return the change that counts an automatic failover. It has helped once the next source has taken commits for a
    minute, and for longer than a crash loop took.
    """
    if not (fault.kind.may_recur or fault.is_seen_down):
        return {}
    restarts = seen.recent_restarts() or [0]
    seconds = max(_PROBATION, restarts[-1] - restarts[0])
    return Metadata.probation.to(Probation(seen.metadata.probation.failovers + 1, seconds))
