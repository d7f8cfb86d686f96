"""What the leader does to the managed servers, decided from one observation."""

from dataclasses import replace

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    FENCED,
    GONE,
    MARIADB,
    NO_SEMI_SYNC,
    PROTECTED,
    READ_ONLY,
    READING,
    RECONNECTING,
    UPSTREAM,
    UUID1,
    UUID2,
    UUID3,
    WRITABLE,
    gtids,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.upstream import Receiver, Upstream
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.decisions import (
    SourceAction,
    SourceDecision,
    decide_source,
    protected_servers,
    requested_target,
)
from kingbus_node.failover.faults import Obstacle, automatic_target, failover_obstacle
from kingbus_node.failover.outlook import next_failover, protection, server_health, warnings
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.replica_decisions import ReplicaAction, decide_replica
from kingbus_node.store.metadata import KnownSource, Metadata, Writable
from kingbus_node.util.errors import CommandRejected

DOWN = LastPoll(source_status(), "connection refused", age=100)
BEHIND = LastPoll(replica_status(3), lag=AppliedLag(11))
THIRD = replica_status(identity=ServerIdentity(3, UUID3))
WAS_SOURCE = Metadata.known_sources.to({"2": KnownSource(f"uuid:{UUID2}", str(DB2))})
ERRANT = ServerGtids(GtidSet.parse(f"{UUID1}:1-10,{UUID2}:1"))


@pytest.mark.parametrize("age", [0, 5, 9.9])
def test_source_is_not_fenced_for_transactions_that_came_after_its_poll(age):
    seen = observation({DB1: LastPoll(source_status(10), age=age, log_gtids=gtids(10))}, log=gtids(5000))
    assert decide_source(seen) == SourceDecision(takes_writes=True)


def test_source_is_not_fenced_for_commits_that_wait_for_their_acknowledgement():
    status = source_status(gtids=ServerGtids(gtids(8), committing=GtidSet.parse(f"{UUID1}:9-10")))
    assert decide_source(observation({DB1: LastPoll(status, log_gtids=gtids(10))})).action is None


@pytest.mark.parametrize(("mode", "action"), [(WRITABLE, SourceAction.FENCE), (FENCED, SourceAction.WITHDRAW_ROUTE)])
def test_source_that_lacks_what_the_log_had_before_its_poll_is_fenced(mode, action):
    decision = decide_source(observation({DB1: LastPoll(source_status(8, access=mode), log_gtids=gtids(10))}))
    assert (decision.action, decision.takes_writes) == (action, False)
    assert f"{UUID1}:9-10" in str(decision.problem)


@pytest.mark.parametrize("flaw", [{"age": 10}, {"outdated": True}, {"error": "timed out"}])
def test_nothing_is_decided_from_a_poll_that_is_not_current(flaw):
    polls = {
        DB1: LastPoll(source_status(8), log_gtids=gtids(10), **flaw),
        DB2: LastPoll(replica_status(gtids=ERRANT), **flaw),
    }
    seen = observation(polls, metadata=WAS_SOURCE)
    assert decide_source(seen) == SourceDecision()
    assert decide_replica(seen, DB2, may_have_clients=False) is None


@pytest.mark.parametrize(
    ("changes", "reader", "action", "problem"),
    [
        ({"semi_sync": NO_SEMI_SYNC}, READING, SourceAction.ENFORCE_SEMI_SYNC, ""),
        ({"semi_sync": NO_SEMI_SYNC}, RECONNECTING, None, ""),
        ({"access": FENCED}, RECONNECTING, SourceAction.MAKE_WRITABLE, ""),
        ({"access": READ_ONLY, "mode_changed": True}, READING, None, "outside Kingbus"),
        ({"access": FENCED, "upstream": UPSTREAM}, READING, None, "configured as a replica"),
    ],
)
def test_source_is_made_writable_unless_an_administrator_has_changed_it(changes, reader, action, problem):
    metadata = Metadata.writable.to(Writable(str(DB1)))
    decision = decide_source(observation({DB1: source_status(**changes)}, metadata=metadata, reader=reader))
    assert (decision.action, bool(decision.problem)) == (action, bool(problem))
    assert problem in str(decision.problem)


@pytest.mark.parametrize(
    ("changes", "metadata", "action"),
    [
        pytest.param({}, WAS_SOURCE, None, id="a former source that replicates"),
        pytest.param({"gtids": ERRANT}, WAS_SOURCE, ReplicaAction.FENCE, id="with errant transactions"),
        pytest.param({"upstream": None}, WAS_SOURCE, ReplicaAction.FENCE, id="that does not replicate"),
        pytest.param({"upstream": None, "access": FENCED}, WAS_SOURCE, ReplicaAction.STOP_WRITES, id="events run"),
        pytest.param({"gtids": ERRANT}, {}, None, id="a candidate with errant transactions keeps its readers"),
        pytest.param({"access": WRITABLE}, {}, ReplicaAction.MAKE_READ_ONLY, id="a writable candidate"),
        pytest.param({"access": WRITABLE, "upstream": None}, {}, None, id="an unrelated server"),
        pytest.param({"access": WRITABLE, "upstream": replace(UPSTREAM, uuid="x")}, {}, None, id="its replica"),
    ],
)
def test_only_a_former_source_is_fenced_and_an_unrelated_server_is_left_alone(changes, metadata, action):
    seen = observation({DB2: replica_status(**changes)}, metadata=metadata)
    decision = decide_replica(seen, DB2, may_have_clients=False)
    assert (decision and decision.action) == action


@pytest.mark.parametrize(("position", "is_ours"), [("0-1-5", True), ("0-1-5,7-7-7", True), ("0-9-5", False)])
def test_mariadb_replica_of_another_cluster_with_the_same_server_id_is_left_alone(position, is_ours):
    applied, cluster_id = MariadbState.parse(position), observation().config.serve.server_id
    upstream = Upstream("balancer", 3306, "repl", server_id=cluster_id, receiver=Receiver.SEARCHING)
    status = replace(MARIADB, access=WRITABLE, gtids=ServerGtids(applied, applied=applied), upstream=upstream)
    seen = observation({DB2: status}, flavor=Flavor.MARIADB, log="0-1-9")
    assert (decide_replica(seen, DB2, may_have_clients=False) is not None) is is_ours
    assert seen.is_stranded(DB2, status) is is_ours


@pytest.mark.parametrize(
    ("status", "metadata", "has_lapsed", "protected"),
    [
        (source_status(10), {}, False, True),
        (source_status(11), {}, False, False),
        (source_status(11), PROTECTED, False, True),
        (source_status(11), PROTECTED, True, False),
        (source_status(10, semi_sync=NO_SEMI_SYNC), PROTECTED, False, False),
    ],
)
def test_source_is_protected_once_the_log_has_its_unacknowledged_commits(status, metadata, has_lapsed, protected):
    seen = observation({DB1: status}, metadata=metadata)
    assert (str(DB1) in protected_servers(seen, status, has_lapsed=has_lapsed)) is protected


def test_candidate_that_is_behind_can_be_promoted_and_protects_the_source():
    seen = observation({DB1: source_status(), DB2: BEHIND}, metadata=PROTECTED)
    assert [(candidate.able, candidate.reasons) for candidate in seen.candidates()] == [(True, [])]
    assert protection(seen, []).state == "protected"
    assert [server.behind for server in server_health(seen)] == [False, True]
    (warning,) = warnings(seen)
    assert warning.startswith("db2:3306 is more than 10 s behind")


def test_only_candidate_is_promoted_however_far_behind_it_is():
    seen = observation({DB1: DOWN, DB2: BEHIND}, metadata=PROTECTED, mode="automatic", reader=RECONNECTING, outage=GONE)
    assert (automatic_target(seen), requested_target(seen, None), requested_target(seen, DB2)) == (DB2, DB2, DB2)


@pytest.mark.parametrize("mark", Mark)
def test_marked_server_is_not_promoted_but_stays_a_replica(mark):
    marked = replica_status(marks=(mark,))
    seen = observation({DB1: DOWN, DB2: marked}, metadata=PROTECTED, mode="automatic", reader=RECONNECTING)
    assert failover_obstacle(seen) is Obstacle.NO_CANDIDATE
    with pytest.raises(CommandRejected, match=f"{mark.reason}.*kingbus replicas verify {DB2}"):
        requested_target(seen, DB2)
    fenced = observation({DB1: source_status(), DB2: replace(marked, access=FENCED)})
    assert decide_replica(fenced, DB2, may_have_clients=False).action is ReplicaAction.MAKE_READ_ONLY


def test_candidate_that_is_not_behind_is_preferred():
    seen = observation({DB1: DOWN, DB2: BEHIND, DB3: THIRD}, metadata=PROTECTED, reader=RECONNECTING, outage=GONE)
    assert (automatic_target(seen), requested_target(seen, None)) == (DB3, DB3)


@pytest.mark.parametrize(("poll", "reader"), [(replace(DOWN, age=99), RECONNECTING), (DOWN, READING)])
def test_no_automatic_failover_until_polls_and_reader_have_both_failed(poll, reader):
    assert (
        automatic_target(
            observation({DB1: poll, DB2: replica_status()}, metadata=PROTECTED, reader=reader, outage=GONE)
        )
        is None
    )


def test_no_automatic_failover_from_an_unprotected_source():
    with pytest.raises(CommandRejected, match="--accept-loss"):
        automatic_target(observation({DB1: DOWN, DB2: replica_status()}, reader=RECONNECTING))


def test_replica_of_the_other_flavor_is_left_alone():
    upstream = Upstream("n1", 3306, "repl", server_id=7, receiver=Receiver.SEARCHING)
    status = replace(MARIADB, access=WRITABLE, gtids=ServerGtids(MariadbState.parse("0-7-5")), upstream=upstream)
    seen = observation({DB2: status})
    assert decide_replica(seen, DB2, may_have_clients=False) is None
    assert not seen.is_stranded(DB2, status)


@pytest.mark.parametrize(
    ("candidate", "situation", "obstacle"),
    [
        (replica_status(), {"has_other_voter": False}, Obstacle.SINGLE_NODE),
        (replica_status(), {"metadata": {}}, Obstacle.UNPROTECTED),
        (replica_status(gtids=ERRANT), {}, Obstacle.NO_CANDIDATE),
    ],
)
def test_status_reports_as_blocked_what_the_leader_refuses(candidate, situation, obstacle):
    settings = {"metadata": PROTECTED, "mode": "automatic", "reader": RECONNECTING, **situation}
    seen = observation({DB1: DOWN, DB2: candidate}, **settings)
    assert (failover_obstacle(seen), next_failover(seen, None).state) == (obstacle, "blocked")
    with pytest.raises(CommandRejected, match="db1:3306 has been unreachable for 100 s"):
        automatic_target(seen)


def test_automatic_failover_waits_for_the_first_poll_of_a_candidate():
    seen = observation(
        {DB1: DOWN, DB2: LastPoll()}, metadata=PROTECTED, mode="automatic", reader=RECONNECTING, outage=GONE
    )
    assert (automatic_target(seen), next_failover(seen, None).state) == (None, "waiting")
