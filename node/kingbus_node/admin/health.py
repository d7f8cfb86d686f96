"""Assesses the cluster's health. Each node assesses what it can see, the leader also the source, the members and the
archive. The node that receives a status request combines the results.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from kingbus_node.api.cluster import Health, HealthState, Member, Status
from kingbus_node.api.failover import ServerHealth
from kingbus_node.api.findings import Finding, findings_of, merge, summarize
from kingbus_node.api.source import WaitsFor
from kingbus_node.dbserver.errors import Cause
from kingbus_node.dbserver.parallel_apply import describe_few_workers
from kingbus_node.failover.monitor import MAX_LAG
from kingbus_node.failover.outlook import BEHIND, rewind_first, summarize_rejoin
from kingbus_node.failover.protection import Reason, describe_refill
from kingbus_node.failover.restarts import CRASH_LOOP, describe_restarts
from kingbus_node.raft.errors import NO_SPACE
from kingbus_node.raft.pace import Slowness
from kingbus_node.source.other_replicas import HOW_TO_ACKNOWLEDGE_AGAIN
from kingbus_node.store.entry import Json
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.typed_json import encode

WITH_FINDINGS: Final = "findings"
"""The health RPC's request for a response that includes the findings. Older nodes send None, and cannot parse them."""

_HEALTHY: Final = Health("healthy", "all is well", "all is well")
_MAX_SOURCE_LAG: Final = 60.0  # seconds, as in the alert KingbusSourceLagHigh
_MAX_ARCHIVE_LAG: Final = 600.0  # seconds, as in the alert KingbusArchiveBehind
_MAX_LISTED: Final = 3
_MAX_CLOCK_SKEW: Final = 60.0
_DAY: Final = 86400.0
_EXPIRY_WARNING: Final = 14 * _DAY  # seconds, as in the alert KingbusCertificateEnds
_RETIRE_ADVICE: Final = "retire it (docs/tasks/retire-a-server.md)"
_UNFIXABLE_ADVICE: Final = f"If you cannot fix that, {_RETIRE_ADVICE}"
_WAIT_ADVICE: Final = "Check again in a few seconds"
_HANG_ADVICE: Final = "Start enough nodes for a majority, or see docs/tasks/take-writes-without-the-cluster.md"
_BLOCKED_LOGINS: Final = Finding(
    "waiting commits may be blocking logins to the source",
    "it accepts connections but does not answer, as when CREATE USER or GRANT waits for this cluster",
    "To keep a MySQL source instead of failing over, run `SET GLOBAL rpl_semi_sync_source_enabled = OFF` in an "
    "administrator's session that is still open. See docs/reference/sources.md#if-the-source-is-blocked",
)


def assess(status: Status) -> Health:
    """Return the health of the cluster as one node sees it. A known cause of waiting commits comes before them."""
    waiting = list(_waiting_commits(status))
    if not status.quorum:
        reasons = [status.waiting_for] if status.waiting_for else _unready_reasons(status)
        summary = "no quorum" if status.ready else "no quorum, not serving replicas"  # the read lease lasts longer
        findings = [Finding(summary, reason, nodes=[status.node]) for reason in reasons]
        if status.failover != "off" and status.cluster_id and status.role != "learner" and not waiting:
            findings.append(
                Finding("commits on the source hang while no majority of the nodes runs", advice=_HANG_ADVICE)
            )
        return _health("down", [*findings, *waiting])
    if status.leader is None:
        summary = "no leader, so replication from the source has stopped"
        return _health("down", [*(Finding(summary, reason) for reason in _unready_reasons(status)), *waiting])
    findings = list(_findings(status))
    return _health("degraded", [*waiting, *findings] if status.source.state == "connected" else [*findings, *waiting])


def _waiting_commits(status: Status) -> Iterator[Finding]:
    source = status.source
    if source.commits_wait_for is not WaitsFor.ACKNOWLEDGEMENT:
        return
    if source.state == "connected" and not source.semi_sync and status.failover == "off":
        advice = "Reconnect its semi-sync replicas, or see docs/reference/sources.md#other-semi-sync-replicas"
        yield Finding(Reason.COMMITS_WAIT, "Kingbus does not acknowledge them", advice)
    else:
        yield Finding(Reason.COMMITS_WAIT, advice="See docs/reference/alerts.md#kingbussourcecommitswaiting")


def combine(reports: Iterable[object], extra: Sequence[Finding] = ()) -> Health:
    """Combine the nodes' `Health` reports, given as JSON, with `extra` findings. The cluster is down if all are."""
    known = [item for item in reports if isinstance(item, dict)]
    down = all(item.get("state") == "down" for item in known)
    findings = [finding for item in known for finding in findings_of(item)]
    return _health("down" if down else "degraded", [*findings, *extra])


def to_rpc(health: Health, request: object) -> list[Json]:
    """Encode the leader's health as an RPC response, for a node that cannot reach the leader's admin API."""
    if request != WITH_FINDINGS:
        return [health.state, health.text]
    return [health.state, health.text, encode(health.findings)]


def from_rpc(response: object) -> Health | None:
    """Decode the health that `to_rpc` encoded, with or without findings. Return None if the response is invalid."""
    match response:
        case ["healthy" | "degraded" | "down" as state, str(text), *findings]:
            return combine([{"state": state, "text": text, "findings": findings[0] if findings else []}])
        case _:
            return None


def _health(state: HealthState, findings: Sequence[Finding]) -> Health:
    """Return a `Health` with `state` and the merged findings, or a healthy one if there are no findings."""
    merged = merge(findings)
    return Health(state, "; ".join(map(str, merged)), summarize(merged), merged) if merged else _HEALTHY


def _unready_reasons(status: Status) -> list[str]:
    return [*status.reasons, *filter(None, [status.suspended])] or [""]


def _findings(status: Status) -> Iterator[Finding]:
    """Yield the findings of a node that has a quorum and a leader, the most serious first, but each after its cause."""
    nodes = [status.node]
    yield from _foreign_archive_findings(status)
    is_out_of_space = status.source.cause == Cause.NO_SPACE
    if is_out_of_space:
        yield from _suspension_findings(status)
    if status.archive is not None and status.archive.awaits_source and not status.awaited_voters:
        yield from _member_findings(status.members)  # the advice about the servers would need a source
    elif status.role == "leader":
        yield from _leader_findings(status)
    if not is_out_of_space:
        yield from _suspension_findings(status)
    if status.unreadable:
        yield Finding("cannot read all of the archive", status.unreadable, nodes=nodes)
    if status.users_error:
        advice = "Fix the file; until then the previous users stay in force"
        yield Finding("serve.users_file is invalid", status.users_error, advice, nodes)
    if status.config is not None and status.config.error:
        advice = "The node keeps its previous settings until you fix that"
        yield Finding("the configuration file is not in effect", status.config.error, advice, nodes)
    if count := status.storage.damaged:
        summary = f"cannot repair {count} corrupt {'segment' if count == 1 else 'segments'} of its stored binlogs"
        yield Finding(summary, advice="See the node's log for the reason", nodes=nodes)
    if status.certificate_ends is not None and (left := status.certificate_ends - time.time()) < _EXPIRY_WARNING:
        ends = f"expires in {left / _DAY:.0f} days" if left > _DAY else "expires within a day, or has expired"
        yield Finding(f"a TLS certificate {ends}", advice="Replace it, or connections will fail", nodes=nodes)
    if status.copying:
        yield Finding(f"copying the log from {status.copying.peer}", advice="Wait until it has caught up", nodes=nodes)
    elif not status.ready:
        yield from (Finding("not serving replicas", reason, nodes=nodes) for reason in _unready_reasons(status))


def _leader_findings(status: Status) -> Iterator[Finding]:
    state = status.protected and status.protected.state
    candidates = [server for server in status.servers if server.role != "source" and not server.reads_only]
    has_ready_candidate = any(server.state == "up" and not server.obstacle for server in candidates)
    causes = candidates if state == "unprotected" and not has_ready_candidate else []
    faults = [*_progress_findings(status), *_source_findings(status)]
    about_source = _with_next_failover(status, [*faults, *_protection_findings(status)])
    yield from about_source[: len(faults)]
    yield from _server_findings(causes, is_protected=False)  # they are why the source is not protected
    yield from about_source[len(faults) :]
    if (skew := abs(status.source.clock_ahead or 0.0)) > _MAX_CLOCK_SKEW:
        summary = f"the clocks of {status.node} and of the source are {skew:.0f} s apart"
        yield Finding(summary, advice="Synchronize both with NTP")
    yield from _member_findings(status.members)
    others = [server for server in status.servers if server not in causes]
    yield from _server_findings(others, is_protected=state == "protected")
    yield from _binlog_findings(status)


def _suspension_findings(status: Status) -> Iterator[Finding]:
    if status.suspended and status.storage.low_on_space:
        advice = "Free disk space, or run `kingbus binlogs purge --to FILE` (with an archive, add --keep-archived)"
        yield Finding("cannot store new binlogs", "its disk is full or nearly full", advice, [status.node])
    elif status.suspended:
        yield Finding("cannot become leader", status.suspended, nodes=[status.node])


def _foreign_archive_findings(status: Status) -> Iterator[Finding]:
    if (archive := status.archive) is None or not archive.foreign or status.awaited_voters:
        return
    summary = "this new cluster found another cluster's archive"
    if archive.awaits_source:
        summary = "this cluster continues another cluster's archive, and has no source yet"
    yield Finding(summary, f"{', '.join(archive.foreign)} in {archive.url}", archive.choices)


def _progress_findings(status: Status) -> Iterator[Finding]:
    """Yield the faults of a source that answers. `_waiting_commits` has those that may be the cluster's."""
    source = status.source
    may_promote = status.failover != "off" and status.next_failover is None
    promote = f", or run {rewind_first(status.servers)}`kingbus source promote`" if may_promote else ""
    waited = f"none has finished on {source.endpoint} for {source.commit_stall_seconds or 0:.0f} s"
    if source.commits_wait_for is WaitsFor.DISK:
        advice = f"Unless a very large commit is being written, the disk hangs or is full: repair it{promote}"
        yield Finding(Reason.DISK_STUCK, waited, advice)
    elif source.commits_wait_for is WaitsFor.LOCK:
        advice = "Wait for the backup or other session that holds it, or end that session"
        yield Finding("commits are waiting for a global read lock on the source", waited, advice)
    elif source.commits_wait_for is WaitsFor.TRANSACTION:
        advice = "Find the session that holds it in information_schema.INNODB_TRX or SHOW PROCESSLIST, and end it"
        yield Finding("writes are waiting for a row or table lock on the source", waited, advice)
    elif source.commits_wait_for is WaitsFor.SERVER:
        advice = "See SHOW PROCESSLIST there. A long commit, such as one that fills a FULLTEXT index, ends by itself"
        yield Finding("commits are waiting inside the source, with no sign of a disk fault", waited, advice)
    for server in status.servers:
        if server.restarts >= CRASH_LOOP:
            reason = f"it {describe_restarts(server.restarts)}"
            advice = f"Find the cause in its error log{promote}"
            yield Finding(f"the source {server.server} keeps restarting", reason, advice)


def _source_findings(status: Status) -> Iterator[Finding]:
    source = status.source
    name = f"the source {source.endpoint or ''}".rstrip()
    if status.awaited_voters:
        summary = f"waiting for {status.awaited_voters} voters before replicating from the source"
        yield Finding(summary, status.waiting_for or "")
    elif source.state == "stopped":
        yield Finding("replication from the source is stopped", advice="To resume, run `kingbus source start`")
    elif source.state != "connected" and source.error is None:
        yield Finding(f"{name} has not responded yet", advice=_WAIT_ADVICE)
    elif source.cause == Cause.NO_SPACE:  # `_suspension_findings` reports this node's own disk
        yield Finding(NO_SPACE, "" if status.suspended else str(source.error).removeprefix(f"{NO_SPACE}: "))
    elif source.state != "connected":
        summary = f"cannot replicate from {name}" if source.state == "refused" else f"{name} is unreachable"
        yield Finding(summary, str(source.error), _source_advice(status))
        # A failover would lose the commits that this advice lets return without an acknowledgement.
        is_being_replaced = status.next_failover is not None and status.next_failover.state != "blocked"
        if source.cause == Cause.SESSIONS_BLOCKED and not is_being_replaced:
            yield _BLOCKED_LOGINS
    elif source.doubt:
        yield Finding(f"replication from {name} may have stopped", source.doubt)
    elif source.acknowledgers_missing:
        yield Finding(
            "the source has too few semi-sync replicas",
            "Kingbus does not acknowledge in their place, because another system's failover may rely on them",
            f"Reconnect them. {HOW_TO_ACKNOWLEDGE_AGAIN}",
        )
    elif not source.waits and not _has_all_commits(status):
        how = "does not wait for semi-sync acknowledgements" if source.semi_sync else "no longer uses semi-sync"
        advice = "If that is intended, run `kingbus source set --no-semi-sync`" if status.failover == "off" else ""
        yield Finding(f"the source {how}", "recent commits may exist only there", advice)
    elif source.lag_seconds is not None and source.lag_seconds > _MAX_SOURCE_LAG:
        advice = "This is normal after an outage or a huge transaction. Otherwise, check the nodes' disks and network"
        yield Finding(f"replication is {source.lag_seconds:.0f} s behind the source", advice=advice)


def _has_all_commits(status: Status) -> bool:
    """Return whether the source has failed while it was protected, and has admitted no client since."""
    return status.protected is not None and Reason.WAS_PROTECTED in status.protected.reasons


def _protection_findings(status: Status) -> Iterator[Finding]:
    protected = status.protected
    if protected is not None and Reason.NOT_POLLED_YET in protected.reasons:
        yield Finding("it is not known yet whether the source is protected", Reason.NOT_POLLED_YET, _WAIT_ADVICE)
    elif protected is not None and protected.state == "unprotected":
        blocked = status.next_failover and status.next_failover.reason
        # The last two only say what a failover would lose, and the others have findings of their own.
        reported = (Reason.COMMITS_WAIT, Reason.DISK_STUCK, blocked, Reason.WAS_PROTECTED, Reason.LAST_SEEN_PROTECTED)
        if reasons := [reason for reason in protected.reasons if reason not in reported]:
            yield Finding("the source is not protected by lossless failover", "; ".join(reasons))


def _with_next_failover(status: Status, findings: list[Finding]) -> list[Finding]:
    """Add to the first finding about the source whether and when Kingbus will fail over."""
    if status.next_failover is None or not findings:
        return findings
    first, *others = findings
    return [replace(first, advice=". ".join(filter(None, (status.next_failover.text, first.advice)))), *others]


def _server_findings(servers: Iterable[ServerHealth], *, is_protected: bool) -> Iterator[Finding]:
    """Yield a finding for each managed server that needs work, except the source, which has findings of its own."""
    for server in servers:
        if server.role == "source":
            continue
        name = f"the {'read replica' if server.reads_only else server.role} {server.server}"
        if server.state == "unknown":
            yield Finding(f"{name} has not been polled yet", advice=_WAIT_ADVICE)
        elif server.state == "down":
            yield Finding(f"{name} is down", server.error, f"Start it, or {_RETIRE_ADVICE}")
        elif server.state == "refused":
            advice = f"{describe_refill(server.server)}. Otherwise fix the error, or {_RETIRE_ADVICE}"
            yield Finding(f"{name} cannot be polled", server.error, advice)
        elif (rejoin := server.rejoin) is not None and not rejoin.state.is_closed and rejoin.reason:
            yield Finding(f"{name} {summarize_rejoin(rejoin)}", rejoin.reason, rejoin.advice)
        elif server.errant_gtids:
            advice = f"Run {suggest('source rejoin', server.server, '--rewind')}, or {_RETIRE_ADVICE}"
            yield Finding(f"{name} has errant transactions", server.errant_gtids, advice)
        elif server.state == "detached" and server.obstacle:
            yield Finding(f"{name} cannot become a replica", f"it {server.obstacle}")
        elif server.state == "detached":
            advice = f"Run {suggest('source rejoin', server.server)}, or {_RETIRE_ADVICE}"
            if server.role == "candidate":  # rejoining would leave out the data that is older than the binlogs
                advice += f". {describe_refill(server.server)} instead"
            yield Finding(f"{name} is not a replica", advice=advice)
        elif server.reads_only:
            if server.read_obstacle:
                advice = _lag_advice(server) if server.behind and server.few_workers else _UNFIXABLE_ADVICE
                yield Finding(f"{name} takes no reads", f"it {server.read_obstacle}", advice)
        elif server.obstacle and is_protected:  # otherwise the finding about protection says it
            yield Finding(f"{name} cannot be promoted", f"it {server.obstacle}", _UNFIXABLE_ADVICE)
        elif server.behind:
            yield Finding(f"{name} is more than {MAX_LAG:g} s behind", BEHIND, _lag_advice(server))


def _lag_advice(server: ServerHealth) -> str:
    if server.few_workers:
        return f"It {describe_few_workers(server.server)}. If that does not help, find what blocks its applier"
    return "Find what slows or blocks its applier"


def _source_advice(status: Status) -> str:
    """Return advice to fail over or switch the source, or "" if that would not help or the error has its own advice."""
    if status.next_failover is not None:
        return ""  # Kingbus acts by itself, or says what stops it and what to do
    if status.source.state == "refused" and status.source.cause != Cause.TRANSACTIONS_MISSING:
        return ""  # the server responds: its login or settings need fixing, or the error gives the remedy
    if status.protected is not None and status.protected.state != "off":
        return f"To fail over, run {rewind_first(status.servers)}`kingbus source promote`"
    if (missing := status.source.missing_transactions) is not None:
        return f"Save the missing transactions with `{missing.save}`. `kingbus source show` lists the next steps"
    return "If another server is the source now, run `kingbus source switch HOST:PORT`"


def _binlog_findings(status: Status) -> Iterator[Finding]:
    if (retention := status.source.retention) is not None and retention.too_short:
        summary = "the source purges its binlogs so soon that a short outage would leave a gap"
        yield Finding(summary, f"it keeps them {retention.kept}", retention.remedy)
    if (archive := status.archive) is not None:
        if archive.trouble:
            yield Finding("cannot archive binlogs", archive.trouble)
        elif (lag := archive.lag_seconds or 0.0) > _MAX_ARCHIVE_LAG:
            yield Finding(
                f"the archive is {_duration(lag)} behind", advice="For the reason, run `kingbus archive status`"
            )
        if archive.hole:
            yield Finding("the archive has a gap", archive.hole, "A restore cannot replay past it: take a new backup")
    for reader in status.losing[:_MAX_LISTED]:
        yield Finding(
            "a disconnected replica or CDC tool is about to lose binlogs",
            f"the binlogs that {reader.id} (user {reader.user}) needs are purged in {_duration(reader.seconds)}",
            "Reconnect it, or if it is gone permanently, run `kingbus replicas forget ID`",
        )


def _duration(seconds: float) -> str:
    return f"{seconds // 3600:.0f} h" if seconds >= 2 * 3600 else f"{seconds // 60:.0f} min"


def _member_findings(members: Iterable[Member]) -> Iterator[Finding]:
    """Yield findings for two voters, for slow members, and for unreachable ones with how many more may fail."""
    known = list(members)
    down = [member.name for member in known if not member.connected]
    voters = [member for member in known if member.role != "learner"]
    if len(voters) == 2 and not any(member.joining for member in known):
        yield Finding("the cluster has two voters", "the loss of either stops it", "Add a third node, or remove one")
    for cause, reason, advice in (
        (Slowness.DISK, "its syncs are slow", "Check its disk"),
        (Slowness.CPU, "it gets too little CPU time", "Check its CPU limit and its host's load"),
    ):
        if slow := [member.name for member in known if member.slow == cause]:
            yield Finding("much slower than the other nodes", reason, advice, slow)
    if not down:
        return
    spare = sum(member.connected for member in voters) - (len(voters) // 2 + 1)
    left = "one more failure stops the cluster" if spare <= 0 else f"the cluster survives losing {spare} more"
    yield Finding("unreachable", left, f"Start or replace {'it' if len(down) == 1 else 'them'}", down)
