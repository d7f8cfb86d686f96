"""Reports, from one observation, protection, each managed server, and the next step for a failed source."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal

from kingbus_node.api.failover import (
    AutomaticRejoin,
    Candidate,
    NextFailover,
    Protection,
    RejoinState,
    ServerHealth,
)
from kingbus_node.api.source import WaitsFor
from kingbus_node.api.standby import Standby
from kingbus_node.cluster.proofs import is_proved
from kingbus_node.config.preferences import unmanaged_preferences
from kingbus_node.dbserver.cascades import describe_cascade_risk
from kingbus_node.dbserver.managed.requirements import describe_unsynced_binlog, semi_sync_risks
from kingbus_node.dbserver.parallel_apply import describe_few_workers
from kingbus_node.failover.choice import ONLY_MANUAL, next_source, only_by_name, promote_command
from kingbus_node.failover.comparison_decisions import Need, due_comparison, is_different
from kingbus_node.failover.decisions import describe_doubted_source
from kingbus_node.failover.estimate import failover_seconds
from kingbus_node.failover.faults import (
    MAX_FUTILE_FAILOVERS,
    Fault,
    Kind,
    Obstacle,
    candidates_can_probe,
    expected_crash_wait,
    failover_obstacle,
    source_fault,
)
from kingbus_node.failover.history import open_rejoins
from kingbus_node.failover.logins import login_problems
from kingbus_node.failover.observation import UNDRAINED, Observation
from kingbus_node.failover.parallel_hazards import one_worker_hazard, why_slow
from kingbus_node.failover.polling.monitor import MAX_LAG, LastPoll
from kingbus_node.failover.protection import (
    Reason,
    may_be_empty,
    unprotected_reasons,
    why_no_failover,
    why_not_replica,
    why_stranger,
)
from kingbus_node.failover.reads.log_lag import has_watched_source, log_lag
from kingbus_node.failover.reads.read_decisions import why_no_reads
from kingbus_node.failover.rejoin_decisions import current_rejoin
from kingbus_node.failover.state import read_fallback
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.status import SourceState
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

BEHIND: Final = "in a failover to it, writes wait until it has caught up"
NO_AUTOMATIC_FAILOVER: Final = "there would be no automatic failover"

_WILL_FAIL_OVER: Final = "Kingbus will fail over automatically"
_CONDITIONS: Final = {
    Kind.DOWN: "unless a node or the candidate reaches the source",
    Kind.REPLACED: "unless the source returns to its address",
    Kind.CUT_OFF: "unless a node reaches the source, which seems to be running: check the network and the accounts",
    Kind.STALLED: "unless commits go on",
    Kind.CRASHING: "once a candidate has caught up",
}
_REJOIN_SUMMARIES: Final = {RejoinState.RUNNING: "is rejoining", RejoinState.REFUSED: "cannot be rewound"}


@dataclass(frozen=True, slots=True)
class Outlook:
    """The parts of the leader's status that concern failover."""

    protection: Protection
    servers: Sequence[ServerHealth]
    next_failover: NextFailover | None
    standby: Standby | None = None


def protection(seen: Observation, errors: Sequence[Text]) -> Protection:
    """Return whether a source that is polled is protected. `errors`: those of the last round of reconciling."""
    if seen.metadata.awaits_source:
        start = suggest("source start")
        text = Message("there is no source until ", start, " or a source switch names one: see ", suggest("status"))
        return Protection("unprotected", [text])
    if not seen.polls:
        return Protection("unprotected", [Reason.NOT_POLLED_YET])
    reasons = _problems_of_servers(seen, errors)
    if seen.is_protected:
        if seen.poll(seen.source).failed or seen.is_stalled or seen.why_not_source() or seen.why_source_doubted():
            reasons.append(Reason.WAS_PROTECTED if has_watched_source(seen) else Reason.LAST_SEEN_PROTECTED)
    elif not reasons:
        reasons = ["the cluster does not acknowledge all of the source's transactions yet"]
    if not reasons and (writable := seen.metadata.writable) and writable.away:
        reasons = [f"{seen.source} was unavailable, and applications are not routed to it yet"]
    reasons += [error for error in errors if error not in reasons]
    return Protection("unprotected" if reasons else "protected", reasons, failover_seconds(seen))


def _problems_of_servers(seen: Observation, errors: Sequence[Text]) -> list[Text]:
    """Return what is wrong with the source, with reading from it, or with all of its candidates at once."""
    reasons: list[Text] = [
        *_reader_problems(seen),
        *unprotected_reasons(seen.source, seen.polls, [*reported_candidates(seen)], seen.state),
    ]
    if seen.why_source_doubted():
        reasons = [describe_doubted_source(seen), *_without_semi_sync_risks(seen, reasons)]
    if seen.is_managed and seen.metadata.promotion is None and (text := seen.why_not_opened()) and text not in errors:
        reasons.append(text)
    if len(stale := login_problems(seen)) == len(seen.promotable()):  # otherwise they are only `warnings`
        reasons += stale
    return reasons


def _without_semi_sync_risks(seen: Observation, reasons: Sequence[Text]) -> list[Text]:
    """Leave out that a restart has turned semi-sync off, which does not matter while the source stays fenced."""
    status = seen.poll(seen.source).current
    if status is None or not status.access.is_fenced:
        return list(reasons)
    risks = {f"{seen.source} {risk}" for risk in semi_sync_risks(status.semi_sync)}
    return [reason for reason in reasons if reason not in risks]


def _reader_problems(seen: Observation) -> Iterator[Text]:
    """Yield why a source that answers gets no acknowledgements."""
    if (commits := seen.reader.commits) is not None and commits.stall is WaitsFor.ACKNOWLEDGEMENT:
        yield Reason.COMMITS_WAIT
    if seen.is_stalled:
        yield Reason.DISK_STUCK
    stopped = seen.metadata.settings.stopped
    if (stopped or seen.reader.error is not None) and seen.status(seen.source) is not None:
        advice = Message("run ", suggest("source start")) if stopped else Message(suggest("source show"), " says why")
        yield Message(f"the cluster does not read from {seen.source}, so it cannot acknowledge commits: ", advice)


def warnings(seen: Observation) -> Iterator[Text]:
    """Yield what an administrator should know about the servers, although it does not end the protection."""
    for endpoint, poll in seen.polls.items():
        if poll.current is not None and poll.current.unproven_boot is not None:
            yield (
                f"{endpoint} takes no setting from an option file. If it runs with --no-defaults, it will be writable "
                "after a crash: restart it without that option"
            )
        may_be_source = seen.is_managed and not seen.is_reads_only(endpoint)
        if may_be_source and poll.current is not None and not poll.current.syncs_binlog:
            yield f"{endpoint} {describe_unsynced_binlog(poll.current.dialect)}"
        if seen.is_managed and poll.current is not None and poll.current.may_skip_cascades:
            yield Message(f"{endpoint} ", describe_cascade_risk(endpoint))
        if seen.awaits_xa(endpoint):
            yield describe_awaited_xa(endpoint, seen.source)
    if names := seen.metadata.volatile_settings:
        yield (
            f"{seen.source} has the former source's {list_some(names)}. The leader sets them again after a restart, "
            "whatever my.cnf says. To change one, run SET GLOBAL there too"
        )
    if text := _describe_suspended_short_waits(seen):
        yield text
    if seen.config.source.failover.mode == "automatic" and only_by_name(seen, seen.promotable()):
        yield Message(f"{NO_AUTOMATIC_FAILOVER}: {ONLY_MANUAL}. If the source fails, run ", promote_command(seen))
    yield from unmanaged_preferences(seen.config.source, seen.source)
    for endpoint in seen.promotable():
        if seen.poll(endpoint).is_behind:
            yield f"{endpoint} is more than {MAX_LAG:g} s behind: {BEHIND}"
    for endpoint, poll in seen.polls.items():
        if poll.is_behind and _has_few_workers(seen, endpoint):
            yield Message(f"{endpoint} ", describe_few_workers(endpoint))
    if len(stale := login_problems(seen)) < len(seen.promotable()):
        yield from stale


def _describe_suspended_short_waits(seen: Observation) -> str:
    limits = seen.config.source.failover
    waits = {"crashed_after": limits.crashed_after, "host_down_after": limits.host_down_after}
    keys = [f"source.failover.{key}" for key, wait in waits.items() if wait is not None and wait < limits.after]
    if limits.mode != "automatic" or not keys:
        return ""
    if seen.is_behind_proxy:
        return (
            f"the leader reaches {seen.source} through a proxy, or a NAT that changes ports, so a failover would get "
            f"the wait of source.failover.after. Connect the nodes directly, or remove {' and '.join(keys)}"
        )
    if seen.metadata.probation.failovers < MAX_FUTILE_FAILOVERS:
        return ""
    return (
        "there were two failovers in a row, so the next one would get the wait of source.failover.after. That ends "
        f"once {seen.source} has taken commits for {seen.metadata.probation.seconds} s"
    )


def describe_awaited_xa(endpoint: Address, source: Address) -> str:
    return (
        f"{endpoint} stays fenced while it has prepared XA transactions, because a client could commit them there. "
        f"Commit them or roll them back on {source}, where XA RECOVER lists them"
    )


def server_health(seen: Observation) -> list[ServerHealth]:
    """Return the state of each managed server; an empty list while this node does not poll them."""
    obstacles = {candidate.server: candidate.reasons[0] for candidate in seen.candidates() if candidate.reasons}
    fallback = read_fallback(seen.config, seen.metadata) if seen.is_managed else None
    readers = list(seen.metadata.read_route.servers) if fallback is None else [str(fallback)]
    return [
        replace(
            _server_health(seen, at, poll, obstacles.get(str(at), "")),
            rejoin=_rejoin(seen, at),
            restarts=len(seen.recent_restarts()) if at == seen.source else 0,
            compared_at=_compared_at(seen, at),
            proved=_is_proved(seen, at),
            differs=poll.status is not None and is_different(seen, poll.status),
            comparing=_is_comparing(seen, at),
            comparison_error=_comparison_error(seen, at),
            applied_lag_seconds=None if at == seen.source else _applied_lag(seen, poll),
            full=_is_full(seen, at),
            few_workers=_has_few_workers(seen, at),
            tuning_obstacle=_tuning_obstacle(seen, at),
            takes_reads=str(at) in readers,
            read_obstacle="" if str(at) in readers else _read_obstacle(seen, at),
            reads_only=seen.is_reads_only(at),
            manual_only=seen.is_manual_only(at),
            was_source=_was_source(seen, at),
            lost_accounts=[] if poll.current is None else list(poll.current.lost_accounts),
            unknown_login=poll.unknown_login,
            lacks_hook=poll.current is not None
            and poll.fence.has_shutdown_hook is False
            and not seen.is_reads_only(at),
            unfinished=at != seen.source and _is_unfinished(poll),
            may_be_empty=at != seen.source and not _is_unfinished(poll) and _may_be_empty(seen, at, poll),
        )
        for at, poll in seen.polls.items()
    ]


def _applied_lag(seen: Observation, poll: LastPoll) -> float | None:
    """Return a lower bound on a replica's lag behind the source, or None if that bound would mislead."""
    if poll.current is None or poll.current.upstream is None:
        return None
    lag_of_log = log_lag(seen)
    seconds = max(poll.lag.at_least, lag_of_log.at_least)
    is_known = poll.lag.is_bounded and lag_of_log.at_most <= MAX_LAG
    return round(seconds, 1) if is_known or seconds >= MAX_LAG else None


def _is_full(seen: Observation, endpoint: Address) -> bool:
    status = seen.poll(endpoint).current
    return str(endpoint) in seen.metadata.read_route.full or (status is not None and status.is_full)


def _has_few_workers(seen: Observation, endpoint: Address) -> bool:
    """Return whether a replica that Kingbus manages, and whose replication runs, would gain from more workers."""
    status = seen.poll(endpoint).current
    if status is None or not seen.is_managed or endpoint == seen.source:
        return False
    if status.dialect.is_mariadb:
        must_be_serial = bool(_tuning_obstacle(seen, endpoint))
    else:
        must_be_serial = one_worker_hazard(seen.state, seen.poll(seen.source).status) is not None
    return status.has_few_workers and seen.replicates_here(status) and not must_be_serial


def _tuning_obstacle(seen: Observation, endpoint: Address) -> Text:
    """Return why a replica that Kingbus manages must do without its fastest settings, or ''."""
    status = seen.poll(endpoint).current
    source = seen.poll(seen.source).status
    if status is None or status.upstream is None or not seen.is_managed or endpoint == seen.source:
        return ""
    return why_slow(endpoint, status, source, seen.state)


def _read_obstacle(seen: Observation, endpoint: Address) -> Text:
    return (why_no_reads(seen, endpoint) or "") if seen.is_managed and endpoint != seen.source else ""


def _is_unfinished(poll: LastPoll) -> bool:
    return poll.current is not None and (poll.current.unfinished or poll.current.is_held)


def _may_be_empty(seen: Observation, endpoint: Address, poll: LastPoll) -> bool:
    if (status := poll.current) is None:
        return poll.refused and not poll.run_by_others
    if status.dialect.flavor is not seen.state.flavor:
        return False
    return bool(why_stranger(endpoint, status, seen.state)) or may_be_empty(status, seen.state)


def _compared_at(seen: Observation, endpoint: Address) -> int | None:
    last = seen.metadata.comparisons.get(str(endpoint))
    return last.time if last is not None and seen.poll(endpoint).identity_key in (None, last.identity) else None


def _is_proved(seen: Observation, endpoint: Address) -> bool:
    status = seen.poll(endpoint).current
    if status is None or endpoint == seen.source or not is_proved(seen.metadata, endpoint, status.identity.key):
        return False
    return not (status.marks or seen.why_doubted(endpoint, status) or seen.why_filtered(endpoint, status))


def _is_comparing(seen: Observation, endpoint: Address) -> bool:
    """Return whether a comparison is running, or one that a server cannot do without is only waiting for its turn."""
    attempt = seen.attempt(endpoint)
    due = due_comparison(seen, endpoint, 0)
    is_awaited = due is not None and due.need <= Need.NO_PROOF and not _comparison_error(seen, endpoint)
    return attempt.is_running or is_awaited


def _comparison_error(seen: Observation, endpoint: Address) -> Text:
    """Return why the leader cannot compare a server. The first failure often passes by itself."""
    attempt = seen.attempt(endpoint)
    return attempt.error if attempt.failures > 1 and seen.is_managed and endpoint != seen.source else ""


def _rejoin(seen: Observation, endpoint: Address) -> AutomaticRejoin | None:
    is_automatic = seen.is_managed and seen.config.source.failover.rejoin != "manual"
    return current_rejoin(seen, endpoint) if is_automatic and endpoint != seen.source else None


def summarize_rejoin(rejoin: AutomaticRejoin) -> str:
    """Return the phrase that follows the address of a server whose rejoin has not ended."""
    return _REJOIN_SUMMARIES.get(rejoin.state, "has not rejoined yet")


def _needs_no_command(rejoin: AutomaticRejoin) -> bool:
    """Return whether `kingbus source rejoin` would only do what the leader does, is about to do, or was refused."""
    is_pending = rejoin.state is RejoinState.WAITING and bool(rejoin.reason) and not rejoin.advice
    return is_pending or rejoin.state in (RejoinState.RUNNING, RejoinState.REFUSED)


def reported_candidates(seen: Observation) -> Iterator[Candidate]:
    """Yield the candidates, without advice to run a rewind that is due, is running or was refused."""
    promotion = seen.metadata.promotion
    chosen = next_source(seen) if promotion is None else None
    for candidate in seen.candidates():
        endpoint = Address.parse(candidate.server)
        is_switching = promotion is not None and promotion.to == candidate.server in seen.metadata.next_sources
        rejoin = _rejoin(seen, endpoint) if candidate.reasons and seen.poll(endpoint).current is not None else None
        if is_switching and candidate.reasons and (status := seen.poll(endpoint).current) and not status.stopping:
            yield replace(candidate, reasons=["is becoming the source"])  # which has stopped its replication
        elif rejoin is not None and _needs_no_command(rejoin):
            yield replace(candidate, reasons=[summarize_rejoin(rejoin)])
        else:
            yield replace(candidate, is_next=endpoint == chosen)


def _was_source(seen: Observation, endpoint: Address) -> bool:
    addresses = (known.address for known in seen.metadata.known_sources.values())
    return endpoint != seen.source and str(endpoint) in addresses


def _has_rejoined(seen: Observation, endpoint: Address) -> bool:
    """Return whether a former source has been a replica since it was last replaced, even if it is down now."""
    metadata = seen.metadata | open_rejoins(seen.metadata, seen.config, 0)  # the stored records trail a promotion
    record = metadata.rejoins.get(str(endpoint))
    if record is not None and record.state in (RejoinState.REJOINED, RejoinState.REWOUND):
        return True
    status = seen.poll(endpoint).status
    if status is None or status.unfinished or status.dialect.flavor is not seen.state.flavor:
        return False
    return seen.replicates_here(status) and not (status.marks or seen.errant_gtids(status))


def _server_health(seen: Observation, endpoint: Address, poll: LastPoll, obstacle: Text) -> ServerHealth:
    name = str(endpoint)
    status = poll.current
    state = seen.state
    source = seen.source
    is_former = _was_source(seen, endpoint) and not _has_rejoined(seen, endpoint)
    role: Literal["source", "former source", "candidate"] = (
        "source" if endpoint == source else "former source" if is_former else "candidate"
    )
    if poll.failed:
        return ServerHealth(name, role, "refused" if poll.refused else "down", str(poll.error))
    if poll.is_stale:
        return ServerHealth(name, role, "down", f"{name} has not answered for {poll.age:.0f} s")
    if status is None:
        return ServerHealth(name, role, "unknown")
    if endpoint == source:
        return ServerHealth(name, role, "up")
    if status.is_drained or status.identity.key == source_identity(state):  # it may be the source under another name
        return ServerHealth(name, role, "up", obstacle=obstacle)
    is_comparable = status.dialect.flavor is state.flavor
    if is_comparable and (stranger := why_stranger(endpoint, status, state)):
        return ServerHealth(name, role, "detached", obstacle=stranger)
    errant = seen.errant_gtids(status) if is_comparable else ""
    if status.upstream is not None:
        health = ServerHealth(name, role, "up", errant_gtids=errant, obstacle=obstacle, behind=poll.is_behind)
        return replace(health, awaited_lock=poll.awaited_lock)
    refusal = why_not_replica(endpoint, status, state) if is_comparable else None
    refusal = seen.why_filtered(endpoint, status) or refusal
    return ServerHealth(name, role, "detached", errant_gtids=errant, obstacle=refusal or "")


def next_failover(seen: Observation, refusal: Text | None) -> NextFailover | None:
    """Return what will happen to a failing source; None if it works, or if it is left to an administrator.
    `refusal`: why the last attempt to start an automatic failover gave up.
    """
    source = seen.source
    failover = seen.config.source.failover
    poll = seen.poll(source)
    reader = seen.reader
    fault = source_fault(seen)
    is_failing = seen.is_source_overdue or fault is not None
    if not seen.manages_source or poll.run_by_others or not (is_failing or reader.error is not None):
        return None
    promotion = seen.metadata.promotion
    if promotion is not None and not (is_failing and promotion.to == str(source)):  # a new source may fail, too
        how = " automatically" if promotion.automatic else ""
        return NextFailover("running", f"Kingbus is promoting {promotion.to}{how}")
    if failover.mode != "automatic" or seen.metadata.awaits_source:
        return None
    if why := refusal or _why_blocked(seen, is_failing=is_failing):
        return NextFailover("blocked", Message("Kingbus will not fail over automatically: ", why), reason=why)
    if fault is None and reader.state is SourceState.CONNECTED:
        return NextFailover("waiting", f"{_WILL_FAIL_OVER} if the binlog connection to the source fails too")
    if fault is None:
        return NextFailover("waiting", _describe_waits(seen))
    return _countdown(seen, fault)


def _describe_waits(seen: Observation) -> str:
    """Say how long a source that still answers polls would have to fail before it is replaced."""
    failover = seen.config.source.failover
    wait = f"{failover.after:g} s"
    if not candidates_can_probe(seen) and failover.stalled_after > failover.after:
        wait = f"{failover.stalled_after:g} s, or refuses connections for {wait}"
    text = f"{_WILL_FAIL_OVER} if the source answers no poll for {wait}"
    after_crash = expected_crash_wait(seen)
    if after_crash < failover.after:
        text += f", or {after_crash:g} s after a crash"
    return text


def _countdown(seen: Observation, fault: Fault) -> NextFailover:
    """Say when the source will be replaced because of its fault, and what would still prevent that."""
    left = max(0.0, fault.left)
    when = f"in {math.ceil(left)} s" if left else "now"
    condition = _CONDITIONS[fault.kind]
    if fault.kind is Kind.DOWN and not candidates_can_probe(seen):
        condition = "unless a node reaches the source"
        if seen.outage is None and left:  # the nodes have yet to say whether it refuses connections
            when = f"within {math.ceil(left)} s"
    return NextFailover("waiting", f"{_WILL_FAIL_OVER} {when}, {condition}", round(left, 1))


def _why_blocked(seen: Observation, *, is_failing: bool) -> Text:
    """Return why there will be no automatic failover, or ''. It does not advise replacing a source that works."""
    why, advice = _describe_obstacle(seen)
    return Message(why, ". ", advice) if advice and is_failing else why


def _describe_obstacle(seen: Observation) -> tuple[str, Text]:
    """Return why there will be no automatic failover, and what to do instead. Either may be empty."""
    promote = promote_command(seen)
    first = rewind_first(server_health(seen))
    match failover_obstacle(seen):
        case None:
            return "", ""
        case Obstacle.NO_GTIDS:
            return str(why_no_failover(seen.state)), ""
        case Obstacle.SINGLE_NODE:
            return "a single node cannot tell a failed source from a failed network", Message("Run ", first, promote)
        case Obstacle.UNDRAINED:
            accept = Message("If it is lost, run ", first, promote_command(seen, "--accept-loss"))
            return f"the source {UNDRAINED}, and may have commits that the cluster lacks", Message("Start it. ", accept)
        case Obstacle.UNPROTECTED:
            advice = Message("To fail over anyway, run ", first, promote_command(seen, "--accept-loss"))
            return "the source was not protected", advice
        case Obstacle.NO_CANDIDATE:
            return "no candidate can be promoted", ""
        case Obstacle.MANUAL_ONLY:
            return ONLY_MANUAL, Message("Run ", promote)
        case Obstacle.FUTILE:
            return "the last failovers did not help", Message("Remove the cause, or run ", first, promote)


def manual_only_choice(servers: Sequence[ServerHealth]) -> str | None:
    """Return a candidate that can be promoted, if all that can are manual-only."""
    ready = [one for one in servers if one.role != "source" and one.state == "up" and not one.obstacle]
    return ready[0].server if ready and all(one.manual_only for one in ready) else None


def rewind_first(servers: Sequence[ServerHealth]) -> Text:
    """Return the words to put before the advice to promote, if no candidate can be promoted until it is rewound."""
    others = [server for server in servers if server.role != "source" and not server.reads_only]
    if any(server.state == "up" and not server.obstacle for server in others):
        return ""
    by_hand = (server for server in others if server.rejoin is None or not _needs_no_command(server.rejoin))
    errant = next((server for server in by_hand if server.errant_gtids), None)
    return "" if errant is None else Message(suggest("source rejoin", errant.server, "--rewind"), ", and then ")
