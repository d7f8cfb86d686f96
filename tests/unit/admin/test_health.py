"""The health text for each kind of problem, and how the nodes' findings are merged."""

import inspect
import time
from dataclasses import asdict, replace

import pytest
from unit.admin.fakes import STATUS

from kingbus_node.admin import health as health_module
from kingbus_node.admin import peers
from kingbus_node.admin.health import assess, combine, from_rpc, to_rpc
from kingbus_node.admin.peers import merge_status
from kingbus_node.api.cluster import ConfigStatus, CopyProgress, Member, Status
from kingbus_node.api.failover import NextFailover, Protection, ServerHealth
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.api.problem_parts import ProblemParts
from kingbus_node.api.source import Source, SourceRetention, WaitsFor
from kingbus_node.dbserver.errors import Cause
from kingbus_node.failover.outlook import BEHIND
from kingbus_node.failover.protection import Reason
from kingbus_node.raft.errors import NO_SPACE
from kingbus_node.util.problems import Problem
from kingbus_node.util.suggestions import suggest

THREE = [
    Member("node-1", "n1:7401", "leader", 42, True),
    Member("node-2", "n2:7401", "follower", 42, True),
    Member("node-3", "n3:7401", "follower", 42, True),
]
HEALTHY = replace(STATUS, members=THREE)
FOLLOWER = replace(
    HEALTHY, node="node-2", role="follower", source=Source(None, "stopped", None, False, None, None, None)
)
DISK_IS_FULL = Problem("NoSpaceError", NO_SPACE, "this node's disk is full")
REFUSED = Source("db:3306", "refused", "it has purged what comes next", False, None, None, None)
WAITING = replace(STATUS.source, commit_wait_seconds=4.0, commits_wait_for=WaitsFor.ACKNOWLEDGEMENT)
OTHER = ". If another server is the source now, run `kingbus source switch HOST:PORT`"
FREE_SPACE = "Free disk space, or run `kingbus binlogs purge --to FILE` (with an archive, add --keep-archived)"
CASES: list[tuple[Status, str, str]] = [
    (HEALTHY, "healthy", "all is well"),
    (FOLLOWER, "healthy", "all is well"),
    (replace(HEALTHY, source=replace(STATUS.source, commit_wait_seconds=1.0)), "healthy", "all is well"),
    (
        replace(HEALTHY, source=WAITING),
        "degraded",
        f"{Reason.COMMITS_WAIT}. See docs/reference/alerts.md#kingbussourcecommitswaiting",
    ),
    (replace(HEALTHY, source=replace(STATUS.source, semi_sync=False, other_acknowledgers=1)), "healthy", "all is well"),
    (
        replace(HEALTHY, source=replace(STATUS.source, endpoint="db:3306", doubt="its address has moved")),
        "degraded",
        "replication from the source db:3306 may have stopped: its address has moved",
    ),
    (
        replace(HEALTHY, servers=[ServerHealth("db2:3306", "candidate", "up", behind=True)]),
        "degraded",
        f"the candidate db2:3306 is more than 10 s behind: {BEHIND}. Find what slows or blocks its applier",
    ),
    (
        replace(
            HEALTHY,
            source=replace(
                STATUS.source, retention=SourceRetention("timed", 60, None, True, "for 1min", "", "Raise it")
            ),
        ),
        "degraded",
        "the source purges its binlogs so soon that a short outage would leave a gap: it keeps them for 1min. Raise it",
    ),
    (replace(STATUS, members=STATUS.members), "healthy", "all is well"),
    (
        replace(HEALTHY, protected=Protection("unprotected", [Reason.NOT_POLLED_YET])),
        "degraded",
        f"it is not known yet whether the source is protected: {Reason.NOT_POLLED_YET}. Check again in a few seconds",
    ),
    (replace(HEALTHY, certificate_ends=int(time.time()) + 15 * 86400), "healthy", "all is well"),
    (
        replace(HEALTHY, certificate_ends=int(time.time()) + 5 * 86400),
        "degraded",
        "node-1: a TLS certificate expires in 5 days. Replace it, or connections will fail",
    ),
    (
        replace(HEALTHY, source=replace(REFUSED, error="db asks for the password itself")),
        "degraded",
        "cannot replicate from the source db:3306: db asks for the password itself",
    ),
    (
        replace(HEALTHY, source=replace(REFUSED, error="Access denied for user 'repl'")),
        "degraded",
        "cannot replicate from the source db:3306: Access denied for user 'repl'",
    ),
    (
        replace(HEALTHY, source=replace(REFUSED, missing="0-1-7", cause=Cause.TRANSACTIONS_MISSING)),
        "degraded",
        f"cannot replicate from the source db:3306: it has purged what comes next{OTHER}",
    ),
    (
        replace(HEALTHY, source=replace(REFUSED, state="connecting", error="connection refused")),
        "degraded",
        f"the source db:3306 is unreachable: connection refused{OTHER}",
    ),
    (
        replace(HEALTHY, source=replace(REFUSED, state="stopped", error=None)),
        "degraded",
        "replication from the source is stopped. To resume, run `kingbus source start`",
    ),
    (
        replace(HEALTHY, awaited_voters=3, waiting_for="only 1 votes: add others"),
        "degraded",
        "waiting for 3 voters before replicating from the source: only 1 votes: add others",
    ),
    (
        replace(HEALTHY, members=[*THREE[:2], replace(THREE[2], connected=False)]),
        "degraded",
        "node-3: unreachable: one more failure stops the cluster. Start or replace it",
    ),
    (
        replace(
            HEALTHY,
            members=[*THREE, replace(THREE[1], name="node-4"), replace(THREE[2], name="node-5", connected=False)],
        ),
        "degraded",
        "node-5: unreachable: the cluster survives losing 1 more. Start or replace it",
    ),
    (
        replace(
            HEALTHY,
            source=replace(
                REFUSED,
                state="connecting",
                cause=Cause.NO_SPACE,
                error=str(DISK_IS_FULL),
                error_parts=ProblemParts.of(DISK_IS_FULL),
            ),
        ),
        "degraded",
        f"{NO_SPACE}: this node's disk is full",
    ),
    (
        replace(HEALTHY, source=replace(REFUSED, error="Access denied. Another node: `kingbus leader transfer`")),
        "degraded",
        "cannot replicate from the source db:3306: Access denied. Another node: `kingbus leader transfer`",
    ),
    (
        replace(HEALTHY, source=replace(REFUSED, state="connecting", error=None)),
        "degraded",
        "the source db:3306 has not responded yet. Check again in a few seconds",
    ),
    (
        replace(HEALTHY, source=replace(STATUS.source, semi_sync=False, waits=False)),
        "degraded",
        (
            "the source no longer uses semi-sync: recent commits may exist only there. If that is intended, run "
            "`kingbus source set --no-semi-sync`"
        ),
    ),
    (
        replace(HEALTHY, source=replace(STATUS.source, clock_ahead=-7200.4)),
        "degraded",
        "the clocks of node-1 and of the source are 7200 s apart. Synchronize both with NTP",
    ),
    (
        replace(HEALTHY, source=replace(STATUS.source, lag_seconds=61.2)),
        "degraded",
        (
            "replication is 61 s behind the source. This is normal after an outage or a huge transaction. Otherwise, "
            "check the nodes' disks and network"
        ),
    ),
    (
        replace(
            HEALTHY,
            members=[
                *THREE,
                *(replace(THREE[1], name=name, role="witness", connected=False) for name in ("w-1", "w-2")),
            ],
        ),
        "degraded",
        "w-1, w-2: unreachable: one more failure stops the cluster. Start or replace them",
    ),
    (
        replace(HEALTHY, members=THREE[:2]),
        "degraded",
        "the cluster has two voters: the loss of either stops it. Add a third node, or remove one",
    ),
    (
        replace(
            FOLLOWER, suspended="its disk is full: 3 MiB are free", storage=replace(STATUS.storage, low_on_space=True)
        ),
        "degraded",
        f"node-2: cannot store new binlogs: its disk is full or nearly full. {FREE_SPACE}",
    ),
    (
        replace(HEALTHY, members=[*THREE[:2], replace(THREE[2], slow="disk")]),
        "degraded",
        "node-3: much slower than the other nodes: its syncs are slow. Check its disk",
    ),
    (
        replace(FOLLOWER, suspended="an fsync has been running for more than 5 s"),
        "degraded",
        "node-2: cannot become leader: an fsync has been running for more than 5 s",
    ),
    (
        replace(FOLLOWER, storage=replace(STATUS.storage, damaged=2)),
        "degraded",
        "node-2: cannot repair 2 corrupt segments of its stored binlogs. See the node's log for the reason",
    ),
    (
        replace(FOLLOWER, ready=False, copying=CopyProgress("node-1", 5, 10)),
        "degraded",
        "node-2: copying the log from node-1. Wait until it has caught up",
    ),
    (
        replace(FOLLOWER, ready=False, reasons=["it is behind"]),
        "degraded",
        "node-2: not serving replicas: it is behind",
    ),
    (
        replace(HEALTHY, leader=None, suspended="its disk is full"),
        "down",
        "no leader, so replication from the source has stopped: its disk is full",
    ),
    (
        replace(HEALTHY, quorum=False, ready=False, waiting_for="a leader needs the votes of 2 of 3 nodes"),
        "down",
        "node-1: no quorum, not serving replicas: a leader needs the votes of 2 of 3 nodes",
    ),
    (
        replace(FOLLOWER, leader=None, reasons=["an election is held"]),
        "down",
        "no leader, so replication from the source has stopped: an election is held",
    ),
]


def codes(status):
    return [finding.code for finding in assess(status).findings]


@pytest.mark.parametrize(("status", "state", "text"), CASES)
def test_health_text_names_the_problem_and_the_remedy(status: Status, state: str, text: str) -> None:
    health = assess(status)
    assert (health.state, health.text) == (state, text)
    assert 0 < len(health.summary) <= 95
    assert {finding.code for finding in health.findings} <= set(ProblemCode)


def test_every_code_is_reported_by_a_check():
    checks = inspect.getsource(health_module) + inspect.getsource(peers)
    assert [code for code in ProblemCode if f"ProblemCode.{code.name}" not in checks] == []


def test_finding_keeps_its_code_and_its_typed_commands_when_nodes_are_combined():
    servers = [ServerHealth("[::1]:3306", "former source", "detached")]
    (finding,) = combine([asdict(assess(replace(HEALTHY, servers=servers)))]).findings
    assert finding.code == ProblemCode.SERVER_DETACHED
    assert finding.problem.message.commands == [suggest("source rejoin", "[::1]:3306")]
    assert finding.advice.startswith("Run `kingbus source rejoin '[::1]:3306'`, or")


def test_cause_that_another_problem_states_is_left_out_of_a_typed_reason():
    reason = Problem("no_binlogs", "no binlogs yet", "Access denied")
    unready = replace(FOLLOWER, ready=False, reasons=[str(reason)], reason_parts=[ProblemParts.of(reason)])
    leader = replace(HEALTHY, source=replace(REFUSED, error="Access denied"))
    assert assess(unready).findings[0].problem.cause == reason
    refused, not_serving = combine(asdict(assess(status)) for status in (leader, unready)).findings
    assert (refused.code, refused.reason) == (ProblemCode.SOURCE_REFUSED, "Access denied")
    assert (not_serving.code, not_serving.problem.cause) == (ProblemCode.NOT_SERVING, replace(reason, cause=""))


def test_reasons_for_an_unprotected_source_are_one_finding_that_repeats_no_cause():
    protected = Protection("unprotected", ["cannot poll db: timed out", "no candidate can be promoted"])
    source = replace(REFUSED, state="connecting", error="timed out")
    _, finding = assess(replace(HEALTHY, source=source, protected=protected)).findings
    assert str(finding) == (
        "the source is not protected by lossless failover: cannot poll db; no candidate can be promoted"
    )


@pytest.mark.parametrize(
    ("others", "first"),
    [
        ([], ProblemCode.SERVER_DOWN),
        ([ServerHealth("db3:3306", "candidate", "up")], ProblemCode.SOURCE_UNPROTECTED),
    ],
)
def test_dead_candidate_comes_first_if_it_is_why_the_source_is_unprotected(others, first):
    servers = [ServerHealth("db2:3306", "candidate", "down", "timed out"), *others]
    findings = assess(replace(HEALTHY, servers=servers, protected=Protection("unprotected", ["a reason"]))).findings
    assert len(findings) == 2
    assert findings[0].code == first


def test_full_disk_comes_before_the_replication_that_it_stops():
    source = replace(REFUSED, state="connecting", cause=Cause.NO_SPACE)
    status = replace(HEALTHY, source=source, suspended="full", storage=replace(STATUS.storage, low_on_space=True))
    assert codes(status) == [ProblemCode.DISK_FULL, ProblemCode.REPLICATION_OUT_OF_SPACE]


def test_cluster_is_not_healthy_if_only_followers_have_assessed_it():
    local, deposed = (
        asdict(replace(FOLLOWER, node=node, verdict=assess(FOLLOWER), members=[], replicas=[]))
        for node in ("node-2", "node-1")
    )
    health = merge_status(local, "node-1", {"node-1": (200, deposed)}, [])["verdict"]
    assert health["state"] == "degraded"
    assert health["text"] == (
        "node-1 is no longer the leader, so the source's state is unknown. Check again in a few seconds"
    )


@pytest.mark.parametrize(
    ("other", "text"),
    [
        (ConfigStatus(["b:1", "a:1"], "manual", age_seconds=900), "all is well"),
        (ConfigStatus(["a:1"], "manual", age_seconds=60), "all is well"),
        (None, "all is well"),
        (ConfigStatus(["a:1"], "manual", age_seconds=900), "manual with a:1, b:1 on node-1; manual with a:1 on node-2"),
        (ConfigStatus(["a:1", "b:1"], "off", age_seconds=900), "manual with a:1, b:1 on node-1; off on node-2"),
    ],
)
def test_failover_settings_that_stay_different_between_nodes_are_reported(other, text):
    own = ConfigStatus(["a:1", "b:1"], "manual", age_seconds=900)
    local, remote = (
        asdict(replace(status, verdict=assess(status), members=[], replicas=[], config=config))
        for status, config in ((HEALTHY, own), (FOLLOWER, other))
    )
    assert text in merge_status(local, "node-1", {"node-2": (200, remote)}, [])["verdict"]["text"]


def test_same_problem_on_several_nodes_is_one_finding():
    reasons = {"a": "its disk hangs", "b": "its disk hangs", "c": "its disk failed"}
    health = combine(asdict(assess(replace(FOLLOWER, node=node, suspended=why))) for node, why in reasons.items())
    assert health.summary == "a, b, c: cannot become leader (and 1 more problem)"
    assert list(map(str, health.findings)) == [
        "a, b: cannot become leader: its disk hangs",
        "c: cannot become leader: its disk failed",
    ]


def test_long_node_names_do_not_push_the_problem_out_of_the_summary():
    health = combine(asdict(assess(replace(HEALTHY, node=letter * 63, quorum=False, ready=False))) for letter in "abc")
    assert (health.state, health.summary) == ("down", "3 nodes: no quorum, not serving replicas")


def test_health_round_trips_over_rpc():
    health = assess(replace(HEALTHY, source=replace(REFUSED, error="this; or that")))
    assert from_rpc(to_rpc(health)) == health
    assert from_rpc(to_rpc(assess(HEALTHY))) == assess(HEALTHY)
    assert from_rpc("nonsense") is None


@pytest.mark.parametrize(("mode", "warns"), [("off", False), ("manual", True), ("automatic", True)])
def test_lost_quorum_says_that_commits_hang_if_failover_is_on(mode, warns):
    status = replace(FOLLOWER, quorum=False, cluster_id="a", failover=mode)
    assert (assess(status).state, ProblemCode.COMMITS_WAIT_FOR_QUORUM in codes(status)) == ("down", warns)


def test_node_without_a_vote_does_not_advise_restoring_a_majority():
    status = replace(FOLLOWER, role="learner", quorum=False, cluster_id="a", failover="manual")
    assert codes(status) == [ProblemCode.NO_QUORUM]


@pytest.mark.parametrize(
    ("status", "summary"),
    [
        (replace(HEALTHY, source=WAITING, quorum=False, ready=False), "node-1: no quorum, not serving replicas"),
        (replace(HEALTHY, source=WAITING, leader=None), "no leader, so replication from the source has stopped"),
        (replace(HEALTHY, source=replace(WAITING, state="stopped")), "replication from the source is stopped"),
        (replace(HEALTHY, source=WAITING, members=THREE[:2]), Reason.COMMITS_WAIT),
    ],
)
def test_summary_names_the_cause_of_waiting_commits_if_it_is_known(status, summary):
    assert assess(status).summary == f"{summary} (and 1 more problem)"


def test_node_is_not_said_to_have_stopped_serving_while_its_read_lease_lasts():
    assert assess(replace(FOLLOWER, quorum=False, ready=True)).summary == "node-2: no quorum"


@pytest.mark.parametrize(
    ("failover", "is_advised"), [(None, True), ("blocked", True), ("waiting", False), ("running", False)]
)
def test_turning_semi_sync_off_is_not_advised_for_a_source_that_is_being_replaced(failover, is_advised):
    source = replace(REFUSED, state="connecting", cause=Cause.SESSIONS_BLOCKED)
    status = replace(HEALTHY, source=source, next_failover=failover and NextFailover(failover, "the outlook"))
    assert ("SET GLOBAL rpl_semi_sync_source_enabled = OFF" in assess(status).text) is is_advised


def test_restarted_source_that_has_admitted_no_client_is_not_said_to_have_unacknowledged_commits():
    restarted = replace(HEALTHY, source=replace(STATUS.source, semi_sync=False, waits=False))
    fenced = replace(restarted, protected=Protection("unprotected", ["a reason", Reason.WAS_PROTECTED]))
    assert ProblemCode.SEMI_SYNC_OFF in codes(restarted)
    assert ProblemCode.SEMI_SYNC_OFF not in codes(fenced)
