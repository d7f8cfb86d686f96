"""Which replicas Kingbus repoints, where to, and with which settings a server rejoins."""

from contextlib import suppress
from copy import copy
from dataclasses import replace

import pytest
from unit.failover.leader import Leader, member
from unit.failover.observations import (
    DB1,
    DB2,
    RECONNECTING,
    gtids,
    observation,
    replica,
    replica_status,
    source_status,
)

from kingbus_node.config.schema import Config
from kingbus_node.dbserver.errors import StillStopping
from kingbus_node.dbserver.facts.channels import ENDLESS_RETRIES
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.failover.nodes import INFO_SERVE, node_addresses, replica_address
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.reconciler import TopologyReconciler
from kingbus_node.failover.switching.repoint import Repointer, addresses_to_try, repoint
from kingbus_node.failover.upstreams import upstream_changes
from kingbus_node.store.metadata import Metadata, Promotion
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

SOURCE = {"endpoints": [str(DB1)], "user": "kingbus", "failover": {"mode": "manual", "candidates": [str(DB2)]}}
NODES = {"follower": "n1:3306", "dead": "n2:3306", "leader": "n3:3306", "older": "", "local": "127.0.0.1:3306"}
LIST = {"CONNECT_RETRY": 1, "RETRY_COUNT": 1, "CONNECTION_AUTO_FAILOVER": 1}


def topology(**metadata):
    """Return an observation whose nodes are `NODES`."""
    members = [member(name, leader=name == "leader", reachable=name != "dead") for name in NODES]
    nodes = node_addresses(members, lambda name: {INFO_SERVE: NODES[name]} if NODES[name] else {}, 1.0)
    return observation(metadata=metadata, nodes=nodes)


@pytest.mark.parametrize(
    ("status", "stranded"),
    [
        pytest.param(replica(), True, id="its node is dead"),
        pytest.param(replica(io="Yes", errno=0), True, id="it has not noticed yet"),
        pytest.param(replica(uuid=""), True, id="it has restarted since"),
        pytest.param(replica(io="No", options=LIST), True, id="it ran out of retries"),
        pytest.param(replica("n1", "Yes", errno=0), False, id="healthy"),
        pytest.param(replica("balancer", "Yes", errno=0), False, id="healthy behind a load balancer"),
        pytest.param(replica(io="No", sql="No"), False, id="stopped"),
        pytest.param(replica(io="No"), False, id="receiver stopped"),
        pytest.param(replica(io="No", options=LIST, has_list=True), False, id="receiver with a list stopped"),
        pytest.param(replica(sql="No"), False, id="applier stopped"),
        pytest.param(replica(errno=1045), False, id="wrong password"),
        pytest.param(replica("other", uuid="theirs"), False, id="foreign source"),
        pytest.param(replica("other", uuid=""), False, id="unknown source"),
    ],
)
def test_only_a_running_replica_of_this_cluster_without_a_node_is_repointed(status, stranded):
    assert topology().is_stranded(DB2, status) is stranded


def test_replica_that_an_interrupted_repointing_stopped_is_taken_up_again():
    assert topology(repointing=[str(DB2)]).is_stranded(DB2, replica(io="No", sql="No"))


@pytest.mark.parametrize(
    ("home", "urgent", "hosts"),
    [
        ("n2", False, ["n3", "n1"]),
        ("n1", False, ["n1", "n3"]),
        ("balancer", False, ["balancer"]),
        ("balancer", True, ["balancer", "n3", "n1"]),
    ],
)
def test_load_balancer_is_left_only_for_a_failover_and_the_leader_is_tried_first(home, urgent, hosts):
    addresses = addresses_to_try(topology(), DB2, Address(home, 3306), {}, urgent=urgent)
    assert [address.host for address in addresses] == hosts


@pytest.mark.parametrize(
    ("serve", "peer", "expected"),
    [
        ({}, "n1:7401", "n1:3306"),
        ({"listen": "10.0.0.1:3307"}, "n1:7401", "10.0.0.1:3307"),
        ({"listen": "0.0.0.0:3307", "advertise": "public"}, "n1:7401", "public:3307"),
        ({}, None, "None"),
    ],
)
def test_replica_address_of_a_node(serve, peer, expected):
    raft = {} if peer is None else {"listen": "0.0.0.0:7401", "advertise": peer, "insecure": True}
    assert str(replica_address(Config.model_validate({"source": SOURCE, "serve": serve, "raft": raft}))) == expected


def test_server_gets_its_own_settings_back_and_another_server_none_of_its_files():
    own = Upstream("n1", 3306, "repl", tls=True, options={**LIST, "SSL_CA": "/ca.pem", "SSL_VERIFY_SERVER_CERT": 1})
    servers = topology(**upstream_changes(Metadata(), {DB2: own}, [DB1, DB2], ()))
    assert servers.upstream_for(DB2, None, has_list=True) == own
    assert servers.upstream_for(DB1, None, has_list=True).options == {**LIST, "SSL_VERIFY_SERVER_CERT": 0}
    without_list = servers.upstream_for(DB1, None, has_list=False).options
    assert (without_list["CONNECTION_AUTO_FAILOVER"], without_list["RETRY_COUNT"]) == (0, ENDLESS_RETRIES)


def test_upstream_that_an_older_release_stored_is_used_with_unlimited_retries():
    upstream = topology(upstream=["n1", 3306, "repl", True]).upstream_for(DB1, None, has_list=False)
    assert (upstream.address, upstream.user, upstream.tls) == (Address("n1", 3306), "repl", True)
    assert (upstream.options["CONNECT_RETRY"], upstream.options["RETRY_COUNT"]) == (1, ENDLESS_RETRIES)


def test_server_does_not_get_a_retry_count_of_zero_back():
    own = Upstream("n1", 3306, "repl", options={"CONNECT_RETRY": 5, "RETRY_COUNT": 0})
    upstream = topology(**upstream_changes(Metadata(), {DB2: own}, [DB1, DB2], ())).upstream_for(
        DB2, None, has_list=False
    )
    assert upstream.options == {"CONNECT_RETRY": 5, "RETRY_COUNT": ENDLESS_RETRIES}


def test_addresses_that_hung_are_tried_last_and_the_latest_at_the_end():
    balancer = Address("balancer", 3306)
    addresses = addresses_to_try(topology(), DB2, balancer, {balancer: 20.0, Address("n3", 3306): 10.0}, urgent=True)
    assert [address.host for address in addresses] == ["n1", "n3", "balancer"]


@pytest.mark.parametrize(
    ("status", "rounds", "attempts"),
    [
        pytest.param(replica("n1"), "d" * 24, [0.5, 10.5], id="its node is down, and the first attempt fails"),
        pytest.param(replica("n1", "Yes", errno=0), "dddd", [1], id="its node hangs"),
        pytest.param(replica("n1"), "u" * 24, [10], id="its node is up"),
        pytest.param(replica("n1", "Yes", errno=0), "ddu" * 6, [], id="its node is only slow"),
        pytest.param(replica("n1", "Yes", errno=0), "ddedu", [], id="another term begins"),
        pytest.param(replica("balancer"), "d" * 24, [10], id="behind a load balancer"),
    ],
)
def test_replica_is_repointed_within_a_second_only_if_its_node_stays_down(monkeypatch, status, rounds, attempts):
    """Each letter of `rounds` is half a second: the node is up, down, or down after an election."""
    leader = Leader({})
    leader.server.status = status
    repointer = Repointer(leader)
    tried = []

    def fail(*_, **__):
        tried.append(runtime.monotonic())
        raise CommandRejected("it reaches no node")

    monkeypatch.setattr("kingbus_node.failover.switching.repoint.repoint", fail)
    for number, letter in enumerate(rounds):
        monkeypatch.setattr(runtime, "monotonic", lambda now=number / 2: now)
        leader.members[1] = member("n1", reachable=letter == "u")
        if letter == "e":
            leader.term = copy(leader.term)
        with suppress(CommandRejected):
            repointer.check(leader.term, leader.observe(), DB2, leader.server.status, urgent=False)
    assert tried == attempts


def test_repointing_remembers_an_address_that_hung():
    leader, tried = Leader({}, metadata={"repointing": [str(DB2)]}), []

    def hang(address, _deadline):
        tried.append(address.host)
        raise StillStopping("it waits for a greeting")

    leader.server.status, leader.server.repoint = replica("balancer"), hang
    for _ in range(2):
        with pytest.raises(StillStopping):
            repoint(leader, leader.term, DB2, leader.server, urgent=True)
    assert tried == ["balancer", "n3"]


@pytest.mark.parametrize(
    ("held", "is_node_up", "urgent", "hosts"),
    [
        pytest.param(ServerGtids(gtids(9)), False, True, ["n3"], id="it lacks a transaction, and a node is down"),
        pytest.param(ServerGtids(gtids(10)), False, True, [], id="it has the whole log"),
        pytest.param(ServerGtids(gtids(9), committing=gtids(1)), False, True, [], id="it is applying"),
        pytest.param(ServerGtids(gtids(9)), True, True, [], id="all nodes are up"),
        pytest.param(ServerGtids(gtids(9)), False, False, [], id="the source works"),
    ],
)
def test_needed_replica_behind_a_load_balancer_moves_to_the_leader_once(held, is_node_up, urgent, hosts):
    leader, tried = Leader({}), []
    leader.members[1] = member("n1", reachable=is_node_up)
    leader.server.status = replace(replica("balancer", "Yes", errno=0), gtids=held)
    leader.server.repoint = lambda address, _deadline: tried.append(address.host)
    repointer = Repointer(leader)
    for _ in range(2):
        repointer.check(leader.term, leader.observe(), DB2, leader.server.status, urgent=urgent)
    assert tried == hosts


@pytest.mark.parametrize("obstacle", ["a rejoin is at work", "it has caught up since its poll", "failover is off"])
def test_replica_is_left_behind_its_load_balancer(obstacle):
    leader = Leader({}, mode="off" if obstacle == "failover is off" else "manual")
    leader.members[1] = member("n1", reachable=False)
    polled = leader.server.status = replace(replica("balancer", "Yes", errno=0), gtids=ServerGtids(gtids(9)))
    leader.server.repoint = lambda address, _deadline: leader.server.changes.append(address)
    if obstacle == "a rejoin is at work":
        leader.repoint_lock(DB2).acquire()
    elif obstacle == "it has caught up since its poll":
        leader.server.status = replace(polled, gtids=ServerGtids(gtids(10)))
    Repointer(leader).check(leader.term, leader.observe(), DB2, polled, urgent=True)
    assert leader.server.changes == []


def test_candidate_that_a_failover_waits_for_can_be_chosen_in_the_round_that_repoints_it(monkeypatch):
    polls = {DB1: LastPoll(source_status(), "lost", age=5), DB2: replica("n1")}
    leader = Leader(polls, reader=RECONNECTING)
    leader.members[1] = member("n1", reachable=False)
    leader.server.status = replica("n1")

    def poll_meanwhile(_seconds):
        leader._monitor.polls[DB2] = replace(observation({DB2: replica_status()}).poll(DB2), at=runtime.monotonic())

    monkeypatch.setattr("kingbus_node.failover.switching.repoint.repoint", lambda *_, **__: None)
    monkeypatch.setattr(runtime, "sleep", poll_meanwhile)
    Repointer(leader).check(leader.term, leader.observe(), DB2, leader.server.status, urgent=False)
    assert leader.observe().promotable() == [DB2]


@pytest.mark.parametrize(("promotion", "repointed"), [(None, [DB2]), (Promotion(1, str(DB2), str(DB1)), [])])
def test_new_leader_repoints_a_candidate_at_once_unless_a_promotion_may_be_changing_it(
    monkeypatch, promotion, repointed
):
    polls = {DB1: LastPoll(source_status(), "lost", age=5), DB2: replica("n1")}
    leader = Leader(polls, metadata=Metadata.promotion.to(promotion), reader=RECONNECTING)
    leader.members[1] = member("n1", reachable=False)
    leader.server.status = replica("n1")
    leader.outdate = lambda _endpoint: None  # or it would wait for the next poll
    tried = []
    monkeypatch.setattr(
        "kingbus_node.failover.switching.repoint.repoint", lambda _topology, _term, at, *_, **__: tried.append(at)
    )
    TopologyReconciler(leader, leader.ingest, None).repoint_for_failover(leader.term)
    assert tried == repointed
