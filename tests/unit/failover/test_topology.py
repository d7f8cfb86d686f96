"""The leader's observations while servers change, and the second poll before it changes one."""

from __future__ import annotations

import time
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    PROTECTED,
    READING,
    RECONNECTING,
    UPSTREAM,
    UUID2,
    gtids,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.promotion import PromotionRunner
from kingbus_node.failover.reconciler import TopologyReconciler
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import KnownSource, Metadata, Promotion
from kingbus_node.util.errors import CommandRejected


class Leader:
    """A topology whose routine polls are given, and whose connections all lead to `server`."""

    def __init__(self, polls, **settings):
        seen = observation(polls, **settings)
        self.state, self.polls, self.server, self.term = seen.state, dict(seen.polls), MagicMock(), Mock()
        self.server.__enter__.return_value = self.server
        self.ingest, self.promote, cluster = Mock(), Mock(), Mock(members=list, contact=0.0)
        self.ingest.status.return_value = seen.reader
        self.ingest.metadata.commit = self._commit
        self.topology = Topology(
            seen.config, SimpleNamespace(state=self.state), cluster, self.ingest, lambda: ["orders"]
        )
        self.topology._monitor = SimpleNamespace(polls=self.polls)
        self.topology.connect = Mock(return_value=self.server)
        self.reconciler = TopologyReconciler(self.topology, cluster, self.ingest, Mock(), self.promote)

    def _commit(self, _term, make, _what):
        self.state.metadata |= make(self.state.metadata)


def test_failed_change_of_one_server_keeps_source_status():
    """Otherwise the metadata would keep calling the source protected, whatever its polls show."""
    poll = LastPoll(source_status(), at=time.monotonic() - 1)
    topology = Leader({DB1: poll, DB2: poll}).topology
    topology.connect.side_effect = Disconnected("it does not answer")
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
    leader.reconciler.reconcile_source(leader.term)
    leader.server.fence.assert_not_called()
    assert leader.state.metadata.writable is not False


def test_source_is_fenced_once_a_second_poll_confirms_the_loss():
    leader = Leader({DB1: LastPoll(source_status(8), log_gtids=gtids(10))})
    leader.server.poll.return_value = source_status(8)
    with pytest.raises(CommandRejected, match="has lost transactions"):
        leader.reconciler.reconcile_source(leader.term)
    leader.server.fence.assert_called_once()
    assert leader.state.metadata.writable is False


@pytest.mark.parametrize(("committed", "fenced"), [(11, False), (10, True)])
def test_replica_is_not_fenced_for_a_transaction_whose_commit_the_leader_has_yet_to_apply(committed, fenced):
    known = Metadata.known_sources.to({"2": KnownSource(f"uuid:{UUID2}", str(DB2))})
    leader = Leader({DB2: replica_status(11)}, metadata=known)
    leader.server.poll.return_value = replica_status(11)
    leader.term.barrier = lambda _: setattr(leader.state, "executed", gtids(committed))
    leader.reconciler.reconcile_replicas(leader.term)
    assert leader.server.fence.called is fenced


@pytest.mark.parametrize("comes_back", [False, True])
def test_no_automatic_failover_from_a_source_that_came_back_while_the_others_were_asked(comes_back):
    polls = {DB1: LastPoll(source_status(), "refused", age=100), DB2: replica_status()}
    leader = Leader(polls, metadata=PROTECTED, mode="automatic", reader=RECONNECTING)
    leader.reconciler._ask_voters = lambda _: (None, False)

    def reaches(_source):
        leader.ingest.status.return_value = READING if comes_back else RECONNECTING
        return False

    leader.server.reaches = reaches
    leader.reconciler.fail_over_if_down(leader.term)
    assert leader.promote.called is not comes_back


@pytest.mark.parametrize("error", [None, Disconnected("timed out"), Refused("denied")])
def test_promotion_tries_a_source_again_whose_last_poll_failed(error):
    """Otherwise one lost poll would turn a switchover into a failover."""
    leader = Leader({DB1: LastPoll(source_status(), "timed out")})
    leader.topology.connect.side_effect = error
    runner = PromotionRunner(leader.topology, leader.ingest, Mock())
    old = runner._connect_old_source(Promotion(1, str(DB2), str(DB1)), DB1)
    assert old is (None if error else leader.server)


def test_filtered_account_is_not_stored():
    leader = Leader({})
    leader.topology.record_upstreams(leader.term, {DB2: Upstream("n1", 3306, "orders", uuid="ours"), DB1: UPSTREAM})
    metadata = leader.state.metadata
    assert (list(metadata.channels), metadata.last_account.user) == ([str(DB1)], "repl")
