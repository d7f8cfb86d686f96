"""A filtered replica is no candidate, and its account is never given to another server."""

from dataclasses import replace

import pytest
from unit.failover.observations import DB1, DB2, observation, replica, server, source_status

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.failover.outlook import server_health
from kingbus_node.failover.protection import unprotected_reasons
from kingbus_node.failover.upstreams import upstream_changes
from kingbus_node.store.metadata import Metadata

FULL, ORDERS = (Upstream("n1", 3306, user, uuid="ours") for user in ("repl", "orders"))
UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
RECORDED = {"filtered_replicas": [[UUID, "orders"]]}


def topology(status, metadata=None):
    """Return an observation whose only candidate has this status."""
    source, status = source_status(gtids=ServerGtids(GtidSet())), replace(status, identity=ServerIdentity(2, UUID))
    return observation({DB1: source, DB2: status}, metadata=metadata, log="")


@pytest.mark.parametrize(
    ("upstream", "metadata", "able"),
    [
        pytest.param(FULL, {}, True, id="full"),
        pytest.param(ORDERS, {}, False, id="its user has a filter"),
        pytest.param(replace(ORDERS, uuid=""), {}, False, id="it has not connected yet"),
        pytest.param(FULL, RECORDED, False, id="it had a filter"),
        pytest.param(FULL, {"filtered_replicas": [["3", "orders"]]}, True, id="another server had one"),
    ],
)
def test_filtered_replica_is_no_candidate_and_does_not_protect_the_source(upstream, metadata, able):
    servers = topology(server(upstream), metadata)
    assert [candidate.able for candidate in servers.candidates()] == [able]
    assert any(unprotected_reasons(DB1, servers.polls, servers.candidates(), servers.state)) is not able


def test_user_of_another_source_is_not_taken_for_a_filtered_one():
    status = server(replace(ORDERS, uuid="theirs"))
    assert topology(status).why_filtered(DB2, status) is None


@pytest.mark.parametrize("upstream", [replace(FULL, problem="has stopped replicating"), None])
def test_status_names_the_filter_before_any_other_obstacle(upstream):
    assert f"forget {UUID} --filtered" in server_health(topology(server(upstream), RECORDED))[1].obstacle


def test_failover_does_not_wait_for_a_filtered_replica_to_be_repointed():
    stranded = replica(options={"RETRY_COUNT": 0})
    stranded = replace(stranded, upstream=replace(stranded.upstream, problem="cannot connect"))
    assert topology(stranded).awaits_repointing()
    assert not topology(stranded, RECORDED).awaits_repointing()


@pytest.mark.parametrize(("other", "user"), [(ORDERS, None), (FULL, "repl")])
def test_account_that_has_got_a_filter_since_it_was_stored_is_not_reused(other, user):
    servers = topology(server(other), upstream_changes(Metadata(), {DB1: ORDERS}, [DB1, DB2], ()))
    for current in (None, ORDERS):
        upstream = servers.upstream_for(DB1, current, has_list=False)
        assert (upstream and upstream.user) == user


def test_filtered_account_is_not_stored():
    metadata = Metadata(upstream_changes(Metadata(), {DB2: ORDERS, DB1: FULL}, [DB1, DB2], ["orders"]))
    assert (list(metadata.channels), metadata.last_account.user) == ([str(DB1)], "repl")
