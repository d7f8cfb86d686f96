"""The leader's observations while servers change, and the second poll before it changes one."""

import time

import pytest
from unit.failover.leader import Leader, member
from unit.failover.observations import (
    DB1,
    DB2,
    DB3,
    GONE,
    MYSQL,
    PROTECTED,
    READING,
    RECONNECTING,
    UUID1,
    UUID2,
    gtids,
    replica_status,
    source_status,
)

from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.failover.detection.automatic import AutomaticFailover
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.reconciler import TopologyReconciler
from kingbus_node.failover.switching.promotion import PromotionRunner
from kingbus_node.failover.switching.rejoin import check_rejoin
from kingbus_node.raft.errors import DeadlineError
from kingbus_node.store.metadata import KnownSource, Metadata, Promotion
from kingbus_node.util.errors import CommandRejected


def reconciler(leader):
    return TopologyReconciler(leader, leader.ingest, None)


def test_failed_change_of_one_server_keeps_source_status():
    """Otherwise the metadata would keep calling the source protected, whatever its polls show."""
    poll = LastPoll(source_status(), at=time.monotonic() - 1)
    topology = Leader({DB1: poll, DB2: poll})
    topology.connect_error = Disconnected("it does not answer")
    with pytest.raises(Disconnected), topology.connect_for_changes(DB2):
        pass
    seen = topology.observe()
    assert (seen.status(DB1), seen.status(DB2)) == (poll.status, None)


def test_source_is_not_fenced_unless_a_second_poll_confirms_the_loss():
    leader = Leader({DB1: LastPoll(source_status(8), log_gtids=gtids(10))})

    def poll():  # the source goes on committing
        leader.state.executed = gtids(12)
        return source_status(10)

    leader.server.poll = poll
    reconciler(leader).reconcile_source(leader.term)
    assert leader.server.changes == []
    assert leader.state.metadata.writable is not False


def test_source_is_fenced_once_a_second_poll_confirms_the_loss():
    leader = Leader({DB1: LastPoll(source_status(8), log_gtids=gtids(10))})
    leader.server.status = source_status(8)
    with pytest.raises(CommandRejected, match="has lost transactions"):
        reconciler(leader).reconcile_source(leader.term)
    assert leader.server.changes == ["fence", "stop writes"]
    assert leader.state.metadata.writable is False


@pytest.mark.parametrize(("committed", "fenced"), [(11, False), (10, True)])
def test_replica_is_not_fenced_for_a_transaction_whose_commit_the_leader_has_yet_to_apply(committed, fenced):
    known = Metadata.known_sources.to({"2": KnownSource(f"uuid:{UUID2}", str(DB2))})
    leader = Leader({DB2: replica_status(11)}, metadata=known)
    leader.server.status = replica_status(11)
    leader.term.barrier = lambda _: setattr(leader.state, "executed", gtids(committed))
    reconciler(leader).reconcile_replicas(leader.term)
    assert ("fence" in leader.server.changes) is fenced


@pytest.mark.parametrize("comes_back", [False, True])
def test_no_automatic_failover_from_a_source_that_came_back_while_the_others_were_asked(comes_back):
    polls = {DB1: LastPoll(source_status(), "refused", age=100), DB2: replica_status()}
    leader = Leader(
        polls, metadata=PROTECTED, mode="automatic", reader=READING if comes_back else RECONNECTING, outage=GONE
    )
    promotions = []
    AutomaticFailover(leader, lambda _term, promotion: promotions.append(promotion.to)).check(leader.term)
    assert promotions == ([] if comes_back else [str(DB2)])


@pytest.mark.parametrize("error", [None, Disconnected("timed out"), Refused("denied")])
def test_promotion_tries_a_source_again_whose_last_poll_failed(error):
    """Otherwise one lost poll would turn a switchover into a failover."""
    leader = Leader({DB1: LastPoll(source_status(), "timed out")})
    leader.connect_error = error
    runner = PromotionRunner(leader, leader.ingest, None, leader)
    old = runner._connect_old_source(Promotion(1, str(DB2), str(DB1)), DB1)
    assert old is (None if error else leader.server)


@pytest.mark.parametrize(("role", "has_other_voter"), [("voter", True), ("witness", True), ("learner", False)])
def test_only_a_node_that_would_be_asked_about_the_source_counts_for_an_automatic_failover(role, has_other_voter):
    leader = Leader({})
    leader.members = [member("n3", leader=True), member("n1", role=role)]
    assert leader.observe().has_other_voter is has_other_voter


def test_poll_of_a_replica_that_is_ahead_waits_for_the_leader_to_apply_its_commits():
    leader, status = Leader({}), replica_status(11)
    leader.term.barrier = lambda _: setattr(leader.state, "executed", gtids(11))
    assert leader._is_comparable(leader.term, DB2, status)
    assert leader.observe().errant_gtids(status) == ""


@pytest.mark.parametrize(("endpoint", "count", "is_kept"), [(DB2, 11, False), (DB2, 10, True), (DB1, 11, True)])
@pytest.mark.parametrize("doubt", ["nothing commits", "no quorum contact"])
def test_poll_of_a_replica_that_is_ahead_is_dropped_if_another_node_may_lead(doubt, endpoint, count, is_kept):
    def time_out(_deadline):
        raise DeadlineError("not committed")

    leader = Leader({})
    if doubt == "nothing commits":
        leader.term.barrier = time_out
    else:
        leader.cluster.contact = time.monotonic() - 3600
    assert leader._is_comparable(leader.term, endpoint, replica_status(count)) is is_kept


@pytest.mark.parametrize(("replica", "is_refused"), [(DB2, True), (DB3, False)])
def test_rebuild_does_not_count_on_the_channel_that_it_deletes(monkeypatch, replica, is_refused):
    """Otherwise it would fail for lack of an account after it has replaced the data."""
    monkeypatch.setattr("kingbus_node.failover.switching.rejoin.plaintext_password", lambda *_: "secret")
    monkeypatch.setattr("kingbus_node.failover.switching.rejoin.source_identity", lambda _: f"uuid:{UUID1}")
    status = replica_status()
    check = check_rejoin(Leader({replica: status}), DB2, status.identity.key, "2")
    assert (bool(check.obstacle), not check.statements) == (is_refused, is_refused)


def test_statements_for_a_mysql_that_cannot_be_polled_are_valid_on_8_4(monkeypatch):
    monkeypatch.setattr("kingbus_node.failover.switching.rejoin.plaintext_password", lambda *_: "secret")
    monkeypatch.setattr("kingbus_node.failover.switching.rejoin.source_identity", lambda _: f"uuid:{UUID1}")
    leader = Leader({}, metadata={"upstream": ["n1", 3306, "repl", False]})
    stop, change, start = check_rejoin(leader, DB2, MYSQL.identity.key, "2").statements
    assert (stop, start) == ("STOP REPLICA", "START REPLICA")
    assert change.startswith("CHANGE REPLICATION SOURCE TO SOURCE_HOST = 'n1'")
