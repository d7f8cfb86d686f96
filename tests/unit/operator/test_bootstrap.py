"""One cluster, whatever becomes of the volumes: a birth is written down, ordered once, and not made good by another."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace

import pytest
from support.kube.fake_raft import Disk, FakeRaft
from unit.operator.model import NAME, Claim, Model, desired, name, running

from kingbus_operator.api.types import FromArchive, Json
from kingbus_operator.build.common import POD_NAME_LABEL
from kingbus_operator.kube.nodes import node_view
from kingbus_operator.planning.actions import (
    Apply,
    BootstrapCluster,
    MarkVolume,
    RemoveMember,
    ReplaceVolume,
    RestartPod,
)
from kingbus_operator.planning.observed import PodView, dig
from kingbus_operator.planning.plan import CREATE_ONLY, plan
from kingbus_operator.planning.status import status

SIZES = (1, 3, 5)


def remade(old: int, new: int, lost: set[int], how: Callable[[Model, int], None]) -> Model:
    """The BinlogCluster was deleted, its volumes were kept, but for some; and it is made again."""
    world = running(old)
    world.recreate(new)
    for ordinal in lost:
        how(world, ordinal)
    return world


def deleted(world: Model, ordinal: int) -> None:
    """Somebody deleted the claim."""
    del world.claims[ordinal]


def problems(world: Model) -> dict[str, str]:
    """What only people can do something about, by reason."""
    return {problem.reason: problem.message for problem in plan(world.wanted, world.observed()).problems}


def is_whole(world: Model) -> None:
    """The first cluster, the only one, has what it acknowledged, as many members as are wanted, and all know its id."""
    size = world.wanted.cluster.spec.replicas
    raft = world.raft
    assert raft.voters == {name(ordinal) for ordinal in range(size)}
    assert sorted(world.pods) == list(range(size))
    assert all(pod.ready for pod in world.pods.values())
    assert {world.cluster_id, *(world.claims[ordinal].cluster for ordinal in range(size))} == {raft.id}
    assert not any(claim.bootstrap_on for claim in world.claims.values())
    assert problems(world) == {}


@pytest.mark.parametrize("how", [deleted, Model.empty_volume, Model.lose_volume])
@pytest.mark.parametrize("new", SIZES)
@pytest.mark.parametrize(
    ("old", "lost"), [(1, set()), (3, set()), (3, {0}), (3, {2}), (5, {0}), (5, {1, 4}), (5, {0, 1})]
)
def test_made_again_over_kept_volumes_it_is_the_same_cluster(
    old: int, lost: set[int], new: int, how: Callable[[Model, int], None]
) -> None:
    world = remade(old, new, lost, how)
    acknowledged = world.raft.commit_index

    world.settle()

    is_whole(world)
    assert world.raft.commit_index > acknowledged
    assert not world.actions(BootstrapCluster)


@pytest.mark.parametrize("how", [deleted, Model.empty_volume, Model.lose_volume])
@pytest.mark.parametrize("new", SIZES)
@pytest.mark.parametrize(("old", "lost"), [(3, {0, 1}), (3, {1, 2}), (5, {0, 1, 2}), (5, {2, 3, 4})])
def test_a_cluster_that_has_lost_its_majority_waits_for_people(
    old: int, lost: set[int], new: int, how: Callable[[Model, int], None]
) -> None:
    world = remade(old, new, lost, how)

    for _ in range(30):
        world.step()

    assert len(world.rafts.clusters) == 1
    left = [name(ordinal) for ordinal in range(old) if ordinal not in lost]
    told = problems(world)["MajorityLost"]
    assert told.startswith(f"too few volumes of the {old} voters are left to elect a leader ({', '.join(left)})")
    assert f"`kubectl exec {left[0]} -- kingbus init --force-new-cluster`" in told
    seen = status(world.wanted, world.observed(), plan(world.wanted, world.observed()), {}, "2026-01-01T00:00:00Z")
    assert (seen["phase"], seen["clusterId"]) == ("Degraded", world.raft.id)


def test_a_long_log_of_a_leader_that_was_cut_off_is_not_the_best() -> None:
    """It took entries that nobody acknowledged; the others have gone on in a later term."""
    world = running(5)
    old = str(world.raft.leader)
    world.partitioned = {old}
    for _ in range(5):
        world.step()
    world.partitioned.clear()
    late, *others = sorted(ordinal for ordinal in world.pods if name(ordinal) != old)
    world.claims[int(old[-1])].incarnation.index += 1000
    for ordinal in others:
        world.empty_volume(ordinal)
    world.step()
    assert f"`kubectl exec {name(late)} --" in problems(world)["MajorityLost"]


def test_the_longest_log_that_is_left_is_named() -> None:
    world = running(5)
    world.partitioned = {name(3)}
    for _ in range(5):
        world.step()
    world.partitioned.clear()
    for ordinal in (0, 1, 2):
        world.empty_volume(ordinal)
    world.step()
    assert "`kubectl exec orders-4 --" in problems(world)["MajorityLost"]


@pytest.mark.parametrize("how", [Model.empty_volume, Model.lose_volume])
@pytest.mark.parametrize("new", SIZES)
def test_a_cluster_of_one_that_has_lost_its_volume_is_not_made_anew(
    new: int, how: Callable[[Model, int], None]
) -> None:
    world = remade(1, new, {0}, how)
    for _ in range(30):
        world.step()
    assert len(world.rafts.clusters) == 1
    assert problems(world)["ClusterLost"].startswith(f"all volumes of cluster {world.raft.id} are lost")


def test_where_nothing_was_kept_a_new_cluster_begins() -> None:
    world = remade(3, 1, {0, 1, 2}, deleted)
    world.settle()
    assert [world.disks(raft) for raft in world.rafts.clusters] == [[], [0]]


@pytest.mark.parametrize("last", range(14))
def test_an_operator_that_is_killed_while_a_cluster_begins_is_continued_by_the_next_one(last: int) -> None:
    """Each of its rounds is cut off after so many actions, and by then a new operator looks at what there is."""
    world = Model(desired(replicas=3))
    for _ in range(40):
        world.reconcile(last)
        world.controller()
        for ordinal in list(world.pods):
            world.kubelet(ordinal)
        world.rafts.step()
    world.settle()
    is_whole(world)


@pytest.mark.parametrize("which", [{}, {"name": "0123456789abcdef"}])
def test_a_cluster_begins_with_the_archive_if_the_spec_says_so(which: dict[str, str]) -> None:
    world = Model(desired(replicas=3, archive={"url": "s3://binlogs/orders"}, bootstrap={"archive": which}))
    world.settle()
    is_whole(world)
    (order,) = world.actions(BootstrapCluster)
    assert isinstance(order, BootstrapCluster)
    assert (order.voters, order.archive) == (3, FromArchive(**which))


def test_the_order_is_written_down_before_it_is_given() -> None:
    world = Model(desired(replicas=3))
    while not world.actions(BootstrapCluster):
        world.step()
    (order,) = world.actions(BootstrapCluster)
    mark = world.actions(MarkVolume)[0]
    assert isinstance(order, BootstrapCluster)
    assert isinstance(mark, MarkVolume)
    assert (mark.claim, mark.cluster, mark.incarnation) == (f"data-{name(0)}", order.cluster, order.incarnation)
    assert (order.pod, order.voters, world.cluster_id) == (name(0), 3, order.cluster)


@pytest.mark.parametrize("ordinal", [0, 1])
def test_a_volume_that_is_lost_before_the_cluster_begins_is_replaced(ordinal: int) -> None:
    """Its pod had run: nobody waits for what it may have said."""
    world = Model(desired(replicas=3), unschedulable={2})
    world.step()
    world.pods[ordinal].has_run = True
    world.lose_volume(ordinal)
    world.unschedulable.clear()
    world.settle()
    is_whole(world)


def test_a_pod_that_crashes_from_the_first_day_is_named_as_what_the_birth_waits_for() -> None:
    """It has run, so there may be a cluster on its volume: only people can tell."""
    world = Model(desired(replicas=3), unschedulable={2})
    world.step()
    world.pods[2].has_run = True
    for _ in range(10):
        world.step()
    assert world.rafts.clusters == []
    told = problems(world)["VolumeNotAsked"]
    assert "pod orders-2 does not respond" in told
    assert "delete the claim and the pod" in told

    del world.claims[2], world.pods[2]
    for _ in range(10):
        world.step()
    assert world.raft.leader == name(0), "what has never run is not waited for"
    assert problems(world) == {}


def test_a_lost_volume_does_not_keep_a_stuck_pod_from_its_cure() -> None:
    """One follower got an image that does not exist, the other one loses its volume: two of three disks are whole."""
    world = running(3)
    stuck, lost = (ordinal for ordinal in world.pods if name(ordinal) != world.raft.leader)
    world.pods[stuck].template, world.unschedulable = "a typo", {stuck}
    world.crash(stuck)
    world.lose_volume(lost)
    for _ in range(5):
        world.step()
    assert world.raft.leader is None
    while world.pods[stuck].template == "a typo":
        assert world.reconcile().actions, "nobody cures it"
        world.controller()
    world.unschedulable.clear()
    world.settle()
    is_whole(world)


def test_who_types_init_in_another_pod_meanwhile_does_not_get_a_second_cluster() -> None:
    """What is written down and on no disk gives way."""
    world = Model(desired(replicas=3), unschedulable={2})
    while not world.cluster_id:
        world.step()
    world.rafts.bootstrap(name(1), "typed", str(world.claims[1].incarnation.incarnation), 1)
    world.unschedulable.clear()
    world.settle()
    assert world.raft.id == "typed"
    is_whole(world)


def test_pods_that_were_told_of_a_cluster_that_came_to_nothing_are_made_again() -> None:
    """The operator was killed before it wrote the id into the status; then the volume is lost that has it. Nodes bear
    and lead only the cluster that they were told of.
    """
    world = Model(desired(replicas=3))
    while not world.actions(MarkVolume):
        world.step()
    while not any(pod.cluster for pod in world.pods.values()):
        world.reconcile(len(plan(world.wanted, world.observed()).actions))
        for ordinal in (0, 1, 2):
            world.stop(ordinal)
        world.controller()
    assert world.cluster_id == ""
    world.stop(0)
    del world.claims[0]
    world.controller()
    world.settle()
    is_whole(world)
    assert len(world.actions(BootstrapCluster)) == 1


def test_kept_volumes_behind_new_claims_are_asked_before_a_cluster_begins() -> None:
    """The namespace was lost, and the first volume; the others are bound again, and their pods come late."""
    world = running(3)
    disks = {ordinal: world.claims[ordinal].incarnation for ordinal in (1, 2)}
    world.recreate(3)
    world.claims.clear()
    world.unschedulable = {1, 2}
    world.reconcile()
    world.controller()
    for ordinal, disk in disks.items():
        world.keep_volume(ordinal, disk)
    for _ in range(10):
        world.step()
    assert not world.actions(MarkVolume)
    assert "pod orders-2 does not respond" in problems(world)["VolumeNotAsked"]

    world.unschedulable.clear()
    world.settle()
    is_whole(world)


def test_a_cluster_that_is_only_written_down_gives_way_to_one_that_disks_have() -> None:
    """PersistentVolumes with a whole majority are bound when the new cluster is about to begin."""
    world = running(3)
    old, disks = world.raft.id, {ordinal: world.claims[ordinal].incarnation for ordinal in (1, 2)}
    world.recreate(3)
    world.claims.clear()
    world.unschedulable = {1, 2}
    while not world.cluster_id:
        world.step()
    assert world.cluster_id != old
    for ordinal, disk in disks.items():
        world.keep_volume(ordinal, disk)
    for _ in range(10):
        world.step()
    assert not world.actions(BootstrapCluster)
    assert "VolumeNotAsked" in problems(world)

    world.unschedulable.clear()
    world.settle()
    assert world.raft.id == old
    is_whole(world)


def test_volumes_of_another_cluster_that_come_too_late_do_not_lead() -> None:
    """Their pods were made before there was a cluster, and nobody has told them to which one they belong."""
    old = running(3).raft
    world = Model(desired(replicas=3), unschedulable={1, 2})
    for _ in range(10):
        world.step()
    own = world.raft
    old.id, old.leader = "an-old-one", None
    for ordinal in (1, 2):
        disk = old.members[name(ordinal)].incarnation
        assert disk is not None
        old.members[name(ordinal)].incarnation = -disk
        world.keep_volume(ordinal, Disk(-disk, old.id, old.commit_index))
    world.rafts.clusters.append(old)
    world.unschedulable.clear()
    for _ in range(10):
        world.step()
    assert (own.leader, old.leader, world.cluster_id) == (name(0), None, own.id)
    assert "(orders-1: an-old-one, orders-2: an-old-one)" in problems(world)["DiskOfAnotherCluster"]


def test_a_disk_that_was_replaced_before_the_order_came_bears_nothing() -> None:
    """What was ordered may have been done, and lost with that disk."""
    world = Model(desired(replicas=3))
    while not world.cluster_id:
        world.step()
    world.empty_volume(0)
    for _ in range(20):
        world.step()
    assert world.rafts.clusters == []
    assert "ClusterLost" in problems(world)


@pytest.mark.parametrize("how", [Model.empty_volume, Model.lose_volume])
def test_a_disk_that_is_lost_before_the_order_could_be_given_is_chosen_anew(how: Callable[[Model, int], None]) -> None:
    world = Model(desired(replicas=3))
    while not any(claim.bootstrap_on for claim in world.claims.values()):
        world.step()
    assert not world.cluster_id
    how(world, 0)
    world.settle()
    is_whole(world)


@pytest.mark.parametrize("rounds", range(1, 9))
def test_whenever_the_first_volume_is_lost_a_cluster_begins_or_says_what_it_needs(rounds: int) -> None:
    world = Model(desired(replicas=3))
    for _ in range(rounds):
        world.step()
    world.lose_volume(0)
    for _ in range(40):
        world.step()
    if not problems(world).keys() & {"ClusterLost", "MajorityLost"}:
        world.rafts.clusters = [raft for raft in world.rafts.clusters if world.disks(raft)]
        is_whole(world)


def test_no_cluster_begins_while_a_kept_volume_has_not_been_asked() -> None:
    """Volumes of release 0.1.0 have no id on their claims, and one of these pods can't be scheduled."""
    world = remade(3, 1, {0}, deleted)
    for claim in world.claims.values():
        claim.cluster = ""
    world.unschedulable = {1, 2}
    for _ in range(20):
        world.step()
    assert len(world.rafts.clusters) == 1
    assert world.replicas == 3, "they are to be asked"

    world.unschedulable.clear()
    world.settle()
    is_whole(world)


def test_an_upgraded_cluster_is_not_taken_for_a_new_one() -> None:
    """No id was written by release 0.1.0, and its claims are as young as the BinlogCluster. But somebody has led."""
    world = running(3)
    world.cluster_id = ""
    for claim in world.claims.values():
        claim.cluster = ""
    world.empty_volume(0)
    for ordinal in (1, 2):
        world.crash(ordinal)
    world.unschedulable = {1, 2}
    for _ in range(10):
        world.step()
    assert not world.actions(BootstrapCluster)

    world.unschedulable.clear()
    world.settle()
    is_whole(world)


def test_a_node_of_release_0_1_0_that_leads_is_enough() -> None:
    """It does not say to which cluster its disk belongs, nor its number."""
    world = running(3)
    seen = world.observed()
    old = [replace(pod, node=pod.node and replace(pod.node, cluster="", incarnation="")) for pod in seen.pods]
    claims = [replace(claim, cluster="") for claim in seen.claims]
    seen = replace(seen, pods=old, claims=claims, cluster_id="")
    (change,) = plan(world.wanted, seen).actions
    assert isinstance(change, Apply), "new pods are told of no cluster then"
    objects = {**seen.objects, ("StatefulSet", NAME): change.manifest}
    made = plan(world.wanted, replace(seen, objects=objects))
    assert (made.actions, made.progress, made.problems) == ((), None, ())


@pytest.mark.parametrize("room", [{0}, {0, 1}])
def test_three_were_wanted_and_there_is_room_for_fewer(room: set[int]) -> None:
    """The source is not read before three vote; unless one is wanted after all."""
    world = Model(desired(replicas=3), unschedulable={0, 1, 2} - room)
    for _ in range(30):
        world.step()
    assert world.raft.expected_voters == 3
    assert world.raft.commit_index == 0
    found = status(world.wanted, world.observed(), plan(world.wanted, world.observed()), {}, "2026-01-01T00:00:00Z")
    assert "replication starts once there are 3 voters" in str(found["conditions"])

    world.change(replicas=1)
    world.settle()
    is_whole(world)


def test_one_is_wanted_after_all_before_anything_could_be_scheduled() -> None:
    world = Model(desired(replicas=3), unschedulable={0, 1, 2})
    for _ in range(10):
        world.step()
    world.change(replicas=1)
    world.unschedulable = {1, 2}
    world.settle()
    is_whole(world)


def test_one_three_one_three_and_the_first_volume_lost_each_time() -> None:
    world = running(1)
    for size in (3, 1, 3):
        world.change(replicas=size)
        world.settle()
        is_whole(world)
        if size == 3:
            world.empty_volume(0)
            world.settle()
            is_whole(world)


def test_scaled_to_one_whose_volume_is_lost_the_older_volumes_are_asked() -> None:
    """They lack what was acknowledged since, so none of them leads; but people may go on with one."""
    world = running(3)
    world.change(replicas=1)
    world.settle()
    world.empty_volume(0)
    for _ in range(10):
        world.step()
    assert len(world.rafts.clusters) == 1
    assert sorted(world.pods) == [0, 1, 2]
    assert "kubectl exec orders-1 -- kingbus init --force-new-cluster" in problems(world)["MajorityLost"]


def test_deleted_with_its_volumes_made_again_with_one_and_scaled_to_three() -> None:
    """Release 0.1.0 had two clusters then, and said that all was as the spec wants it."""
    world = remade(3, 1, {0}, deleted)
    for _ in range(4):
        world.step()
    world.change(replicas=3)
    world.settle()
    is_whole(world)


def test_volumes_that_go_with_the_former_cluster_are_not_built_on() -> None:
    """``storage.reclaim: Delete``, and it was made again at once: they go when the garbage collector comes to them."""
    world = running(3)
    world.recreate(3)
    seen = world.observed()
    left = replace(seen, claims=[replace(claim, owner_deleted=True) for claim in seen.claims])
    made = plan(world.wanted, left)
    assert "clusterId" not in status(world.wanted, left, made, {}, "2026-01-01T00:00:00Z")
    assert made.actions == ()
    assert made.progress == "waiting for the volumes of a previous BinlogCluster of this name to be deleted"


def test_volumes_that_are_being_deleted_do_not_say_which_cluster_this_is() -> None:
    """Who begins anew does not wait for his old claims to be gone; what they say must not be written down for good."""
    world = running(3)
    seen = world.observed()
    claims = [replace(claim, terminating=True) for claim in seen.claims]
    pods = [replace(pod, terminating=True) for pod in seen.pods]
    ending = replace(seen, objects={}, pods=pods, claims=claims, cluster_id="")
    made = plan(world.wanted, ending)
    assert "clusterId" not in status(world.wanted, ending, made, {}, "2026-01-01T00:00:00Z")
    assert made.actions == ()
    assert made.progress == "waiting for the volumes of a previous BinlogCluster of this name to be deleted"


@pytest.mark.parametrize("size", [1, 3])
def test_a_pod_whose_claim_was_deleted_is_not_restarted(size: int) -> None:
    """``kubectl delete pvc`` hangs for as long as the pod runs, and the volume goes with it."""
    world = running(size)
    world.claims[0].terminating = True
    world.change(image="kingbus:2")
    for _ in range(30):
        world.step()
    assert name(0) not in [order.pod for order in world.actions(RestartPod) if isinstance(order, RestartPod)]
    assert (
        "data-orders-0 was deleted. Its data is lost when pod orders-0 terminates"
        in problems(world)["VolumeBeingDeleted"]
    )


@pytest.mark.parametrize("size", [1, 3])
def test_a_pod_that_has_mounted_what_is_gone_is_not_restarted(size: int) -> None:
    """Somebody deleted the PersistentVolumes; what was on them lasts as long as the pods. No leader, another image."""
    world = running(size)
    for ordinal in range(size // 2, size):
        world.claims[ordinal].lost = True
    world.partitioned = {name(ordinal) for ordinal in range(size)}
    world.change(image="kingbus:2")
    for _ in range(5):
        for pod in world.pods.values():
            pod.ready, pod.unready = False, 61.0
        world.reconcile()
        world.controller()
        world.rafts.step()
    world.partitioned.clear()
    for _ in range(5):
        world.step()
    assert world.raft.leader is not None
    if size == 1:
        assert "data-orders-0 has lost its PersistentVolume" in problems(world)["VolumeBeingDeleted"]
    else:
        world.settle()
        is_whole(world)


def test_nobody_goes_whose_volume_is_needed_when_those_that_stay_lose_theirs() -> None:
    """``kubectl delete pvc`` hangs for as long as the pod runs; then one member is wanted, that one."""
    world = running(3)
    world.claims[0].terminating = True
    world.change(replicas=1)
    for _ in range(20):
        world.step()
    assert len(world.raft.voters) == 3
    assert (
        plan(world.wanted, world.observed()).progress
        == "waiting to remove pod orders-2 until a majority of the other members is connected, with intact volumes"
    )

    world.stop(0)
    world.settle()
    is_whole(world)


@pytest.mark.parametrize("leader", [0, 1, 2])
def test_whose_volume_does_not_last_goes_first_when_fewer_are_wanted(leader: int) -> None:
    """``kubectl scale --replicas=1``, then ``kubectl delete pvc data-orders-1 data-orders-2``: somebody tidies up."""
    world = running(3)
    world.raft.leader = name(leader)
    world.change(replicas=1)
    for ordinal in (1, 2):
        world.claims[ordinal].terminating = True
    assert problems(world) == {}, "nobody is told to delete what the quorum needs"
    world.settle()
    is_whole(world)


@pytest.mark.parametrize(("size", "doomed"), [(1, (0,)), (3, (0, 1)), (3, (0, 1, 2)), (5, (0, 1, 2, 3))])
def test_what_people_are_told_of_volumes_that_go_with_their_pods_keeps_the_log(
    size: int, doomed: tuple[int, ...]
) -> None:
    """They do it literally, again and again, until nothing is said any more."""
    world = running(size)
    for ordinal in doomed:
        world.claims[ordinal].terminating = True
    for _ in range(20):
        for _ in range(6):
            world.step()
        told = " ".join(problem.message for problem in plan(world.wanted, world.observed()).problems)
        if not told:
            break
        if scaled := re.search(r"`kubectl scale blc orders --replicas=(\d)`", told):
            world.change(replicas=int(scaled[1]))
        for ordinal in re.findall(r"`kubectl delete pod orders-(\d)`", told):
            world.stop(int(ordinal))
    world.settle()
    is_whole(world)


def test_a_removal_that_is_not_committed_is_none() -> None:
    """One follower is far behind. The other one, whose PersistentVolume is gone, has what was acknowledged mounted."""
    world = running(3)
    lost = next(ordinal for ordinal in world.pods if name(ordinal) != world.raft.leader)
    world.claims[lost].lost = True
    while not world.actions(RemoveMember):
        world.reconcile()
    seen = world.observed()

    def undecided(pod: PodView) -> PodView:
        assert pod.node is not None
        return replace(pod, node=replace(pod.node, changing_members=True))

    waits = plan(world.wanted, replace(seen, pods=[undecided(pod) for pod in seen.pods]))
    assert waits.disruptive is None
    assert waits.progress == "waiting for a membership change to commit"
    assert isinstance(plan(world.wanted, seen).disruptive, ReplaceVolume)


def test_copies_of_disks_from_another_namespace_are_told_from_a_cluster_that_has_lost_its_majority() -> None:
    """A backup is restored under another name: pods are called the same there, and are others."""
    world = running(3)
    seen = world.observed()
    there = [f"{name(ordinal)}.{NAME}-nodes.production.svc:7401" for ordinal in range(3)]

    def copied(pod: PodView) -> PodView:
        assert pod.node is not None
        members = [{"name": name(o), "address": there[o], "role": "follower", "connected": True} for o in range(3)]
        status: Json = {"role": "candidate", "cluster_id": pod.node.cluster, "last_index": 9, "members": members}
        return replace(pod, node=node_view(status, {}, f"{pod.name}.{NAME}-nodes.default.svc"))

    (problem,) = plan(world.wanted, replace(seen, pods=[copied(pod) for pod in seen.pods])).problems
    assert problem.reason == "CopiesOfAnotherCluster"
    assert f"whose voters are {', '.join(there)}" in problem.message
    assert "`kubectl exec orders-0 -- kingbus init --force-new-cluster`" in problem.message


def test_everything_is_made_only_if_it_is_not_there_and_changed_only_as_it_was_seen() -> None:
    """An operator that was stopped before its request left must not undo what its successor did."""
    world = running(1)
    for body in world.objects.values():
        metadata = body["metadata"]
        assert isinstance(metadata, dict)
        metadata["resourceVersion"] = "17"
    del world.objects["Secret", f"{NAME}-ca"]
    world.change(replicas=3)
    changes = [change for change in plan(world.wanted, world.observed()).actions if isinstance(change, Apply)]
    versions = {(one.kind, one.name): dig(one.manifest, "metadata", "resourceVersion") for one in changes}
    assert versions.pop(("Secret", f"{NAME}-ca")) == CREATE_ONLY
    assert versions[("StatefulSet", NAME)] == "17"
    assert set(versions.values()) == {"17"}


def test_volumes_that_were_exchanged_are_named() -> None:
    """All disks are whole, but none is where the cluster knows it, and nobody can lead."""
    world = remade(3, 3, set(), deleted)
    world.claims[0].incarnation, world.claims[1].incarnation = world.claims[1].incarnation, world.claims[0].incarnation
    for _ in range(10):
        world.step()
    told = problems(world)["MajorityLost"]
    assert "The cluster expects other volumes in orders-0, orders-1: if volumes were swapped" in told

    world.claims[0].incarnation, world.claims[1].incarnation = world.claims[1].incarnation, world.claims[0].incarnation
    world.settle()
    is_whole(world)


def with_stranger(world: Model, ordinal: int) -> None:
    """Another cluster's disk is there, which leads in a high term."""
    other = running(1).raft
    other.id, other.term, other.members = "another", 99, {name(ordinal): other.members.pop(name(0))}
    disk = Disk(4711, "another", other.commit_index)
    other.members[name(ordinal)].incarnation, other.leader = disk.incarnation, None
    world.stop(ordinal)
    world.claims[ordinal] = Claim("claim-of-another", "50Gi", disk, 0)
    world.rafts.clusters.append(other)


def test_a_disk_of_another_cluster_takes_no_part_and_is_named() -> None:
    world = running(3)
    own = world.raft
    with_stranger(world, 2)
    for _ in range(20):
        world.step()
        assert 2 not in world.pods or not world.pods[2].ready, "replicas would be served another cluster's data"
        assert dig(world.objects["Service", NAME], "spec", "selector", POD_NAME_LABEL) != name(2)

    told = problems(world)
    text = (
        f"this is cluster {own.id}, but some pods have volumes of other clusters and are not used (orders-2: another)"
    )
    assert told["DiskOfAnotherCluster"].startswith(text)
    assert dig(world.objects["Service", NAME], "spec", "selector", POD_NAME_LABEL) == own.leader
    assert world.pods[2].label is None
    seen = status(world.wanted, world.observed(), plan(world.wanted, world.observed()), {}, "2026-01-01T00:00:00Z")
    assert (seen["ready"], seen["leader"], seen["clusterId"]) == ("2/3", own.leader, own.id)


def test_a_stranger_does_not_take_the_place_of_a_cluster_that_has_lost_its_majority() -> None:
    """The last disk with what was acknowledged would be called the stranger then, and people told to delete it."""
    world = running(3)
    own = world.raft
    with_stranger(world, 2)
    for _ in range(10):
        world.step()
    world.empty_volume(1)
    for _ in range(20):
        world.step()

    told = problems(world)
    assert world.cluster_id == own.id
    assert "`kubectl exec orders-0 -- kingbus init --force-new-cluster`" in told["MajorityLost"]
    assert "(orders-2: another): if their data is not needed" in told["DiskOfAnotherCluster"]


def test_of_two_clusters_nobody_knows_it_is_for_people_to_choose() -> None:
    world = remade(3, 3, {0}, deleted)
    with_stranger(world, 0)
    world.claims[0].cluster = "another"
    for _ in range(20):
        world.step()
    assert world.cluster_id == ""
    assert (
        "the volumes belong to different clusters (orders-0: another, orders-1: " in problems(world)["SeveralClusters"]
    )


def go_on_from(world: Model, ordinal: int) -> FakeRaft:
    """``kingbus init --force-new-cluster``: the cluster of a new id, with what that disk holds."""
    old, disk = world.raft, world.claims[ordinal].incarnation
    disk.cluster = f"{old.id}.1"
    member = {name(ordinal): replace(old.members[name(ordinal)])}
    world.rafts.clusters.append(FakeRaft(disk.cluster, member, 0, term=old.term + 1, commit_index=disk.index))
    return old


def two_given_up() -> tuple[Model, FakeRaft]:
    """Two of three machines are out of reach, and somebody goes on with the third one's log; the old cluster."""
    world = running(3)
    for ordinal in (0, 1):
        world.crash(ordinal)
    world.unschedulable = {0, 1}
    return world, go_on_from(world, 2)


def test_what_goes_on_from_one_log_is_followed() -> None:
    world = remade(3, 3, {0, 1}, deleted)
    for _ in range(10):
        world.step()
    assert "MajorityLost" in problems(world)

    old = go_on_from(world, 2)
    world.settle()

    assert world.disks(old) == []
    world.rafts.clusters.remove(old)
    is_whole(world)
    assert world.cluster_id == f"{old.id}.1"


@pytest.mark.parametrize("scaled", [False, True])
def test_what_goes_on_from_one_log_is_not_called_a_stranger_while_others_have_the_old_one(scaled: bool) -> None:
    """Who is told to delete the volume that he has chosen, and believes it, has nothing left."""
    world = running(5)
    if scaled:
        world.change(replicas=3)
        world.settle()
    lost, left = ({0, 1}, {3, 4}) if scaled else ({0, 1, 3}, {4})
    for ordinal in lost:
        world.empty_volume(ordinal)
    for _ in range(10):
        world.step()
    assert "MajorityLost" in problems(world)

    old = go_on_from(world, 2)
    for _ in range(30):
        told = problems(world).get("DiskOfAnotherCluster", "")
        assert "orders-2" not in told or "is not needed" not in told
        assert "data-orders-2" not in told
        world.step()

    assert world.cluster_id == f"{old.id}.1"
    assert set(world.disks(old)) == left
    if not scaled:
        told = problems(world)["DiskOfAnotherCluster"]
        assert f"(orders-4: {old.id}): if their data is not needed, delete their PersistentVolumeClaims" in told
        world.empty_volume(4)
        world.settle()


def test_what_goes_on_waits_until_people_give_up_volumes_that_are_out_of_reach() -> None:
    """They may come back, and would have a majority."""
    world, old = two_given_up()
    for _ in range(5):
        world.step()
    assert world.cluster_id == old.id
    told = problems(world)["DiskOfAnotherCluster"]
    assert told.endswith("delete its remaining claims (data-orders-0, data-orders-1)")

    for ordinal in (0, 1):
        world.stop(ordinal)
        del world.claims[ordinal]
    world.unschedulable.clear()
    world.settle()
    world.rafts.clusters.remove(old)
    is_whole(world)


def test_claims_that_hang_on_a_dead_machine_are_given_up_when_they_are_deleted() -> None:
    """Kubernetes keeps them as long as their pods are there, and these as long as the machine does not answer."""
    world, old = two_given_up()
    for ordinal in (0, 1):
        world.claims[ordinal].terminating = True
    for _ in range(5):
        world.step()
    assert world.cluster_id == f"{old.id}.1"
    assert "`kubectl delete pod orders-1 --force`" in problems(world)["VolumeBeingDeleted"]

    for ordinal in (0, 1):
        world.stop(ordinal)
    world.unschedulable.clear()
    world.settle()
    world.rafts.clusters.remove(old)
    is_whole(world)


def test_replicas_get_one_history_while_another_one_goes_on_from_a_log_of_it() -> None:
    """The machines that were given up are back, and nobody has deleted their claims."""
    world, old = two_given_up()
    for _ in range(5):
        world.step()
    world.unschedulable.clear()
    for _ in range(10):
        world.step()
        assert len(world.served()) <= 1
    assert world.served() == {old.id} == {world.cluster_id}


@pytest.mark.parametrize("new", SIZES)
def test_made_again_what_went_on_from_a_log_is_not_called_lost_for_the_older_claims(new: int) -> None:
    """Claims of pods that had gone by scaling before still have the former id."""
    world = running(5)
    world.change(replicas=3)
    world.settle()
    for ordinal in (0, 1):
        world.empty_volume(ordinal)
    world.step()
    old = go_on_from(world, 2)
    world.settle()

    world.recreate(new)
    for _ in range(60):
        world.step()
        assert not problems(world).keys() & {"ClusterLost", "SeveralClusters"}
    (raft,) = (raft for raft in world.rafts.clusters if raft is not old)
    assert world.cluster_id == raft.id == f"{old.id}.1"
    assert raft.leader is not None
    assert raft.voters >= {name(ordinal) for ordinal in range(min(new, 3))}


@pytest.mark.parametrize("wanted", [1, 3])
def test_a_cluster_that_went_on_on_another_pod_comes_home(wanted: int) -> None:
    """A second voter waits for a third: so there are three for a while, also where one is wanted."""
    world = running(3)
    world.change(replicas=wanted)
    raft = world.raft
    raft.members, raft.leader = {name(2): raft.members[name(2)]}, None
    world.settle()
    is_whole(world)


def test_a_second_volume_is_not_thrown_away_while_the_first_one_is_still_filled() -> None:
    """Both PersistentVolumes were deleted; the pods go on with what is mounted, until they are told to go."""
    world = running(3)
    first, second = (ordinal for ordinal in world.pods if name(ordinal) != world.raft.leader)
    for ordinal in (first, second):
        world.claims[ordinal].lost = True
    while not world.actions(ReplaceVolume):
        world.reconcile()
    assert len(world.actions(RemoveMember)) == 1
    for _ in range(5):
        world.reconcile()
    assert len(world.actions(RemoveMember)) == 1, "it has the only other copy"
    world.settle()
    is_whole(world)
    assert len(world.actions(ReplaceVolume)) == 2
