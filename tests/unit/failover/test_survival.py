"""Which losses a cluster survives, and how the status says so."""

import itertools
from dataclasses import replace

import pytest
from unit.failover.observations import (
    DB1,
    DB2,
    PROTECTED,
    observation,
    replica_status,
    source_status,
    with_failover,
)

from kingbus_node.api.placement import PlacedMember
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.config.schema import PlacementSettings
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.sites.placement import placement
from kingbus_node.failover.sites.survival import Duty, Participant, judge


def placed(voters, servers="", mode="automatic", down=""):
    """Each word is a member's `host` or `host/zone`, and `?` an unknown host. The first server is the source."""
    duties = [(f"kb{n}", Duty.VOTER, word) for n, word in enumerate(voters.split(), 1)]
    duties += [(f"db{n}", Duty.CANDIDATE if n > 1 else Duty.SOURCE, word) for n, word in enumerate(servers.split(), 1)]
    participants = []
    for name, duty, word in duties:
        host, _, zone = word.replace("?", "").partition("/")
        member = PlacedMember(name, name, "node" if duty is Duty.VOTER else "server", host, zone)
        participants.append(Participant(member, duty, name not in down))
    return participants, mode


def judged(*args, **options):
    return judge(*placed(*args, **options))


CASES = [
    (placed("a/e b/w c/n", "a/e b/w"), "zone", False, "writes go on after the loss of any one zone"),
    (placed("?/e ?/w ?/n", "?/e ?/w"), "zone", False, "writes go on after the loss of any one zone"),
    (placed("a b c", "a b"), "host", False, "writes go on after the loss of any one host"),
    (placed("a b c", "a b", "manual"), "host", False, "any one host, but a lost source needs a promotion by hand"),
    (placed("a b c", mode="off"), "host", False, "keep their quorum after the loss of any one host, but do not"),
    (placed("a/e b/e c/e", "a/e b/e"), "host", False, "any one host. All are in zone e"),
    (placed("a/e b/w c", "a/e b/w"), "host", False, "any one host. No zone is known for kb3"),
    (placed("a/e b/e c/w", "a/e c/w"), "host", True, "zone e would stop writes: it has 2 of 3 voters. Any one"),
    (placed("a a b", "a b"), "process", True, "the loss of host a would stop writes: it has 2 of 3 voters"),
    (placed("a a b", mode="off"), "process", True, "the loss of host a would stop replication"),
    (placed("a b c", "d d"), "process", True, "host d would stop writes: it has the source and every candidate"),
    (placed("a a b b", "a b"), "process", True, "it has 2 of 4 voters. So would the loss of b"),
    (placed("a a b b c", "a b"), "host", False, "any one host"),
    (placed("a b c", "d"), "nothing", True, "the loss of host d would stop writes: it has the source"),
    (placed("a a a", "a a"), "process", False, "all nodes and servers are on one host"),
    (placed("a", mode="off"), "nothing", False, "all nodes are on one host"),
    (placed("a a a", "? ?"), "process", False, "it has 3 of 3 voters. No host is known for db1, db2"),
    (placed("a b ?", "a b"), "unknown", False, "may stop writes: no host is known for kb3"),
    (placed("? ? ?", "? ?"), "unknown", False, "no host is known for kb1, kb2, kb3 and 2 more"),
    (placed("a b c", "a b ?"), "host", False, "any one host"),
    (placed("a b c", "a b", down="kb3"), "nothing", False, "while kb3 is down, the loss of kb1 or kb2 would stop"),
    (placed("a b c", "a b", down="db2"), "nothing", False, "while db2 cannot be promoted, the loss of db1 would"),
    (placed("a b c", "a b c", down="kb1 db2 db3"), "nothing", False, "and db3 cannot be promoted, the loss of kb2, "),
    (placed("a b c", "a b", down="db1 db2"), "nothing", False, "the cluster cannot take writes"),
    (placed("a b c", "a a b", down="db3"), "process", False, "the loss of host a would stop writes"),
    (placed("a/e b/w c/n", "a/e b/e c/n", down="db3"), "host", False, "promoted, the loss of zone e would stop"),
    (placed("a a b", "a b", down="kb3"), "nothing", True, "the loss of host a would stop writes"),
]


@pytest.mark.parametrize(("cluster", "survives", "is_at_risk", "words"), CASES, ids=[case[3] for case in CASES])
def test_largest_survived_loss_and_its_summary(cluster, survives, is_at_risk, words):
    found = judge(*cluster)
    assert (found.survives, found.is_at_risk) == (survives, is_at_risk)
    assert words in found.summary


def test_cluster_without_zones_is_told_nothing_about_them():
    assert "zone" not in judged("a b c", "a b").summary


@pytest.mark.parametrize(
    ("cluster", "advice"),
    [
        (placed("a a b", "a a c"), "Move kb2 to a host that has no voter"),
        (
            placed("a a b", "a a"),
            "Move kb2 to a host that has no voter, and move db2 to another host. That needs a third host",
        ),
        (placed("a a a", "a b"), "Move kb2, kb3 to hosts that have no voter. That needs a third host"),
        (placed("a", "a b"), "Add nodes until three hosts have a voter each"),
        (placed("a b c", "a"), "Add a candidate on another host"),
        (placed("a/e b/e c/w", "a/e c/w"), "Move kb2 to a zone that has no voter. That needs a third zone"),
    ],
)
def test_advice_says_what_to_move(cluster, advice):
    found = judge(*cluster)
    assert found.advice == advice


def test_every_small_layout_agrees_with_counting_the_survivors():
    for layout in itertools.product("abc?", repeat=5):
        for down in ("", "kb1", "db2"):
            found = judged(" ".join(layout[:3]), " ".join(layout[3:]), down=down)
            outcomes = set()
            for hosts in itertools.product(*("abcde" if host == "?" else host for host in layout)):
                left = [[host != lost for host in hosts] for lost in hosts]
                outcomes.add(not down and all(sum(up[:3]) >= 2 and any(up[3:]) for up in left))
            assert (found.survives == "host") == (outcomes == {True}), (layout, down)
            assert not (found.is_at_risk and True in outcomes), (layout, down)


def member(number, role="voter"):
    return MemberStatus(f"kb{number}", f"kb{number}:7401", role, False, 0, leader=number == 1, reachable=True)


def observed(seen, roles=("voter", "voter", "witness")):
    members = [member(number, role) for number, role in enumerate(roles, 1)]
    return placement(seen, members, lambda address: {"hostname": address[:3], "boot_id": address})


def cluster(mode="automatic", metadata=PROTECTED, candidate=None):
    candidate = candidate or LastPoll(replica_status(hostname="kb2"))
    return observation({DB1: source_status(hostname="kb1"), DB2: candidate}, mode=mode, metadata=metadata)


def test_witness_votes_and_learner_does_not():
    assert observed(cluster()).survives == "host"
    assert observed(cluster(), ("voter", "voter", "learner")).critical_hosts == ["kb1", "kb2"]


@pytest.mark.parametrize("key", ["read_replicas", "manual_only"])
def test_server_that_automatic_failover_would_not_promote_does_not_count(key):
    assert observed(with_failover(cluster(), **{key: (DB2,)})).critical_hosts == ["kb1"]


def test_manual_only_candidate_counts_if_every_promotion_is_by_hand():
    assert observed(with_failover(cluster("manual"), manual_only=(DB2,))).survives == "host"


def test_unprotected_source_is_not_survived_but_its_layout_is_not_at_risk():
    found = observed(cluster(metadata=None))
    assert (found.survives, found.is_at_risk) == ("nothing", False)


def test_server_that_is_down_keeps_its_host():
    found = observed(cluster(candidate=LastPoll(replica_status(hostname="kb2"), error="refused")))
    assert (found.survives, found.is_at_risk, found.members[-1].host) == ("nothing", False, "kb2")


def test_new_leader_does_not_know_yet():
    assert observed(observation(mode="automatic")).survives == "unknown"


def test_without_failover_only_nodes_are_judged_but_servers_may_be_listed():
    seen = cluster("off")
    settings = PlacementSettings(zones={"east": ("kb1", "db1:3306"), "west": ("kb22", "db2:3307")})
    found = observed(replace(seen, config=seen.config.model_copy(update={"placement": settings})))
    assert [one.name for one in found.members] == ["kb1", "kb2", "kb3"]
    assert (found.survives, found.unmatched) == ("host", ["db2:3307", "kb22"])
