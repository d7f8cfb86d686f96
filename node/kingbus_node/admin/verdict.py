"""Whether all is well, in one sentence: the same in `kingbus status`, on the status page and in the metrics.

Each node judges by what it sees, the leader by more. Whoever is asked asks the others, too: the worst of what they say
is the cluster's.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from kingbus_node.admin.views import Member, Status, Verdict
from kingbus_node.leader.protection import COMMITS_WAIT, NOT_YET
from kingbus_node.raft.errors import NO_ROOM
from kingbus_node.source.commit_monitor import STALLED

_BEHIND: Final = 60.0
"""Seconds, as for the alert KingbusSourceLagHigh."""
_NOT_STORED: Final = 600.0
"""As for KingbusArchiveBehind."""
_NAMED: Final = 3
_CLOCK: Final = 60.0
_DAY: Final = 86400.0
_SOON: Final = 14 * _DAY
"""As for the alert KingbusCertificateEnds."""


def judge(status: Status) -> Verdict:
    """By what one node sees."""
    waiting = [COMMITS_WAIT] if (status.source.commit_wait_seconds or 0.0) >= STALLED else []
    if not status.quorum:
        problem = f"{status.node} serves nobody: {status.waiting_for or _why(status)}"
        return Verdict("down", "; ".join([*waiting, problem]))
    if status.leader is None:
        problem = f"nobody leads, so nothing is read from the source: {_why(status)}"
        return Verdict("down", "; ".join([*waiting, problem]))
    told = [*waiting, *_troubles(status)]
    return Verdict("degraded", "; ".join(told)) if told else Verdict("healthy", "all is well")


def worst(verdicts: Iterable[object], further: Sequence[str] = ()) -> dict[str, str]:
    """What several nodes say together, as JSON. Where one is down and others are not the cluster is degraded. further:
    what is wrong, too.
    """
    said = [(str(one.get("state")), str(one.get("text"))) for one in verdicts if isinstance(one, dict)]
    states = {state for state, _ in said} - {"healthy"}
    if not states and not further:
        return {"state": "healthy", "text": said[0][1]}
    down = all(state == "down" for state, _ in said)
    told = "; ".join([*(text for state, text in said if state in states), *further])
    return {"state": "down" if down else "degraded", "text": "; ".join(dict.fromkeys(told.split("; ")))}


def _why(status: Status) -> str:
    return "; ".join([*status.reasons, *filter(None, [status.suspended])]) or "it says no reason"


def _troubles(status: Status) -> Iterator[str]:
    """The worst first."""
    if status.role == "leader":
        yield from _source(status)
        yield from _members(status.members)
        yield from _binlogs(status)
    if status.suspended:
        yield f"{status.node} takes nothing more: {status.suspended.partition(': ')[0]}"
        yield (
            "make room there, or drop old binlogs: "
            "`kingbus binlogs purge --to FILE` (with an archive, add --keep-archived)"
        )
    if status.unreadable:
        yield f"{status.node} can't read all of the archive: {status.unreadable}"
    if status.users_error:
        yield f"{status.node} keeps its previous users until serve.users_file is fixed: {status.users_error}"
    if status.storage.damaged:
        yield f"{status.node} can't mend {status.storage.damaged} damaged files of its log: see its log for the reason"
    if status.certificate_ends is not None and (left := status.certificate_ends - time.time()) < _SOON:
        ends = f"ends in {left / _DAY:.0f} days" if left > _DAY else "ends within a day, or has ended"
        yield f"a certificate of {status.node} {ends}, and nobody speaks with it then: put a new one in its place"
    if status.copying:
        yield f"{status.node} copies the log from {status.copying.peer}"
    elif not status.ready:
        yield f"{status.node} serves no replicas: {_why(status)}"


def _source(status: Status) -> Iterator[str]:
    source = status.source
    if status.awaited_voters:
        yield status.waiting_for or f"the source is read when {status.awaited_voters} nodes vote"
    elif source.state == "stopped":
        yield "somebody has stopped reading from the source: `kingbus source start` goes on"
    elif source.state != "connected" and source.error is None:
        yield f"the source {source.endpoint or ''} has not answered yet"
    elif source.state != "connected" and str(source.error).startswith(NO_ROOM):
        yield NO_ROOM if status.suspended else str(source.error)  # else the reason comes next
    elif source.state != "connected":
        said = str(source.error)
        how = "is not read from" if source.state == "refused" else "is away"
        advises = "kingbus " in said or "docs/" in said
        way_out = ". Is another server the source now? `kingbus source switch HOST:PORT`"
        if status.protected is not None and status.protected.state != "off":
            way_out = ". Shall another server take its place? `kingbus source promote`"
        way_out = "" if advises else way_out
        yield f"the source {source.endpoint or ''} {how}: {said}{way_out}"
    elif not source.waits:
        had = "has semi-sync, but waits for nobody" if source.semi_sync else "had semi-sync, and has not any more"
        yield f"the source {had}: what it has committed may be there only"
    elif source.lag_seconds is not None and source.lag_seconds > _BEHIND:
        yield f"{source.lag_seconds:.0f} s behind the source"
    protected = status.protected
    if protected is not None and protected.state == "unprotected" and NOT_YET not in protected.reasons:
        reasons = [reason for reason in protected.reasons if reason != COMMITS_WAIT]  # `judge` reports that first
        if reasons:
            yield f"if the source were lost now: {'; '.join(reasons)}"
    if abs(source.clock_ahead or 0.0) > _CLOCK:
        yield f"the clocks of {status.node} and of the source are {abs(source.clock_ahead or 0.0):.0f} s apart"


def _binlogs(status: Status) -> Iterator[str]:
    """Which are not kept as somebody expects it."""
    if (archive := status.archive) is not None:
        if archive.trouble:
            yield f"binlogs are not stored in the archive: {archive.trouble}"
        elif (lag := archive.lag_seconds or 0.0) > _NOT_STORED:
            yield f"the archive is {_span(lag)} behind"
        if archive.hole:
            yield f"{archive.hole}: no restore gets past that, take a new backup"
    for one in status.losing[:_NAMED]:
        yield f"reader {one.id} (user {one.user}) is away, and loses its binlogs in {_span(one.seconds)}"
    if status.losing:
        yield "bring it back, or say `kingbus replicas forget ID`"


def _span(seconds: float) -> str:
    return f"{seconds // 3600:.0f} h" if seconds >= 2 * 3600 else f"{seconds // 60:.0f} min"


def _members(members: Iterable[Member]) -> Iterator[str]:
    """Who is away, and how many more may go."""
    known = list(members)
    away = [member.name for member in known if not member.connected]
    voters = [member for member in known if member.role != "learner"]
    if len(voters) == 2 and not any(member.joining for member in known):
        yield "two nodes vote, and without either the cluster stops: add a third, or remove one"
    if not away:
        return
    spare = sum(member.connected for member in voters) - (len(voters) // 2 + 1)
    left = "one more node lost stops the cluster" if spare <= 0 else f"{spare} more may be lost"
    yield f"{', '.join(away)} {'is' if len(away) == 1 else 'are'} away, to be started or replaced: {left}"
