"""The verdict on a candidate, and when the leader compares it."""

from dataclasses import replace

import pytest

from kingbus_node.binlog.table_names import TableName
from kingbus_node.cluster.filtered_replicas import Doubt, with_doubt
from kingbus_node.failover.comparison_decisions import Need, after_failure, due_comparison, may_compare
from kingbus_node.failover.drift.doubts import valid_proofs
from kingbus_node.failover.polling.behaviour_watch import BehaviourPoll
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.proof import ComparisonAttempt
from kingbus_node.store.metadata import (
    AlteredTable,
    AlteredTables,
    Basis,
    Metadata,
    Proof,
    StoredChannel,
    StoredSource,
    Writable,
)

from .observations import (
    BEHAVIOUR,
    DB1,
    DB2,
    UUID1,
    UUID2,
    UUID3,
    observation,
    replica_status,
    source_status,
    with_failover,
)

SOURCE = Metadata.source.to(StoredSource(server_id=1, server_uuid=UUID1, identity=f"uuid:{UUID1}"))
COMPARED = Proof(f"uuid:{UUID2}", Basis.COMPARISON, 1000)
WEEK = 7 * 86400
BEFORE_PROOFS = (
    Metadata.proofs.to(None)
    | Metadata.behaviour.to(None)
    | Metadata.writable.to(Writable(str(DB1)))
    | Metadata.channels.to({str(DB2): StoredChannel("n1", 3306, "repl", False, {})})
)


def seen_with(proof=COMPARED, metadata=None, candidate=None):
    proofs = Metadata.proofs.to({str(DB1): Proof(f"uuid:{UUID1}", Basis.SOURCE)} | ({str(DB2): proof} if proof else {}))
    polls = {DB1: source_status(), DB2: candidate or replica_status()}
    return observation(polls, metadata=SOURCE | proofs | (metadata or {}))


def altered(*tables):
    return Metadata.altered_tables.to(AlteredTables(tables[-1].number, tables))


def behaving(**settings):
    return LastPoll(replica_status(), behaviour=BehaviourPoll(replace(BEHAVIOUR, settings=settings), 1000))


@pytest.mark.parametrize("proof", [None, COMPARED._replace(identity=f"uuid:{UUID3}")], ids=["none", "another server's"])
def test_candidate_without_a_proof_is_compared_and_not_promotable(proof):
    seen = seen_with(proof)
    assert seen.promotable() == []
    assert due_comparison(seen, DB2, 1000).need is Need.NO_PROOF


def test_proved_candidate_stays_promotable_when_its_next_comparison_is_due():
    seen = seen_with()
    assert due_comparison(seen, DB2, 999 + WEEK) is None
    assert due_comparison(seen, DB2, 1000 + WEEK).need is Need.SCHEDULE
    assert seen.promotable() == [DB2]


def test_only_tables_that_were_altered_since_the_proof_are_compared():
    seen = seen_with(COMPARED._replace(altered=1), altered(AlteredTable(1, "shop", "a"), AlteredTable(2, "shop", "b")))
    assert seen.promotable() == []
    assert due_comparison(seen, DB2, 1000).tables == [TableName("shop", "b")]


def test_alteration_of_an_unknown_table_needs_a_whole_comparison():
    due = due_comparison(seen_with(metadata=altered(AlteredTable(1, "", ""), AlteredTable(2, "shop", "b"))), DB2, 1000)
    assert (due.need, due.tables) == (Need.ALTERED_TABLES, [])


def test_upgraded_cluster_keeps_its_candidate_until_the_first_comparison():
    seen = seen_with(metadata=BEFORE_PROOFS)
    assert seen.promotable() == [DB2]
    assert due_comparison(seen, DB2, 0).need is Need.SCHEDULE


def test_new_cluster_inherits_no_proof():
    assert seen_with(metadata=BEFORE_PROOFS | Metadata.writable.to(None)).promotable() == []


def test_doubt_ends_a_proof():
    seen = seen_with()
    doubted = seen.metadata | with_doubt(seen.metadata, COMPARED.identity, Doubt.FILTER)
    assert str(DB2) in valid_proofs(seen, seen.metadata, 0)
    assert str(DB2) not in valid_proofs(seen, doubted, 0)


@pytest.mark.parametrize("changes", [{"is_held": True}, {"ignores_errors": True}, {"upstream": None}, {"count": 11}])
def test_server_that_is_being_changed_or_drifts_is_not_compared(changes):
    assert due_comparison(seen_with(None, candidate=replica_status(**changes)), DB2, 1000) is None


def test_comparison_outlasts_a_failed_poll_but_does_not_begin_after_one():
    seen = seen_with(None).with_poll(DB1, LastPoll(source_status(), error="timed out"))
    assert (may_compare(seen, DB2), due_comparison(seen, DB2, 1000)) == (True, None)


def test_unknown_behaviour_of_the_source_is_no_proof():
    assert seen_with(metadata=Metadata.behaviour.to(None)).promotable() == []


def test_setting_that_the_leader_can_make_is_no_obstacle():
    assert seen_with(candidate=behaving(sql_mode="")).promotable() == [DB2]


def test_setting_that_needs_a_restart_is_an_obstacle_until_it_is_accepted():
    source = Metadata.behaviour.to(replace(BEHAVIOUR, settings={"innodb_ft_min_token_size": "2"}))
    seen = seen_with(metadata=source, candidate=behaving(innodb_ft_min_token_size="3"))
    assert "innodb_ft_min_token_size" in str(seen.obstacles()[DB2][0])
    assert with_failover(seen, accept_differences=("innodb_ft_min_token_size",)).promotable() == [DB2]


def test_pauses_between_failed_comparisons_grow_and_last_as_long_as_the_attempt():
    first = after_failure(ComparisonAttempt(), "timed out", 0, 100)
    assert (first.retry_at, after_failure(first, "", 0, 100).retry_at) == (102, 104)
    assert after_failure(first, "", 900, 100).retry_at == 1000
    assert after_failure(replace(first, failures=5000), "", 0, 0).retry_at == 3600
