"""A server that is removed from the leader's configuration while the leader is about to act on it."""

import pytest
from unit.failover.leader import Leader
from unit.failover.observations import DB1, DB2, DB3, UUID2, WRITABLE, replica_status, source_status

from kingbus_node.failover.reconciler import TopologyReconciler
from kingbus_node.failover.switching.promotion import Progress, PromotionRunner
from kingbus_node.store.metadata import Boot, KnownSource, Metadata, Promotion
from kingbus_node.util.errors import CommandRejected


def retire_candidates(leader):
    """Reload the configuration. The polls stay, as in an observation from just before."""
    config = leader.config
    failover = config.source.failover.model_copy(update={"candidates": ()})
    leader._monitor.update = lambda _settings: None
    leader._live.replace(config.model_copy(update={"source": config.source.model_copy(update={"failover": failover})}))


@pytest.mark.parametrize(("is_retired", "changes"), [(False, ["fence", "stop writes"]), (True, [])])
def test_retired_former_source_is_not_fenced(is_retired, changes):
    status = replica_status(upstream=None, access=WRITABLE)
    known = Metadata.known_sources.to({"2": KnownSource(f"uuid:{UUID2}", str(DB2))})
    leader = Leader({DB1: source_status(), DB2: status}, metadata=known)
    leader.server.status = status
    if is_retired:
        retire_candidates(leader)
    TopologyReconciler(leader, leader.ingest, None).reconcile_replicas(leader.term)
    assert leader.server.changes == changes


def test_promotion_of_a_retired_server_is_cancelled():
    request, progress = Promotion(1, str(DB2), str(DB1)), Progress()
    leader = Leader({DB1: source_status(), DB2: replica_status()}, metadata=Metadata.promotion.to(request))
    retire_candidates(leader)
    PromotionRunner(leader, leader.ingest, None, leader).run(leader.term, request, progress)
    assert isinstance(progress.error, CommandRejected)
    assert (leader.metadata.promotion, leader.source(), leader.server.changes) == (None, DB1, [])


def test_setup_of_a_retired_server_is_forgotten_but_not_that_of_one_the_file_never_named():
    names = [str(DB1), str(DB2), str(DB3)]
    stored = Metadata.starts_fenced.to(names) | Metadata.skipped.to(names) | Metadata.repointing.to([str(DB2)])
    leader = Leader({}, metadata=stored | Metadata.boots.to(dict.fromkeys(names, Boot(1, False))))
    retire_candidates(leader)
    leader.forget_retired(leader.term)
    metadata = leader.metadata
    assert (list(metadata.boots), list(metadata.repointing)) == ([str(DB1), str(DB3)], [])
    assert list(metadata.starts_fenced) == list(metadata.skipped) == names
