"""Assesses the cluster's health. Each node assesses what it can see, the leader also the source, the members and the
archive. The node that receives a status request combines the results.

Each check is a pure function of the node's `Status` that yields problems. Their order matters, because the first one
becomes the summary: `_problems` and `_leader_problems` set it. Any problem makes the cluster degraded.

A risky placement is no problem in that sense: the cluster works, and rollouts and probes must go on. It only replaces
the words "all is well".
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from kingbus_node.api.cluster import Health, HealthState, Member, Status
from kingbus_node.api.failover import SavedErrant, ServerHealth
from kingbus_node.api.findings import Finding, StatusProblem, merge, problems_of, shorten, summarize
from kingbus_node.api.placement import Placement
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.api.source import WaitsFor
from kingbus_node.api.typed_messages import decode_messages
from kingbus_node.dbserver.errors import Cause
from kingbus_node.dbserver.managed.lost_accounts import IF_ACCOUNTS_ARE_LOST, RESTORE_ACCOUNTS
from kingbus_node.dbserver.parallel_apply import describe_few_workers
from kingbus_node.failover.choice import ONLY_MANUAL
from kingbus_node.failover.external.lost_region import discard_advice
from kingbus_node.failover.external.standby import HAND_OVER_THERE
from kingbus_node.failover.outlook import (
    BEHIND,
    NO_AUTOMATIC_FAILOVER,
    manual_only_choice,
    rewind_first,
    summarize_rejoin,
)
from kingbus_node.failover.polling.monitor import MAX_LAG
from kingbus_node.failover.protection import Reason, describe_refill
from kingbus_node.failover.restarts import CRASH_LOOP, describe_restarts
from kingbus_node.raft.errors import NO_SPACE
from kingbus_node.raft.pace import Slowness
from kingbus_node.source.other_replicas import HOW_TO_ACKNOWLEDGE_AGAIN
from kingbus_node.store.entry import Json
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.typed_json import encode

_ALL_IS_WELL: Final = "all is well"
_MAX_SOURCE_LAG: Final = 60.0  # seconds, as in the alert KingbusSourceLagHigh
_MAX_ARCHIVE_LAG: Final = 600.0  # seconds, as in the alert KingbusArchiveBehind
_MAX_LISTED: Final = 3
_MAX_CLOCK_SKEW: Final = 60.0
_DAY: Final = 86400.0
_EXPIRY_WARNING: Final = 14 * _DAY  # seconds, as in the alert KingbusCertificateEnds
_RETIRE_ADVICE: Final = "retire it (docs/tasks/retire-a-server.md)"
_UNFIXABLE_ADVICE: Final = f"If you cannot fix that, {_RETIRE_ADVICE}"
_WAIT_ADVICE: Final = "Check again in a few seconds"
_COMMITS_HANG: Final = StatusProblem(
    ProblemCode.COMMITS_WAIT_FOR_QUORUM,
    "commits on the source hang while no majority of the nodes runs",
    advice="Start enough nodes for a majority, or see docs/tasks/take-writes-without-the-cluster.md",
)
_BLOCKED_LOGINS: Final = StatusProblem(
    ProblemCode.LOGINS_BLOCKED,
    "waiting commits may be blocking logins to the source",
    "it accepts connections but does not answer, as when CREATE USER or GRANT waits for this cluster",
    "To keep a MySQL source instead of failing over, run `SET GLOBAL rpl_semi_sync_source_enabled = OFF` in an "
    "administrator's session that is still open. See docs/reference/sources.md#if-the-source-is-blocked",
)


def assess(status: Status) -> Health:
    """Return the health of the cluster as one node sees it. A known cause of waiting commits comes before them."""
    waiting = list(_waiting_commits(status))
    if not status.quorum:
        return _health("down", [*_quorum_problems(status, sees_waiting_commits=bool(waiting)), *waiting])
    if status.leader is None:
        summary = "no leader, so replication from the source has stopped"
        problems = [StatusProblem(ProblemCode.NO_LEADER, summary, reason) for reason in _unready_reasons(status)]
        return _health("down", [*problems, *waiting])
    if status.source.state == "connected":
        return _health("degraded", [*waiting, *_problems(status)], _placement_warning(status.placement))
    return _health("degraded", [*_problems(status), *waiting])


def _placement_warning(placement: Placement | None) -> str:
    """Return why not all is well in a cluster without problems, or ''. A cluster on one host is what it seems to be."""
    if placement is None:
        return ""
    if placement.unmatched and not placement.is_at_risk:
        return placement.describe_unmatched()
    return placement.summary if placement.is_at_risk or placement.survives == "unknown" else ""


def combine(reports: Iterable[object], extra: Sequence[StatusProblem] = ()) -> Health:
    """Combine the nodes' `Health` reports, given as JSON, with `extra` problems. The cluster is down if all are.
    If it is healthy, it gets the text of the first report, which must be the leader's.
    """
    known = [item for item in reports if isinstance(item, dict)]
    down = all(item.get("state") == "down" for item in known)
    problems = [problem for item in known for problem in problems_of(item)]
    warning = str(known[0].get("text") or "") if known else ""
    return _health("down" if down else "degraded", [*problems, *extra], warning)


def to_rpc(health: Health) -> list[Json]:
    """Encode the leader's health as an RPC response, for a node that cannot reach the leader's admin API."""
    return [health.state, str(health.text), encode(health.findings)]


def from_rpc(response: object) -> Health | None:
    """Decode the health that `to_rpc` encoded. Return None if the response is invalid."""
    match response:
        case ["healthy" | "degraded" | "down" as state, str(text), findings]:
            return combine([{"state": state, "text": text, "findings": decode_messages(findings)}])
        case _:
            return None


def _health(state: HealthState, problems: Sequence[StatusProblem], warning: str = "") -> Health:
    """Return a `Health` with `state` and the merged problems, or else a healthy one with `warning` as its text."""
    merged = merge(problems)
    if not merged:
        text = warning or _ALL_IS_WELL
        return Health("healthy", text, shorten(text))
    return Health(state, Message.join("; ", merged), summarize(merged), [Finding.of(problem) for problem in merged])


# The order of the problems


def _problems(status: Status) -> Iterator[StatusProblem]:
    """Yield the problems of a node that has a quorum and a leader, the most serious first, but each after its cause."""
    yield from _foreign_archive_problems(status)
    is_out_of_space = status.source.cause == Cause.NO_SPACE
    if is_out_of_space:
        yield from _suspension_problems(status)
    if status.archive is not None and status.archive.awaits_source and not status.awaited_voters:
        yield from _member_problems(status.members)  # the advice about the servers would need a source
    elif status.role == "leader":
        yield from _leader_problems(status)
    if not is_out_of_space:
        yield from _suspension_problems(status)
    yield from _node_problems(status)
    yield from _readiness_problems(status)


def _leader_problems(status: Status) -> Iterator[StatusProblem]:
    """Yield the problems that only the leader can see."""
    # In both cases, no problem about the protection names the candidates' obstacles.
    is_protected = status.is_standby or (status.protected is not None and status.protected.state == "protected")
    yield from _late_commit_problems(status)
    faults = [*_progress_problems(status), *_source_problems(status)]
    about_source = _with_next_failover(status, [*faults, *_protection_problems(status)])
    causes = _candidates_that_end_protection(status)
    yield from about_source[: len(faults)]
    yield from _account_problems(status.servers)
    yield from _server_problems(causes, is_protected=False)
    yield from about_source[len(faults) :]
    if (skew := abs(status.source.clock_ahead or 0.0)) > _MAX_CLOCK_SKEW:
        summary = f"the clocks of {status.node} and of the source are {skew:.0f} s apart"
        yield StatusProblem(ProblemCode.CLOCK_SKEW, summary, advice="Synchronize both with NTP")
    yield from _member_problems(status.members)
    others = [server for server in status.servers if server not in causes]
    yield from _server_problems(others, is_protected=is_protected)
    yield from _undone_commit_problems(status.saved_errant)
    yield from _purge_problems(status.servers)
    yield from _binlog_problems(status)


def _undone_commit_problems(saved: Sequence[SavedErrant]) -> Iterator[StatusProblem]:
    """Yield the oldest file that waits, since a later one may build on it."""
    if (oldest := next((one for one in saved if one.awaits_decision), None)) is None:
        return
    fetch = suggest("source errant fetch", oldest.id)
    apply = suggest("source errant apply", oldest.id)
    dismiss = suggest("source errant dismiss", oldest.id)
    yield StatusProblem(
        ProblemCode.COMMITS_UNDONE,
        f"the source lacks commits that clients of {oldest.server} may have seen succeed",
        oldest.gtids,
        Message("Read them with ", fetch, ". Then run ", apply, ", or ", dismiss),
    )


def _late_commit_problems(status: Status) -> Iterator[StatusProblem]:
    if (takeover := status.takeover) is None or not takeover.late_gtids:
        return
    advice: Text = (
        "Stop its clients, and copy those changes by hand. Then remove source.standby to end this report. See "
        "docs/tasks/move-a-database.md#commits-at-the-old-source"
    )
    if takeover.from_cluster:
        advice = f"Stop its clients, and run {HAND_OVER_THERE} in that cluster"
    summary = f"the old source {takeover.former} has commits that this cluster lacks"
    yield StatusProblem(ProblemCode.OLD_SOURCE_HAS_COMMITS, summary, takeover.late_gtids, advice)


def _candidates_that_end_protection(status: Status) -> list[ServerHealth]:
    """Return all candidates if the source is unprotected and none of them can be promoted, or else none."""
    if status.protected is None or status.protected.state != "unprotected":
        return []
    candidates = [server for server in status.servers if server.role != "source" and not server.reads_only]
    has_ready_candidate = any(server.state == "up" and not server.obstacle for server in candidates)
    return [] if has_ready_candidate else candidates


def _with_next_failover(status: Status, problems: list[StatusProblem]) -> list[StatusProblem]:
    """Add to the first problem with the source whether and when Kingbus will fail over."""
    if status.next_failover is None or not problems:
        return problems
    first, *others = problems
    advice = Message.join(". ", filter(None, (status.next_failover.text, first.advice)))
    quotes = [*(first.quotes or ()), str(status.next_failover.reason)] if status.next_failover.reason else first.quotes
    return [replace(first, advice=advice, quotes=quotes), *others]


def _manages_source(status: Status) -> bool:
    return status.failover != "off" and not status.is_standby


# This node


def _quorum_problems(status: Status, *, sees_waiting_commits: bool) -> Iterator[StatusProblem]:
    """Yield the problems of a node without quorum contact."""
    reasons = [status.waiting_for] if status.waiting_for else _unready_reasons(status)
    summary = "no quorum" if status.ready else "no quorum, not serving replicas"  # the read lease lasts longer
    for reason in reasons:
        yield StatusProblem(ProblemCode.NO_QUORUM, summary, reason, nodes=[status.node])
    if _manages_source(status) and status.cluster_id and status.role != "learner" and not sees_waiting_commits:
        yield _COMMITS_HANG


def _unready_reasons(status: Status) -> Sequence[Text | Problem]:
    """Return why this node cannot serve or lead. If that is unknown, return one empty reason."""
    reasons = status.typed_reasons()
    if status.suspended:
        reasons.append(status.suspended)
    return reasons or [""]


def _suspension_problems(status: Status) -> Iterator[StatusProblem]:
    nodes = [status.node]
    if status.suspended and status.storage.low_on_space:
        purge = suggest("binlogs purge", "--to", "FILE")
        advice = Message("Free disk space, or run ", purge, " (with an archive, add --keep-archived)")
        cause = "its disk is full or nearly full"
        yield StatusProblem(ProblemCode.DISK_FULL, "cannot store new binlogs", cause, advice, nodes)
    elif status.suspended:
        yield StatusProblem(ProblemCode.CANNOT_LEAD, "cannot become leader", status.suspended, nodes=nodes)


def _node_problems(status: Status) -> Iterator[StatusProblem]:
    """Yield the problems with this node's own files, and with its access to the archive."""
    nodes = [status.node]
    if status.unreadable:
        summary = "cannot read all of the archive"
        yield StatusProblem(ProblemCode.ARCHIVE_UNREADABLE, summary, status.unreadable, nodes=nodes)
    if status.users_error:
        summary = "serve.users_file is invalid"
        advice = "Fix the file; until then only the users whose entries are unchanged can log in"
        yield StatusProblem(ProblemCode.USERS_FILE_INVALID, summary, status.users_error, advice, nodes)
    if status.lacks_encryption:
        summary = "the source encrypts its binlog, but the volume that stores it is not known to be encrypted"
        advice = "Put the data directory on an encrypted volume, and set storage.encrypted_volume: true"
        yield StatusProblem(ProblemCode.VOLUME_NOT_ENCRYPTED, summary, advice=advice, nodes=nodes)
    if status.config is not None and status.config.error:
        summary = "the configuration file is not in effect"
        advice = "The node keeps its previous settings until you fix that"
        yield StatusProblem(ProblemCode.CONFIG_NOT_IN_EFFECT, summary, status.config.error, advice, nodes)
    if count := status.storage.damaged:
        summary = f"cannot repair {count} corrupt {'segment' if count == 1 else 'segments'} of its stored binlogs"
        advice = "See the node's log for the reason"
        yield StatusProblem(ProblemCode.CORRUPT_SEGMENTS, summary, advice=advice, nodes=nodes)
    if status.certificate_ends is not None and (left := status.certificate_ends - time.time()) < _EXPIRY_WARNING:
        ends = f"expires in {left / _DAY:.0f} days" if left > _DAY else "expires within a day, or has expired"
        advice = "Replace it, or connections will fail"
        yield StatusProblem(ProblemCode.CERTIFICATE_EXPIRING, f"a TLS certificate {ends}", advice=advice, nodes=nodes)


def _readiness_problems(status: Status) -> Iterator[StatusProblem]:
    nodes = [status.node]
    if status.copying:
        summary = f"copying the log from {status.copying.peer}"
        yield StatusProblem(ProblemCode.COPYING_LOG, summary, advice="Wait until it has caught up", nodes=nodes)
    elif not status.ready:
        for reason in _unready_reasons(status):
            yield StatusProblem(ProblemCode.NOT_SERVING, "not serving replicas", reason, nodes=nodes)


# Commits on the source


def _waiting_commits(status: Status) -> Iterator[StatusProblem]:
    source = status.source
    if source.commits_wait_for is not WaitsFor.ACKNOWLEDGEMENT:
        return
    if source.state == "connected" and not source.semi_sync and not _manages_source(status):
        cause = "Kingbus does not acknowledge them"
        advice = "Reconnect its semi-sync replicas, or see docs/reference/sources.md#other-semi-sync-replicas"
    else:
        cause = ""
        advice = "See docs/reference/alerts.md#kingbussourcecommitswaiting"
    yield StatusProblem(ProblemCode.COMMITS_WAIT_FOR_ACKNOWLEDGEMENT, Reason.COMMITS_WAIT, cause, advice)


def _progress_problems(status: Status) -> Iterator[StatusProblem]:
    """Yield the faults of a source that answers. `_waiting_commits` has those that may be the cluster's."""
    source = status.source
    may_promote = _manages_source(status) and status.next_failover is None
    or_promote = Message(", or run ", _how_to_promote(status)) if may_promote else ""
    waited = f"none has finished on {source.endpoint} for {source.commit_stall_seconds or 0:.0f} s"
    advice: Text
    if source.commits_wait_for is WaitsFor.DISK:
        advice = Message(
            "Unless a very large commit is being written, the disk hangs or is full: repair it", or_promote
        )
        yield StatusProblem(ProblemCode.COMMITS_WAIT_FOR_DISK, Reason.DISK_STUCK, waited, advice)
    elif source.commits_wait_for is WaitsFor.LOCK:
        summary = "commits are waiting for a global read lock on the source"
        advice = "Wait for the backup or other session that holds it, or end that session"
        yield StatusProblem(ProblemCode.COMMITS_WAIT_FOR_LOCK, summary, waited, advice)
    elif source.commits_wait_for is WaitsFor.TRANSACTION:
        summary = "writes are waiting for a row or table lock on the source"
        advice = "Find the session that holds it in information_schema.INNODB_TRX or SHOW PROCESSLIST, and end it"
        yield StatusProblem(ProblemCode.COMMITS_WAIT_FOR_TRANSACTION, summary, waited, advice)
    elif source.commits_wait_for is WaitsFor.SERVER:
        summary = "commits are waiting inside the source, with no sign of a disk fault"
        advice = "See SHOW PROCESSLIST there. A long commit, such as one that fills a FULLTEXT index, ends by itself"
        yield StatusProblem(ProblemCode.COMMITS_WAIT_IN_SERVER, summary, waited, advice)
    for server in status.servers:
        if server.restarts >= CRASH_LOOP:
            summary = f"the source {server.server} keeps restarting"
            cause = f"it {describe_restarts(server.restarts)}"
            advice = Message("Find the cause in its error log", or_promote)
            yield StatusProblem(ProblemCode.SOURCE_RESTARTING, summary, cause, advice)


def _how_to_promote(status: Status) -> Message:
    """Return the command that promotes a candidate, after the one that rewinds it if that is needed."""
    if (candidate := manual_only_choice(status.servers)) is not None:
        return Message(suggest("source promote", candidate))
    return Message(rewind_first(status.servers), suggest("source promote"))


# Replication from the source


def _source_problems(status: Status) -> Iterator[StatusProblem]:
    """Yield why the cluster does not replicate from the source, or else what is wrong although it does."""
    source = status.source
    name = f"the source {source.endpoint or ''}".rstrip()
    if status.awaited_voters:
        summary = f"waiting for {status.awaited_voters} voters before replicating from the source"
        yield StatusProblem(ProblemCode.AWAITING_VOTERS, summary, status.waiting_for or "")
    elif source.state == "stopped":
        advice = Message("To resume, run ", suggest("source start"))
        yield StatusProblem(ProblemCode.REPLICATION_STOPPED, "replication from the source is stopped", advice=advice)
    elif source.state != "connected" and source.error is None:
        yield StatusProblem(ProblemCode.SOURCE_CONNECTING, f"{name} has not responded yet", advice=_WAIT_ADVICE)
    elif source.cause == Cause.NO_SPACE:
        yield _out_of_space_problem(status)
    elif source.state != "connected":
        yield from _disconnected_source_problems(status, name)
    else:
        yield from _connected_source_problems(status, name)


def _out_of_space_problem(status: Status) -> StatusProblem:
    if status.suspended:  # `_suspension_problems` reports this node's own disk
        return StatusProblem(ProblemCode.REPLICATION_OUT_OF_SPACE, NO_SPACE)
    source = status.source
    whose_disk = source.error_parts.problem.cause if source.error_parts else source.error
    return StatusProblem(ProblemCode.REPLICATION_OUT_OF_SPACE, NO_SPACE, whose_disk or "", quotes=[str(source.error)])


def _disconnected_source_problems(status: Status, name: str) -> Iterator[StatusProblem]:
    source = status.source
    error = source.error or ""
    advice = _source_advice(status)
    if status.standby is not None and status.standby.errant_gtids:
        summary = f"the cluster at {status.standby.source} has taken over without some of this cluster's transactions"
        yield StatusProblem(ProblemCode.SOURCE_REFUSED, summary, status.standby.errant_gtids, discard_advice())
    elif source.state == "refused":
        yield StatusProblem(ProblemCode.SOURCE_REFUSED, f"cannot replicate from {name}", error, advice)
    else:
        yield StatusProblem(ProblemCode.SOURCE_UNREACHABLE, f"{name} is unreachable", error, advice)
    # A failover would lose the commits that this advice lets return without an acknowledgement.
    is_being_replaced = status.next_failover is not None and status.next_failover.state != "blocked"
    if source.cause == Cause.SESSIONS_BLOCKED and not is_being_replaced:
        yield _BLOCKED_LOGINS


def _source_advice(status: Status) -> Text:
    """Return advice to fail over or switch the source, or "" if that would not help or the error has its own advice."""
    if status.next_failover is not None:
        return ""  # Kingbus acts by itself, or says what stops it and what to do
    if status.source.state == "refused" and status.source.cause != Cause.TRANSACTIONS_MISSING:
        return ""  # the server responds: its login or settings need fixing, or the error gives the remedy
    if status.is_standby and status.source.missing_transactions is None:
        return Message("If it is lost, run ", suggest("source take-over", "--accept-loss"))
    if status.protected is not None and status.protected.state != "off":
        return Message("To fail over, run ", _how_to_promote(status))
    if (missing := status.source.missing_transactions) is not None:
        show = suggest("source show")
        return Message("Save the missing transactions with ", missing.typed_save, ". ", show, " lists the next steps")
    return Message("If another server is the source now, run ", suggest("source switch", "HOST:PORT"))


def _connected_source_problems(status: Status, name: str) -> Iterator[StatusProblem]:
    """Yield the most serious problem, if any, with a source from which the cluster replicates."""
    source = status.source
    advice: Text
    if source.doubt:
        yield StatusProblem(ProblemCode.REPLICATION_IN_DOUBT, f"replication from {name} may have stopped", source.doubt)
    elif source.acknowledgers_missing:
        yield StatusProblem(
            ProblemCode.TOO_FEW_ACKNOWLEDGERS,
            "the source has too few semi-sync replicas",
            "Kingbus does not acknowledge in their place, because another system's failover may rely on them",
            Message("Reconnect them. ", HOW_TO_ACKNOWLEDGE_AGAIN),
        )
    elif not source.waits and not _has_all_commits(status):
        how = "does not wait for semi-sync acknowledgements" if source.semi_sync else "no longer uses semi-sync"
        advice = ""
        if status.failover == "off":
            advice = Message("If that is intended, run ", suggest("source set", "--no-semi-sync"))
        cause = "recent commits may exist only there"
        yield StatusProblem(ProblemCode.SEMI_SYNC_OFF, f"the source {how}", cause, advice)
    elif source.lag_seconds is not None and source.lag_seconds > _MAX_SOURCE_LAG:
        summary = f"replication is {source.lag_seconds:.0f} s behind the source"
        advice = "This is normal after an outage or a huge transaction. Otherwise, check the nodes' disks and network"
        yield StatusProblem(ProblemCode.REPLICATION_LAGGING, summary, advice=advice)


def _has_all_commits(status: Status) -> bool:
    """Return whether the source has failed while it was protected, and has admitted no client since."""
    return status.protected is not None and Reason.WAS_PROTECTED in status.protected.reasons


# Failover, and the managed servers


def _account_problems(servers: Sequence[ServerHealth]) -> Iterator[StatusProblem]:
    """Yield the loss of the nodes' accounts. A candidate that refuses the login has more likely lost all its data."""
    for server in servers:
        if server.role == "source" and server.unknown_login:
            summary = f"the source {server.server} refuses Kingbus's admin account"
            yield StatusProblem(ProblemCode.ACCOUNTS_LOST, summary, advice=IF_ACCOUNTS_ARE_LOST)
    if losers := [server for server in servers if server.lost_accounts]:
        users = ", ".join(sorted({user for server in losers for user in server.lost_accounts}))
        yield StatusProblem(
            ProblemCode.ACCOUNTS_LOST,
            "Kingbus's accounts are lost, so a restart would lock it out",
            f"the grant tables of {', '.join(server.server for server in losers)} lack {users}, or their passwords or "
            "privileges, as after loading a dump of all databases",
            Message("Once such a load has ended, run ", RESTORE_ACCOUNTS),
        )


def _protection_problems(status: Status) -> Iterator[StatusProblem]:
    protected = status.protected
    if protected is None:
        return
    if Reason.NOT_POLLED_YET in protected.reasons:
        summary = "it is not known yet whether the source is protected"
        yield StatusProblem(ProblemCode.PROTECTION_UNKNOWN, summary, Reason.NOT_POLLED_YET, _WAIT_ADVICE)
    elif protected.state == "unprotected":
        blocked = status.next_failover and status.next_failover.reason
        # The last two only say what a failover would lose, and the others are reported as problems of their own.
        reported = (Reason.COMMITS_WAIT, Reason.DISK_STUCK, blocked, Reason.WAS_PROTECTED, Reason.LAST_SEEN_PROTECTED)
        if reasons := [reason for reason in protected.reasons if reason not in reported]:
            summary = "the source is not protected by lossless failover"
            cause = Message.join("; ", reasons)
            yield StatusProblem(ProblemCode.SOURCE_UNPROTECTED, summary, cause, quotes=list(map(str, reasons)))
    elif status.failover == "automatic" and manual_only_choice(status.servers) is not None:
        advice = Message("If the source fails, run ", _how_to_promote(status))
        yield StatusProblem(ProblemCode.NO_AUTOMATIC_FAILOVER, NO_AUTOMATIC_FAILOVER, ONLY_MANUAL, advice)


def _server_problems(servers: Iterable[ServerHealth], *, is_protected: bool) -> Iterator[StatusProblem]:
    """Yield the most serious problem of each managed server, except the source, which has checks of its own."""
    for server in servers:
        if server.role == "source":
            continue
        name = f"the {'read replica' if server.reads_only else server.role} {server.server}"
        problem = (
            _polling_problem(server, name)
            or _rejoin_problem(server, name)
            or _replica_problem(server, name, is_protected=is_protected)
            or _comparison_problem(server, name)
        )
        if problem is not None:
            yield problem


def _comparison_problem(server: ServerHealth, name: str) -> StatusProblem | None:
    """Return why the leader cannot compare a server that can be promoted. Of any other, its obstacle says that."""
    if not server.comparison_error or (server.obstacle and not server.reads_only):
        return None
    summary = f"{name} cannot be compared with the source"
    return StatusProblem(ProblemCode.COMPARISON_FAILS, summary, server.comparison_error)


def _polling_problem(server: ServerHealth, name: str) -> StatusProblem | None:
    """Return why the leader knows nothing about a managed server, or None."""
    if server.state == "unknown":
        return StatusProblem(ProblemCode.SERVER_NOT_POLLED, f"{name} has not been polled yet", advice=_WAIT_ADVICE)
    if server.state == "down":
        return StatusProblem(ProblemCode.SERVER_DOWN, f"{name} is down", server.error, f"Start it, or {_RETIRE_ADVICE}")
    if server.state == "refused":
        advice = Message(describe_refill(server.server), f". Otherwise fix the error, or {_RETIRE_ADVICE}")
        if server.unknown_login:
            advice = Message(IF_ACCOUNTS_ARE_LOST, ". ", advice)
        return StatusProblem(ProblemCode.SERVER_REFUSED, f"{name} cannot be polled", server.error, advice)
    return None


def _rejoin_problem(server: ServerHealth, name: str) -> StatusProblem | None:
    """Return why a managed server needs to rejoin the cluster, or how far it is with that, or None."""
    rejoin = server.rejoin
    if rejoin is not None and not rejoin.state.is_closed and rejoin.reason:
        summary = f"{name} {summarize_rejoin(rejoin)}"
        return StatusProblem(ProblemCode.SERVER_REJOIN_UNFINISHED, summary, rejoin.reason, rejoin.advice)
    if server.errant_gtids:
        advice = Message("Run ", suggest("source rejoin", server.server, "--rewind"), f", or {_RETIRE_ADVICE}")
        return StatusProblem(ProblemCode.SERVER_ERRANT, f"{name} has errant transactions", server.errant_gtids, advice)
    if server.state != "detached":
        return None
    if server.obstacle:
        summary = f"{name} cannot become a replica"
        return StatusProblem(ProblemCode.SERVER_CANNOT_REJOIN, summary, Message("it ", server.obstacle))
    advice = Message("Run ", suggest("source rejoin", server.server), f", or {_RETIRE_ADVICE}")
    if server.role == "candidate":  # rejoining would leave out the data that is older than the binlogs
        advice = Message(advice, ". ", describe_refill(server.server), " instead")
    return StatusProblem(ProblemCode.SERVER_DETACHED, f"{name} is not a replica", advice=advice)


def _replica_problem(server: ServerHealth, name: str, *, is_protected: bool) -> StatusProblem | None:
    """Return why a managed server that replicates is not fit for reads or for a promotion, or None."""
    if server.reads_only:
        if not server.read_obstacle:
            return None
        cause = Message("it ", server.read_obstacle)
        knows_why = server.awaited_lock or server.few_workers or server.tuning_obstacle
        advice = _lag_advice(server) if server.behind and knows_why else _UNFIXABLE_ADVICE
        return StatusProblem(ProblemCode.SERVER_TAKES_NO_READS, f"{name} takes no reads", cause, advice)
    if server.obstacle and is_protected:  # otherwise the problem about protection says it
        summary = f"{name} cannot be promoted"
        cause = Message("it ", server.obstacle)
        return StatusProblem(ProblemCode.CANDIDATE_NOT_PROMOTABLE, summary, cause, _UNFIXABLE_ADVICE)
    if server.behind:
        summary = f"{name} is more than {MAX_LAG:g} s behind"
        return StatusProblem(ProblemCode.CANDIDATE_LAGGING, summary, BEHIND, _lag_advice(server))
    return None


def _lag_advice(server: ServerHealth) -> Text:
    if server.awaited_lock:
        return f"Its applier waits for {server.awaited_lock}. Let that finish, or KILL it there"
    if server.few_workers:
        few_workers = describe_few_workers(server.server)
        return Message("It ", few_workers, ". If that does not help, find what blocks its applier")
    if server.tuning_obstacle:
        return Message("Find out whether something blocks its applier. It ", server.tuning_obstacle)
    return "Find what slows or blocks its applier"


# Binlogs and the archive


def _foreign_archive_problems(status: Status) -> Iterator[StatusProblem]:
    archive = status.archive
    if archive is None or not archive.foreign or status.awaited_voters:
        return
    if archive.awaits_source:
        code = ProblemCode.AWAITING_SOURCE
        summary = "this cluster continues another cluster's archive, and has no source yet"
    else:
        code = ProblemCode.ARCHIVE_FOREIGN
        summary = "this new cluster found another cluster's archive"
    yield StatusProblem(code, summary, f"{', '.join(archive.foreign)} in {archive.url}", archive.choices)


def _purge_problems(servers: Iterable[ServerHealth]) -> Iterator[StatusProblem]:
    for server in servers:
        if server.purge_obstacle:
            summary = f"cannot purge the binlogs of {server.server}, which may fill its disk"
            yield StatusProblem(ProblemCode.SERVER_BINLOGS_NOT_PURGED, summary, server.purge_obstacle)


def _binlog_problems(status: Status) -> Iterator[StatusProblem]:
    """Yield the ways in which binlogs may be lost: on the source, in the archive, and for a disconnected replica."""
    advice: Text
    if (retention := status.source.retention) is not None and retention.too_short:
        summary = "the source purges its binlogs so soon that a short outage would leave a gap"
        cause = f"it keeps them {retention.kept}"
        yield StatusProblem(ProblemCode.SOURCE_RETENTION_SHORT, summary, cause, retention.remedy)
    if (archive := status.archive) is not None:
        if archive.trouble:
            yield StatusProblem(ProblemCode.ARCHIVE_FAILING, "cannot archive binlogs", archive.trouble)
        elif (lag := archive.lag_seconds or 0.0) > _MAX_ARCHIVE_LAG:
            advice = Message("For the reason, run ", suggest("archive status"))
            yield StatusProblem(ProblemCode.ARCHIVE_LAGGING, f"the archive is {_duration(lag)} behind", advice=advice)
        if archive.hole:
            advice = "A restore cannot replay past it: take a new backup"
            yield StatusProblem(ProblemCode.ARCHIVE_GAP, "the archive has a gap", archive.hole, advice)
    for reader in status.losing[:_MAX_LISTED]:
        yield StatusProblem(
            ProblemCode.REPLICA_LOSING_BINLOGS,
            "a disconnected replica or CDC tool is about to lose binlogs",
            f"the binlogs that {reader.id} (user {reader.user}) needs are purged in {_duration(reader.seconds)}",
            Message("Reconnect it, or if it is gone permanently, run ", suggest("replicas forget", "ID")),
        )


def _duration(seconds: float) -> str:
    return f"{seconds // 3600:.0f} h" if seconds >= 2 * 3600 else f"{seconds // 60:.0f} min"


# The members


def _member_problems(members: Sequence[Member]) -> Iterator[StatusProblem]:
    voters = [member for member in members if member.role != "learner"]
    if len(voters) == 2 and not any(member.joining for member in members):
        advice = "Add a third node, or remove one"
        yield StatusProblem(ProblemCode.TWO_VOTERS, "the cluster has two voters", "the loss of either stops it", advice)
    yield from _slow_member_problems(members)
    if down := [member.name for member in members if not member.connected]:
        advice = f"Start or replace {'it' if len(down) == 1 else 'them'}"
        yield StatusProblem(ProblemCode.MEMBER_UNREACHABLE, "unreachable", _describe_margin(voters), advice, down)


def _slow_member_problems(members: Sequence[Member]) -> Iterator[StatusProblem]:
    for slowness, cause, advice in (
        (Slowness.DISK, "its syncs are slow", "Check its disk"),
        (Slowness.CPU, "it gets too little CPU time", "Check its CPU limit and its host's load"),
    ):
        if slow := [member.name for member in members if member.slow == slowness]:
            yield StatusProblem(ProblemCode.MEMBER_SLOW, "much slower than the other nodes", cause, advice, slow)


def _describe_margin(voters: Sequence[Member]) -> str:
    """Say how many more voters may fail before the cluster loses its quorum."""
    spare = sum(member.connected for member in voters) - (len(voters) // 2 + 1)
    return "one more failure stops the cluster" if spare <= 0 else f"the cluster survives losing {spare} more"
