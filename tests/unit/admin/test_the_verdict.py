"""What people are told first, for each kind of trouble."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest
from unit.admin.fakes import STATUS

from kingbus_node.admin.verdict import judge, worst
from kingbus_node.admin.views import Copying, Member, Status
from kingbus_node.leader.protection import COMMITS_WAIT
from kingbus_node.leader.source_view import Source
from kingbus_node.raft.errors import NO_ROOM

THREE = [
    Member("node-1", "n1:7401", "leader", 42, True),
    Member("node-2", "n2:7401", "follower", 42, True),
    Member("node-3", "n3:7401", "follower", 42, True),
]
WELL = replace(STATUS, members=THREE)
FOLLOWS = replace(WELL, node="node-2", role="follower", source=Source(None, "stopped", None, False, None, None, None))
REFUSED = Source("db:3306", "refused", "it has purged what comes next", False, None, None, None)
OTHER = ". Is another server the source now? `kingbus source switch HOST:PORT`"
ROOM = "make room there, or drop old binlogs: `kingbus binlogs purge --to FILE` (with an archive, add --keep-archived)"
CASES: list[tuple[Status, str, str]] = [
    (WELL, "healthy", "all is well"),
    (FOLLOWS, "healthy", "all is well"),
    (replace(WELL, source=replace(STATUS.source, commit_wait_seconds=1.0)), "healthy", "all is well"),
    (replace(WELL, source=replace(STATUS.source, commit_wait_seconds=4.0)), "degraded", COMMITS_WAIT),
    (replace(STATUS, members=STATUS.members), "healthy", "all is well"),
    (replace(WELL, certificate_ends=int(time.time()) + 15 * 86400), "healthy", "all is well"),
    (
        replace(WELL, certificate_ends=int(time.time()) + 5 * 86400),
        "degraded",
        "a certificate of node-1 ends in 5 days, and nobody speaks with it then: put a new one in its place",
    ),
    (
        replace(WELL, source=REFUSED),
        "degraded",
        f"the source db:3306 is not read from: it has purged what comes next{OTHER}",
    ),
    (
        replace(WELL, source=replace(REFUSED, state="connecting", error="connection refused")),
        "degraded",
        f"the source db:3306 is away: connection refused{OTHER}",
    ),
    (
        replace(WELL, source=replace(REFUSED, state="stopped", error=None)),
        "degraded",
        "somebody has stopped reading from the source: `kingbus source start` goes on",
    ),
    (
        replace(WELL, awaited_voters=3, waiting_for="the source is read when 3 nodes vote, 1 do: add others"),
        "degraded",
        "the source is read when 3 nodes vote, 1 do: add others",
    ),
    (
        replace(WELL, members=[*THREE[:2], replace(THREE[2], connected=False)]),
        "degraded",
        "node-3 is away, to be started or replaced: one more node lost stops the cluster",
    ),
    (
        replace(
            WELL, members=[*THREE, replace(THREE[1], name="node-4"), replace(THREE[2], name="node-5", connected=False)]
        ),
        "degraded",
        "node-5 is away, to be started or replaced: 1 more may be lost",
    ),
    (
        replace(WELL, source=replace(REFUSED, state="connecting", error=f"{NO_ROOM}: this node's disk is full")),
        "degraded",
        f"{NO_ROOM}: this node's disk is full",
    ),
    (
        replace(WELL, source=replace(REFUSED, error="Access denied. Another node: `kingbus leader transfer`")),
        "degraded",
        "the source db:3306 is not read from: Access denied. Another node: `kingbus leader transfer`",
    ),
    (
        replace(WELL, source=replace(REFUSED, state="connecting", error=None)),
        "degraded",
        "the source db:3306 has not answered yet",
    ),
    (
        replace(WELL, source=replace(STATUS.source, semi_sync=False, waits=False)),
        "degraded",
        "the source had semi-sync, and has not any more: what it has committed may be there only",
    ),
    (
        replace(WELL, source=replace(STATUS.source, clock_ahead=-7200.4)),
        "degraded",
        "the clocks of node-1 and of the source are 7200 s apart",
    ),
    (replace(WELL, source=replace(STATUS.source, lag_seconds=61.2)), "degraded", "61 s behind the source"),
    (
        replace(
            WELL,
            members=[
                *THREE,
                *(replace(THREE[1], name=name, role="witness", connected=False) for name in ("w-1", "w-2")),
            ],
        ),
        "degraded",
        "w-1, w-2 are away, to be started or replaced: one more node lost stops the cluster",
    ),
    (
        replace(WELL, members=THREE[:2]),
        "degraded",
        "two nodes vote, and without either the cluster stops: add a third, or remove one",
    ),
    (
        replace(FOLLOWS, suspended="its disk is full: 3 MiB are free"),
        "degraded",
        f"node-2 takes nothing more: its disk is full; {ROOM}",
    ),
    (
        replace(FOLLOWS, storage=replace(STATUS.storage, damaged=2)),
        "degraded",
        "node-2 can't mend 2 damaged files of its log: see its log for the reason",
    ),
    (
        replace(FOLLOWS, ready=False, copying=Copying("node-1", 5, 10)),
        "degraded",
        "node-2 copies the log from node-1",
    ),
    (
        replace(FOLLOWS, ready=False, reasons=["it is behind"]),
        "degraded",
        "node-2 serves no replicas: it is behind",
    ),
    (
        replace(WELL, leader=None, suspended="its disk is full"),
        "down",
        "nobody leads, so nothing is read from the source: its disk is full",
    ),
    (
        replace(WELL, quorum=False, waiting_for="a leader needs the votes of 2 of 3 nodes"),
        "down",
        "node-1 serves nobody: a leader needs the votes of 2 of 3 nodes",
    ),
    (
        replace(FOLLOWS, leader=None, reasons=["an election is held"]),
        "down",
        "nobody leads, so nothing is read from the source: an election is held",
    ),
]


@pytest.mark.parametrize(("status", "state", "text"), CASES)
def test_a_node_says_what_is_wrong_and_what_to_do(status: Status, state: str, text: str) -> None:
    verdict = judge(status)
    assert (verdict.state, verdict.text) == (state, text)


def test_what_all_say_together() -> None:
    well, away, down = ({"state": s, "text": t} for s, t in (("healthy", "w"), ("degraded", "a"), ("down", "d")))
    assert worst([well, well]) == well
    assert worst([well, None, away, away]) == away
    assert worst([down, down]) == down
    assert worst([away, down]) == {"state": "degraded", "text": "a; d"}
    full = [{"state": "degraded", "text": f"{node} takes nothing more; make room there"} for node in "ab"]
    assert worst(full)["text"] == "a takes nothing more; make room there; b takes nothing more"
