"""Pure functions that decide from the polls whether the source is protected: whether a failover would be lossless.

There are two separate conditions. Every commit that a client saw succeed must be in the log: the source needs semi-sync
without a timeout, and no other replica that acknowledges. And some candidate must be ready for promotion.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Final

from kingbus_node.api.failover import Candidate
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import GTIDS_ON, HOW_TO_TURN_GTIDS_ON
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.facts.drain import describe_drained
from kingbus_node.dbserver.managed.lost_accounts import IF_ACCOUNTS_ARE_LOST
from kingbus_node.dbserver.managed.requirements import NO_SEMI_SYNC_PLUGIN, describe_lossy_flush
from kingbus_node.dbserver.managed.status import START_FENCED_ADVICE, PolledServer
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.markers import Mark, replace_command
from kingbus_node.dbserver.parallel_safety import FORMAT
from kingbus_node.failover.parallel_hazards import describe_serial_catch_up, one_worker_hazard
from kingbus_node.failover.polling.monitor import LastPoll, unapplied_gtids
from kingbus_node.failover.restarts import ignores_persisted_settings
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.source_variables import latest_variable
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import Suggestion, suggest

WRITABLE: Final = "is writable, but is not the source: run SET GLOBAL read_only = ON there"
"""Writes to a candidate would be errant transactions, which block its promotion."""

UNFINISHED: Final = (
    "is being changed by a rewind, a rebuild or a first copy of the data. Wait for that to finish. If you started it "
    "and your command was interrupted, run the command again"
)

END_TEMPORARY_TABLES: Final = (
    "If that is a temporary table, which no copy includes, run SET GLOBAL binlog_format = 'ROW' on the source, and let "
    "the applications reconnect"
)

OTHER_CLUSTERS_SOURCE: Final = "HOST:PORT is the other cluster's source, and the option file FILE has a login for it."

_ER_GTID_STRICT_OUT_OF_ORDER: Final = 1950


class Reason(StrEnum):
    """The members of `Candidate.reasons` and `Protection.reasons` that code tells apart from the others."""

    REPOINTING = "is being repointed to a working node"
    READS_ONLY = "is listed for reads only"
    NOT_POLLED_YET = "the leader has not checked the database servers yet"
    WAS_PROTECTED = "Kingbus has all commits that clients saw before the source failed, so a failover loses none"
    LAST_SEEN_PROTECTED = "if semi-sync was turned off after the source was last seen, a failover loses later commits"
    DISK_STUCK = "commits are waiting for the source's disk"
    COMMITS_WAIT = "commits are waiting on the source for an acknowledgement"


def why_no_failover(state: LogState) -> str | None:
    """Return why no server can replace another, or None. Without GTIDs, every comparison of servers would pass."""
    if not state.metadata.by_position:
        return None
    if (mode := state.metadata.gtid_mode) != GTIDS_ON:
        return f"failover needs GTIDs, and the source has gtid_mode = {mode}. {HOW_TO_TURN_GTIDS_ON}"
    return "failover needs GTIDs, and the source's last transaction has none. Commit any transaction on the source"


def candidate_problems(endpoint: Address, poll: LastPoll, state: LogState, server_id: int) -> Iterator[Text]:
    """Yield why a server cannot be promoted. Lag is no reason: a promotion waits for the candidate to apply the log.
    `server_id` is the cluster's, as replicas see it.
    """
    status = poll.current
    if status is None:
        yield _describe_failed_poll(endpoint, poll) if poll.failed else _why_silent(poll, "is not responding")
        return
    if status.is_drained:
        yield describe_drained(endpoint)
        return
    if state.flavor not in (None, status.dialect.flavor):  # their GTIDs cannot be compared
        yield "is not of the source's flavor: MySQL and MariaDB cannot replace each other"
        return
    if state.metadata.by_position:
        yield ("cannot be compared with the source without GTIDs: see docs/tasks/turn-gtids-on.md")
        return
    if stranger := why_stranger(endpoint, status, state):
        yield stranger  # alone, because its remedy is also that of all other problems
        return
    marked = why_marked(endpoint, status, state)
    found: list[Text | None] = [marked, *status.blockers, *status.other_readers, status.backup]
    yield from (_with_advice(endpoint, problem) for problem in found if problem)
    if unfenced := why_starts_unfenced(endpoint, status, state):
        yield unfenced
    if str(endpoint) in state.metadata.skipped:
        yield Message(
            "has run with the source's server_id, and so has skipped the source's transactions: give it another "
            "server_id, and run ",
            rebuild_command(endpoint, state),
        )
    if lost := why_not_replica(endpoint, status, state):
        yield lost
        return
    yield from _problems_as_replica(endpoint, status, poll.unused_domains.deleted, state, server_id)


def _describe_failed_poll(endpoint: Address, poll: LastPoll) -> Text:
    problem = f"cannot be polled: {poll.error}"
    may_have_lost_data = poll.refused and not poll.run_by_others
    return Message(problem, ". ", describe_refill(endpoint)) if may_have_lost_data else problem


def _problems_as_replica(
    endpoint: Address, status: PolledServer, deleted_domains: Collection[int], state: LogState, server_id: int
) -> Iterator[Text]:
    """Yield why a server that could be a replica may not reach exactly the log's transactions.
    `deleted_domains`: the log's MariaDB domains that the server does not know, and that a source has deleted.
    """
    log_gtids = state.executed
    errant = "" if log_gtids is None else compare(status.gtids, state).describe_errant()
    # Do not advise a server with errant transactions to rejoin, which would be refused.
    if status.upstream is not None or (not errant and log_gtids is not None and unapplied_gtids(status, log_gtids)):
        yield from _replication_problems(endpoint, status, state, server_id)
    if status.upstream is not None and deleted_domains:
        yield _describe_deleted_domains(deleted_domains, state)
    if status.access.mode is AccessMode.READ_WRITE:
        yield WRITABLE
    if errant:
        yield describe_errant(endpoint, errant)


def _describe_deleted_domains(domains: Collection[int], state: LogState) -> str:
    """Return the problem of a MariaDB replica that was copied after the source had deleted these GTID domains."""
    position = MariadbState.expect(state.executed).position()
    gtids = ",".join(str(position[domain]) for domain in sorted(domains))
    return (
        f"lacks {gtids}, whose GTID domain the source has deleted, and a promotion would wait for that. If it was "
        "copied after the deletion, run there: STOP ALL SLAVES; "
        f"SET GLOBAL gtid_slave_pos = CONCAT(@@gtid_slave_pos, ',{gtids}'); START ALL SLAVES"
    )


def _why_silent(poll: LastPoll, stale: str) -> str:
    return "has not been polled yet" if poll.status is None else stale


def describe_refill(server: object) -> Message:
    """Return the advice for a server that refuses the login, so that the leader cannot tell whether it is empty."""
    return Message("If it has lost its data, run ", replace_command(server))


def why_stranger(endpoint: Address, status: PolledServer, state: LogState) -> Message | None:
    """Return the problem of a server that is no replica, and has never had the cluster's data, or None."""
    gtids = status.gtids
    if status.upstream is not None or status.unfinished or not state.executed:
        return None
    was_source = status.identity.key in source_identities(state).values()
    if (gtids.executed or gtids.applied) and (was_source or compare(gtids, state).shares_history()):
        return None
    if was_source and status.dialect.has_server_uuid:  # a MariaDB keeps its identity when it loses its disk
        return None
    return Message(
        "has none of this cluster's transactions. To make it a copy of the source, run ", replace_command(endpoint)
    )


def rebuild_command(endpoint: Address, state: LogState) -> Suggestion:
    if _follows_cluster(state):
        return suggest("source rejoin", endpoint, "--rebuild", "--from", "HOST:PORT", "--source-defaults-file", "FILE")
    return suggest("source rejoin", endpoint, "--rebuild", "--from", _donor(state))


def against_options(state: LogState) -> Sequence[str]:
    """Return the options that a comparison needs if the source is another cluster, which has no tables."""
    return ("--against", "HOST:PORT", "--source-defaults-file", "FILE") if _follows_cluster(state) else ()


def _follows_cluster(state: LogState) -> bool:
    return state.metadata.settings.standby and bool(state.metadata.source.clusters)


def mark_remedy(endpoint: Address, mark: Mark, state: LogState) -> Message:
    """Return the advice for getting rid of a server's mark."""
    if not (options := against_options(state)):
        return mark.remedy(endpoint)
    verb = "Rebuild it, or repair it and run " if mark is Mark.DIFFERS else "Run "
    verify = suggest("replicas verify", endpoint, "--clear-mark", *options)
    return Message(verb, verify, ". ", OTHER_CLUSTERS_SOURCE.removesuffix("."))


def _donor(state: LogState) -> str:
    """Return the server from which a suggested command copies the data, because there may be no backup. The log does
    not name the servers of another cluster.
    """
    metadata = state.metadata
    if not metadata.settings.standby and (known := metadata.known_sources.get(str(metadata.source.server_id))):
        return known.address
    endpoints = metadata.settings.configured.get("endpoints")
    return str(endpoints[0]) if isinstance(endpoints, list) and not _follows_cluster(state) else "HOST:PORT"


def _with_advice(endpoint: Address, problem: Text) -> Text:
    """Complete a problem of `dbserver.managed.requirements`, which do not know the server's address."""
    if problem != NO_SEMI_SYNC_PLUGIN:
        return problem
    return Message(problem, ": run ", suggest("source install-plugin", endpoint, "semi-sync"))


def describe_errant(endpoint: Address, errant: str) -> Message:
    rewind = suggest("source rejoin", endpoint, "--rewind")
    return Message(f"has errant transactions: {errant}. To undo them, run ", rewind)


def why_marked(endpoint: Address, status: PolledServer, state: LogState) -> Message | None:
    """Return why a server's data must not become the source's, or None. Such a server may still be a replica."""
    if not status.marks:
        return None
    return Message(f"{status.marks[0].reason}. ", mark_remedy(endpoint, status.marks[0], state))


def why_not_replica(endpoint: Address, status: PolledServer, state: LogState) -> Text | None:
    """Return why a server cannot be a replica, or None. A replica silently skips events with its own server_id."""
    if status.unfinished:
        return UNFINISHED
    if may_be_empty(status, state):
        return Message(
            "may lack the source's data: it is not a replica, and neither it nor the source has GTIDs to compare "
            "yet. If it is empty, fill it with ",
            suggest("replicas add", endpoint, "--from", _donor(state)),
        )
    former = source_identities(state).get(str(status.identity.server_id), status.identity.key)
    skips = f"has the same server_id {status.identity.server_id} as"
    if former != status.identity.key and former == source_identity(state):
        return Message(
            f"{skips} the source, and would silently skip its transactions. Give it another server_id, and run ",
            rebuild_command(endpoint, state),
        )
    if former != status.identity.key and _lacks_writes_of(former, status, state):
        return Message(
            f"{skips} a former source ({former}), and would silently skip that server's transactions. Run ",
            rebuild_command(endpoint, state),
        )
    if lost := compare(status.gtids, state).lost_own_writes(status.identity):
        return Message(
            f"has lost transactions that it wrote itself, and would skip them as a replica: {lost.to_json()}. Run ",
            suggest("source rejoin", endpoint, "--rewind"),
            ", or else --rebuild",
        )
    return None


def may_be_empty(status: PolledServer, state: LogState) -> bool:
    """Return whether nothing shows that a server has the source's data, which can be older than the first GTID."""
    if state.executed is None or state.executed or status.gtids.executed or status.upstream is not None:
        return False
    return status.identity.key not in source_identities(state).values()


def _lacks_writes_of(identity: str, status: PolledServer, state: LogState) -> bool:
    if state.executed is None or not status.dialect.has_server_uuid:  # its own GTIDs look like that server's
        return True
    return bool(compare(status.gtids, state).unapplied().written_by(identity.removeprefix("uuid:")))


def source_identities(state: LogState) -> dict[str, str]:
    """Return the identity of each past or present source, by its server_id."""
    return {server_id: known.identity for server_id, known in state.metadata.known_sources.items()}


def why_starts_unfenced(endpoint: Address, status: PolledServer, state: LogState) -> str | None:
    """Return why a server might restart unfenced after a crash, and show clients unacknowledged commits."""
    if ignores_persisted_settings(endpoint, status, state.metadata):
        return "restarted writable, because it ignores mysqld-auto.cnf: restart it without --no-defaults"
    if status.starts_fenced or (status.starts_fenced is None and str(endpoint) in state.metadata.starts_fenced):
        return None
    verb = "may" if status.starts_fenced is None else "would"
    return (
        f"{verb} start unfenced after a crash, that is, open to applications: "
        f"{START_FENCED_ADVICE[status.dialect.flavor]}"
    )


def _replication_problems(endpoint: Address, status: PolledServer, state: LogState, server_id: int) -> Iterator[Text]:
    upstream = status.upstream
    if upstream is None:
        has_gtids = status.gtids.executed or status.gtids.applied
        command = suggest("source rejoin", endpoint) if has_gtids else suggest("candidates add", endpoint)
        yield Message("does not replicate from this cluster: make it a replica with ", command)
        return
    if not is_this_cluster(upstream, state, server_id):
        yield Message(
            f"replicates from {upstream.host}:{upstream.port}, which is not this cluster: point it at the cluster "
            "with ",
            suggest("source rejoin", endpoint),
        )
    if upstream.is_damaged:
        yield Message("has damaged replication files, as after a crash: run ", suggest("source rejoin", endpoint))
    elif upstream.applier_error:
        yield _describe_applier_error(endpoint, status, upstream, state)
    elif is_repointing(endpoint, state) and (upstream.problem or status.stopping):
        yield from filter(None, (upstream.lasting_problem, Reason.REPOINTING))
    elif status.stopping and upstream.problem:
        yield from filter(None, (upstream.lasting_problem, f"is not ready: {status.stopping}"))
    elif upstream.problem:
        yield upstream.problem


def _describe_applier_error(endpoint: Address, status: PolledServer, upstream: Upstream, state: LogState) -> Message:
    """Return the problem of a replica whose applier has stopped with an error, and a remedy that skips nothing."""
    rebuild = rebuild_command(endpoint, state)
    if compare(status.gtids, state).errant():
        remedy = Message("Undo its errant transactions with ", suggest("source rejoin", endpoint, "--rewind"))
    elif upstream.applier_error == _ER_GTID_STRICT_OUT_OF_ORDER:  # it crashed between DDL and storing its position
        remedy = Message("To continue after its last transaction, run ", suggest("source rejoin", endpoint))
    elif not status.dialect.is_mariadb and find_doubt(state.metadata, status.identity.key) is Doubt.PARALLEL_APPLY:
        remedy = Message(describe_serial_catch_up(status), ". If it stops again, run ", rebuild)
    elif upstream.may_lack_temporary_table and latest_variable(state.metadata, FORMAT) != "ROW":  # ROW logs none
        remedy = Message(f"It lacks a table of the source. {END_TEMPORARY_TABLES}. Then run ", rebuild)
    elif upstream.may_lack_temporary_table and one_worker_hazard(state, None):
        cause = "Several workers may have changed a table before its CREATE TABLE … SELECT"
        remedy = Message(f"{cause}. Run START REPLICA there, which now uses one. If it stops again, run ", rebuild)
    elif upstream.has_data_error:
        remedy = Message("It differs from the source: run ", rebuild)
    else:
        remedy = Message("Remove the cause and run START REPLICA there, or else run ", rebuild)
    return Message(
        f"has stopped replicating at error {upstream.applier_error}. ", remedy, f". The error is: {upstream.problem}"
    )


def is_repointing(endpoint: Address, state: LogState) -> bool:
    return str(endpoint) in state.metadata.repointing


def is_this_cluster(upstream: Upstream, state: LogState, server_id: int) -> bool:
    """Return whether a replica's source is this cluster, or is not known yet. `server_id` is the cluster's."""
    if state.flavor is Flavor.MARIADB:
        return upstream.server_id in (0, server_id)
    return upstream.uuid in ("", state.metadata.cluster_uuid)


def source_problems(source: Address, poll: LastPoll, state: LogState) -> Iterator[Text]:
    """Yield why clients may see commits that exist only on the source, and the source's other problems."""
    status = poll.current
    if poll.run_by_others:
        yield f"{source} is run by another system. {poll.error}"
        return
    if status is None:
        why = poll.error or _why_silent(poll, "it responds too slowly")
        failure = f"cannot poll {source} with the admin account: {why}"
        yield Message(failure, ". ", IF_ACCOUNTS_ARE_LOST) if poll.unknown_login else failure
        return
    if status.is_drained:
        yield Message(f"{source} ", describe_drained(source))
    if status.has_lossy_flush:
        yield f"{source} {describe_lossy_flush(status.dialect)}"
    if applications := poll.fence.applications:
        yield (
            f"{source} has clients that could go on writing there after a failover ({list_some(applications)}): "
            "revoke SUPER, CONNECTION ADMIN and READ_ONLY ADMIN from them, and let them reconnect"
        )
    problems: list[Text | None] = [*status.risks, *status.blockers, why_starts_unfenced(source, status, state)]
    for problem in filter(None, dict.fromkeys(problems)):
        yield Message(f"{source} ", _with_advice(source, problem))


def unprotected_reasons(
    source: Address, polls: Mapping[Address, LastPoll], candidates: Sequence[Candidate], state: LogState
) -> Iterator[Text]:
    if why := why_no_failover(state):
        yield why
        return
    yield from source_problems(source, polls.get(source, LastPoll()), state)
    candidates = [one for one in candidates if Reason.READS_ONLY not in one.reasons]
    if not candidates:
        yield Message("no candidate can be promoted: add one with ", suggest("candidates add", "HOST:PORT"))
    elif not any(c.able for c in candidates):
        reasons = Message.join("; ", (Message(f"{c.server} ", c.reasons[0]) for c in candidates))
        yield Message("no candidate can be promoted: ", reasons)
