"""Pure functions that decide from one `Observation` what to do to the source, and which server replaces it."""

from dataclasses import dataclass
from enum import Enum, auto

from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.choice import ONLY_MANUAL, choose, only_by_name, promote_command
from kingbus_node.failover.observation import Observation, is_foreign
from kingbus_node.failover.protection import Reason, why_starts_unfenced
from kingbus_node.failover.state import is_primary
from kingbus_node.source.status import SourceState
from kingbus_node.store.metadata import Writable
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest


class SourceAction(Enum):
    WITHDRAW_ROUTE = auto()
    FENCE = auto()
    ENFORCE_SEMI_SYNC = auto()
    MAKE_WRITABLE = auto()


@dataclass(frozen=True, slots=True)
class SourceDecision:
    action: SourceAction | None = None
    takes_writes: bool = False  # it is writable, and applications belong there
    problem: Text = ""  # for the administrator


def decide_source(seen: Observation) -> SourceDecision:
    """Decide about the source. After a restart it is fenced, until the log has caught up with it."""
    source = seen.source
    metadata = seen.metadata
    status = seen.status(source)
    if status is None:
        return SourceDecision()
    if metadata.writable is False and metadata.settings.stopped:
        text = f"applications are not routed to {source} while replication from it is stopped"
        return SourceDecision(problem=Message(f"{text}. If it is still the source, run ", suggest("source start")))
    withdraw = SourceAction.WITHDRAW_ROUTE if is_primary(seen.config, metadata, str(source)) else None
    if text := seen.why_not_source():
        promote = promote_command(seen)
        if is_foreign(seen.state, status) or not seen.poll(source).lost_gtids:  # the reader may yet accept the latter
            return SourceDecision(withdraw, problem=Message(f"{text}. If the source is lost, run ", promote))
        action = withdraw if status.access.mode is AccessMode.FENCED else SourceAction.FENCE
        return SourceDecision(action, problem=Message(f"{text}. It is fenced: run ", promote))
    if seen.why_source_doubted():  # new writes would build on the missing rows, and break the replicas that have them
        action = withdraw if status.access.mode is AccessMode.FENCED else SourceAction.FENCE
        return SourceDecision(action, problem=describe_doubted_source(seen))
    if status.is_drained:
        return SourceDecision()  # see `failover.drain`
    away = Writable("", away=str(source))
    if status.access.mode is AccessMode.READ_WRITE:
        if metadata.writable == away and seen.reader.state is not SourceState.CONNECTED:
            return SourceDecision()  # the reader compares its binlog with the log: MariaDB's GTIDs prove no history
        is_lax = not status.semi_sync_enforced and seen.reader.state is SourceState.CONNECTED
        return SourceDecision(SourceAction.ENFORCE_SEMI_SYNC if is_lax else None, takes_writes=True)
    if text := seen.why_not_opened():
        return SourceDecision(problem=text)
    was_open = metadata.writable in (Writable(str(source)), away)  # and not marked as closing by a switchover
    if was_open and status.mode_changed:
        text = f"{source} was fenced or made read-only outside Kingbus"
        return SourceDecision(problem=f"{text}: undo that, or restart it")
    return SourceDecision(SourceAction.MAKE_WRITABLE)


def describe_doubted_source(seen: Observation) -> Message:
    """Return the problem of a source that may have lost rows, with its remedy."""
    problem = f"{seen.why_source_doubted()}. It stays fenced"
    promote = Message("run ", promote_command(seen), " to replace it without loss")
    if seen.promotable():
        return Message(f"{problem}: ", promote)
    keep = suggest("source promote", seen.source, "--accept-loss")
    others = [at for at in seen.polls if at != seen.source and not seen.is_reads_only(at)]
    if not all(map(seen.is_in_doubt, others)):
        last_resort = Message("If none can be repaired, keep the source with ", keep)
        return Message(f"{problem}: ", promote, ", once a candidate is ready. ", last_resort)
    problem += ", and no candidate is known to have all rows"
    doubted = _only_doubted(seen)
    if (candidate := choose(seen, doubted) or only_by_name(seen, doubted)) is None:
        return Message(f"{problem}. To keep the source with the rows that it has, run ", keep)
    verify = suggest("replicas verify", candidate)
    replace = suggest("source promote", candidate, "--accept-loss")
    choice = Message("Keep the source with ", keep, ", or replace it with ", replace)
    return Message(f"{problem}. ", verify, " shows how the two differ. ", choice)


def skipping_replicas(seen: Observation) -> list[str]:
    """Return the MariaDB replicas that have the source's server_id, and so skip its transactions."""
    source_ids = seen.origin.server_ids
    return [
        str(endpoint)
        for endpoint in seen.polls
        if endpoint != seen.source
        and (status := seen.status(endpoint)) is not None
        and not status.dialect.has_server_uuid
        and status.upstream is not None
        and str(status.identity.server_id) in source_ids
    ]


def protected_servers(seen: Observation, status: PolledServer, *, has_lapsed: bool) -> list[str]:
    """Return the new value of `Metadata.protected`. `status` is the source's. `has_lapsed`: since the poll before, a
    commit has returned to its client without an acknowledgement.
    """
    source = seen.source
    was_protected = seen.is_protected and not has_lapsed
    is_safe = (
        ((was_protected and status.is_unopened) or not status.risks)
        and not seen.was_last_seen_at_risk
        and not why_starts_unfenced(source, status, seen.state)
        and (was_protected or (seen.is_acknowledging(source) and not seen.errant_gtids(status)))
    )
    kept = [name for name in seen.metadata.protected if name != str(source) and _is_stopped(seen, Address.parse(name))]
    return [str(source), *kept] if is_safe else kept


def _is_stopped(seen: Observation, endpoint: Address) -> bool:
    """Return whether a candidate's replication may still be stopped by an unfinished promotion."""
    status = seen.status(endpoint)
    return status is None or (status.upstream is not None and not status.upstream.running)


def requested_target(seen: Observation, target: Address | None, *, accept_loss: bool = False) -> Address:
    """Return the server that `kingbus source promote` promotes: `target`, or else the preferred candidate that can be
    promoted. With `accept_loss`, one that may lack rows is the last resort. Raises CommandRejected.
    """
    if target == seen.source:
        raise CommandRejected(f"{target} is already the source")
    if (poll := seen.poll(seen.source)).run_by_others:  # it cannot be fenced, and takes writes
        raise CommandRejected(f"cannot replace {seen.source}: {poll.error}")
    # A failover waits for a candidate that is being repointed.
    passing = {Reason.REPOINTING} if seen.poll(seen.source).failed else set()
    obstacles = {
        endpoint: [reason for reason in reasons if reason not in passing]
        for endpoint, reasons in seen.obstacles().items()
    }
    doubted = _only_doubted(seen)
    accepted = doubted if accept_loss else []
    if target is not None:
        if (reasons := obstacles.get(target)) and target not in accepted:
            advice = "To promote it anyway, use --accept-loss" if target in doubted else ""
            raise CommandRejected(Message(f"{target} ", Message.join("; ", reasons)), advice=advice)
        return target
    unobstructed = [endpoint for endpoint, reasons in obstacles.items() if not reasons]
    # A manual-only candidate with all rows keeps one that may lack rows from being the last resort.
    choices = unobstructed or accepted
    if (chosen := choose(seen, seen.promotable()) or choose(seen, choices)) is not None:
        return chosen
    if (manual := only_by_name(seen, choices)) is not None:
        promote = suggest("source promote", manual, *(["--accept-loss"] if accept_loss else []))
        raise CommandRejected(ONLY_MANUAL, cause=", ".join(map(str, choices)), advice=Message("Name one: ", promote))
    first_reasons = [Message(f"{endpoint} ", reasons[0]) for endpoint, reasons in obstacles.items()]
    cause = Message.join("; ", first_reasons) or "there are no candidates"
    raise CommandRejected("no candidate can be promoted", cause=cause, advice=accept_doubt_advice(seen))


def _only_doubted(seen: Observation) -> list[Address]:
    """Return the candidates whose only obstacle is that they may lack rows."""
    doubted = []
    for endpoint, reasons in seen.obstacles().items():
        if (status := seen.status(endpoint)) is not None and (doubt := seen.verdict(endpoint, status).doubt):
            harmless = {doubt}
            # The nodes refuse a replica that has missed an import. That is no obstacle if it has the whole log.
            if status.upstream is not None and not status.upstream.lasting_problem and not seen.missing_count(endpoint):
                harmless.add(status.upstream.problem)
            if harmless.issuperset(reasons):
                doubted.append(endpoint)
    return doubted


def accept_doubt_advice(seen: Observation) -> Text:
    """Return the advice for a source that has failed while --accept-loss would find a candidate, or else ''."""
    if seen.why_source_doubted() and not seen.promotable():
        return Message(suggest("source primary"), " says how to make writes return")
    has_failed = seen.poll(seen.source).is_overdue or seen.is_stalled or seen.why_not_source()
    if not has_failed or seen.promotable() or not _only_doubted(seen):
        return ""
    manual = only_by_name(seen, _only_doubted(seen))
    promote = suggest("source promote", *([manual] if manual else []), "--accept-loss")
    return Message("If the source is lost, ", promote, " promotes a candidate that may lack rows")
