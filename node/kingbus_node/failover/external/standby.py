"""Pure functions that decide from one `Observation` whether a standby can take over from its source.

A standby reads a source that belongs to someone else. It cannot fence that source, so the takeover rests on evidence:

1. The source is read-only, or is a Kingbus cluster that has handed over. A source that is only quiet may have a client
   that writes now and then, so that counts only if the user says that the application has been stopped.
2. Nothing passes its ``read_only``: no replication, no open transaction, and no connected administrator.
3. Unless the source refuses every write, it must commit nothing for `QUIET_SECONDS`.
4. The log has all its commits, and it has made no further one just before the switch.

Of two clusters that take over from each other at the same time, at least one refuses: each records its promotion first,
and counts as taking writes from that moment. Then it asks the other, and accepts only an answer from a node that has
been caught up with its quorum since.
"""

from collections.abc import Iterator
from typing import Final

from kingbus_node.api.standby import OldSourceState, Standby
from kingbus_node.dbserver.external_source import External, ExternalCluster, ExternalServer
from kingbus_node.dbserver.external_writers import Replication, Writers
from kingbus_node.failover.choice import catch_up_seconds
from kingbus_node.failover.decisions import requested_target
from kingbus_node.failover.external.lost_region import discard_advice, errant_in_log
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.polling.monitor import MAX_LAG
from kingbus_node.failover.protection import why_no_failover
from kingbus_node.failover.reads.log_lag import log_lag
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.cluster_role import Role, has_own_source_in_log
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

QUIET_SECONDS: Final = 2.0
# These are plain text, because a suggested command gets the options that reach the reader's present cluster.
HAND_OVER_THERE: Final = "`source hand-over`"
TAKE_OVER_THERE: Final = "`source take-over`"


def why_writes_go_on(seen: Observation, found: External, *, application_stopped: bool) -> Text:
    """Return why the source may still take writes, and what to do; or ''."""
    source = seen.source
    if isinstance(found, ExternalCluster):
        if _is_own_standby(seen, found):
            return ""
        if found.role.role is not Role.HANDED_OVER and not application_stopped:
            return f"the cluster at {source} still takes writes: run {HAND_OVER_THERE} in that cluster first"
    elif may_take_source_back(seen):  # it replicates from this cluster, which has not read from it yet
        return _why_writable(seen, found, application_stopped)
    elif why := (
        _why_replicating(source, found.replication, application_stopped)
        or _why_writable(seen, found, application_stopped)
        or _why_clients_write(source, found.writers, application_stopped)
    ):
        return why
    if found.identity.key != source_identity(seen.state):
        return f"the server that answers at {source} is not the one that the cluster has last read from: try again"
    return ""


def _why_writable(seen: Observation, found: ExternalServer, application_stopped: bool) -> str:
    if found.is_read_only or application_stopped:
        return ""
    return (
        f"{seen.source} still takes writes: run {read_only_statement(seen)} there, or set read_only at its provider. "
        "If you have stopped every client instead, add --application-stopped"
    )


def _why_replicating(source: Address, replication: Replication, application_stopped: bool) -> str:
    if replication is Replication.STOPPED:
        return (
            f"{source} is a replica that does not replicate, so it may lack commits of its own source. Run START "
            "REPLICA there, or RESET REPLICA ALL if that source is no longer in use"
        )
    if replication is Replication.NONE or (application_stopped and replication is not Replication.BEHIND):
        return ""
    if replication is Replication.UNKNOWN:
        return (
            f"cannot tell whether {source} is a replica: grant the standby's account REPLICATION CLIENT there, or on "
            "MariaDB SLAVE MONITOR"
        )
    if application_stopped:
        return f"{source} is a replica, and has not applied all that it has received: let it catch up"
    return (
        f"{source} gets commits from other servers, as a replica or a member of a group: stop the application, and "
        "add --application-stopped"
    )


def _why_clients_write(source: Address, writers: Writers | None, application_stopped: bool) -> str:
    if writers is not None and writers.open_transactions:
        return (
            f"{source} still takes writes: it has open or prepared XA transactions ({writers.open_transactions}). Let "
            "them end, KILL the sessions that information_schema.INNODB_TRX lists, or end those that XA RECOVER lists"
        )
    if application_stopped:
        return ""
    if writers is None:
        return f"cannot tell whether clients still write on {source}: grant the standby's account PROCESS there"
    if writers.administrators:
        return (
            f"{source} still takes writes from {list_some(writers.administrators)}, which read_only may not stop. "
            "Disconnect them. If they write nothing, add --application-stopped"
        )
    return ""


def may_take_source_back(seen: Observation) -> bool:
    """Return whether the standby has read nothing since its own source was fenced. It may then take that source back,
    although the other side is its replica.
    """
    return seen.is_standby and has_own_source_in_log(seen.metadata)


def read_only_statement(seen: Observation) -> str:
    is_mariadb = seen.metadata.source.flavor == "mariadb"
    return "SET GLOBAL read_only = ON" if is_mariadb else "SET GLOBAL super_read_only = ON"


def _is_own_standby(seen: Observation, found: ExternalCluster) -> bool:
    """Return whether this cluster has handed over to one that has not taken over, and so may take its source back."""
    return found.role.role is Role.STANDBY and seen.metadata.cluster_uuid in found.chain


def refuses_all_writes(seen: Observation, found: External) -> bool:
    if isinstance(found, ExternalCluster):
        return found.role.role is Role.HANDED_OVER or _is_own_standby(seen, found)
    return found.refuses_administrators and found.replication is Replication.NONE


def describe_unreachable(seen: Observation, error: object) -> Message:
    return Message(
        f"cannot confirm that {seen.source} has ended its writes: {error}. If it is lost, run ",
        suggest("source take-over", "--accept-loss"),
    )


def choose_target(seen: Observation, wanted: Address | None, *, accept_loss: bool) -> Address:
    """Return the server that a takeover would promote. Raises CommandRejected."""
    if seen.state.executed is None:
        raise CommandRejected(f"the cluster has read nothing from {seen.source} yet")
    if why := why_no_failover(seen.state):
        raise CommandRejected(why)
    if not seen.polls:
        raise CommandRejected("the leader has not checked the database servers yet: try again")
    return requested_target(seen, wanted, accept_loss=accept_loss)


def lag_obstacles(seen: Observation, target: Address) -> Iterator[Text]:
    """Yield why the application would wait too long for `target`, if it stopped writing now."""
    if (behind := log_lag(seen).at_least) >= MAX_LAG:
        yield f"the cluster is at least {behind:.0f} s behind {seen.source}: let it catch up"
    poll = seen.poll(target)
    if poll.is_behind or (catch_up_seconds(poll) or 0.0) >= MAX_LAG:
        yield f"{target} needs more than {MAX_LAG:g} s to apply the log: let it catch up"


def standby_status(seen: Observation) -> Standby:
    """Return the state of a standby. It is ready if only the end of the source's writes is missing."""
    external = seen.external
    target = None
    obstacles: list[Text] = []
    try:
        target = choose_target(seen, None, accept_loss=False)
        obstacles += lag_obstacles(seen, target)
    except CommandRejected as error:
        obstacles.append(Message(error))
    if errant := errant_in_log(seen, external.found):
        obstacles.append(Message(f"the cluster at {seen.source} lacks {errant}. ", discard_advice()))
    waiting_for: Text = ""
    if external.found is not None:
        waiting_for = why_writes_go_on(seen, external.found, application_stopped=False)
    elif external.error:
        obstacles.append(describe_unreachable(seen, external.error))
    else:
        obstacles.append(f"the leader has not checked {seen.source} yet")
    return Standby(
        source=str(seen.source),
        source_state=_source_state(seen),
        ready=not obstacles,
        obstacles=obstacles,
        next_source=None if target is None else str(target),
        lag_seconds=_lag_seconds(seen, target),
        uncopied_accounts=seen.metadata.uncopied_accounts,
        take_over_requested=seen.config.source.standby.take_over,
        waiting_for=waiting_for,
        errant_gtids=errant,
    )


def _source_state(seen: Observation) -> OldSourceState:
    found = seen.external.found
    if found is None:
        return "unreachable" if seen.external.error else "unknown"
    is_read_only = found.is_read_only if isinstance(found, ExternalServer) else refuses_all_writes(seen, found)
    return "read-only" if is_read_only else "writable"


def _lag_seconds(seen: Observation, target: Address | None) -> float | None:
    """Return a lower bound on how far the next source, or else the log, is behind the source; None if unknown."""
    of_log = log_lag(seen)
    if not of_log.is_bounded and of_log.at_least < MAX_LAG:
        return None
    return round(max(of_log.at_least, 0.0 if target is None else seen.poll(target).lag.at_least), 1)


# Scheduled events


def event_changes(seen: Observation, found: External) -> Changes:
    """Return the change that records which scheduled events a takeover starts: those known to run at the source."""
    if isinstance(found, ExternalCluster):
        scheduler_on = found.role.event_scheduler
        disabled = set(found.role.disabled_events)
    else:
        # The scheduler of an old source is stopped for the takeover: by its DBA, or by MySQL with super_read_only.
        scheduler_on = found.scheduler_on or seen.metadata.event_scheduler
        disabled = (_copied_events(seen) | {*seen.metadata.disabled_events}) - found.enabled_events
    return Metadata.event_scheduler.to(scheduler_on) | Metadata.disabled_events.to(sorted(disabled))


def _copied_events(seen: Observation) -> set[str]:
    """Return the events that are disabled on one of the cluster's own servers, as all are on a replica."""
    polled = (poll.status for poll in seen.polls.values() if poll.status is not None)
    return {name for status in polled for name in status.disabled_events or ()}


def _events_left_disabled(seen: Observation, target: Address | None) -> set[str]:
    """Return the events that a takeover leaves disabled. On a former source, those that ran there are still enabled."""
    status = None if target is None else seen.poll(target).status
    disabled = _copied_events(seen) if status is None else {*(status.disabled_events or ())}
    return disabled & {*seen.metadata.disabled_events}


def starting_events(seen: Observation, target: Address | None) -> list[str]:
    """Return the scheduled events that would begin to run after a takeover."""
    if not seen.metadata.event_scheduler:
        return []
    return sorted(_copied_events(seen) - _events_left_disabled(seen, target))


def takeover_warnings(seen: Observation, target: Address | None) -> Iterator[Text]:
    """Yield what an application may miss on the new source."""
    if accounts := seen.metadata.uncopied_accounts:
        yield f"these accounts of {seen.source} are missing or different on the new source: {list_some(accounts)}"
    if disabled := sorted(_events_left_disabled(seen, target)):
        yield f"these events stay disabled, as they are disabled or not visible on {seen.source}: {list_some(disabled)}"
