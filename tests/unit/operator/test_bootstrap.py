"""Bootstrap is recorded first and happens once. Losing volumes never leads to a second cluster."""

import re
from collections.abc import Callable
from dataclasses import replace

import pytest
from support.kube.fake_raft import Disk, FakeRaft
from unit.operator.model import NAME, Claim, Model, desired, disruptive, name, running

from kingbus_operator.api.types import FromArchive, Json
from kingbus_operator.build.common import POD_NAME_LABEL
from kingbus_operator.kube.node_status import node_view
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


def recreated(old: int, new: int, lost: set[int], how: Callable[[Model, int], None]) -> Model:
    """Return a cluster whose BinlogCluster was deleted and recreated, with all volumes retained except `lost`."""
    world = running(old)
    world.recreate(new)
    for ordinal in lost:
        how(world, ordinal)
    return world


def deleted(world: Model, ordinal: int) -> None:
    """Delete the claim."""
    del world.claims[ordinal]


def problems(world: Model) -> dict[str, str]:
    """Return the messages of the problems that need an administrator, by reason."""
    return {problem.code: str(problem) for problem in plan(world.wanted, world.observed()).problems}


def assert_healthy(world: Model) -> None:
    """Assert that the original cluster is the only one, has the desired voters, and has its id on every claim."""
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
def test_recreating_over_retained_volumes_resumes_same_cluster(
    old: int, lost: set[int], new: int, how: Callable[[Model, int], None]
) -> None:
    world = recreated(old, new, lost, how)
    acknowledged = world.raft.commit_index

    world.settle()

    assert_healthy(world)
    assert world.raft.commit_index > acknowledged
    assert not world.actions(BootstrapCluster)


@pytest.mark.parametrize("how", [deleted, Model.empty_volume, Model.lose_volume])
@pytest.mark.parametrize("new", SIZES)
@pytest.mark.parametrize(("old", "lost"), [(3, {0, 1}), (3, {1, 2}), (5, {0, 1, 2}), (5, {2, 3, 4})])
def test_lost_majority_waits_for_force_new_cluster(
    old: int, lost: set[int], new: int, how: Callable[[Model, int], None]
) -> None:
    world = recreated(old, new, lost, how)

    for _ in range(30):
        world.step()

    assert len(world.rafts.clusters) == 1
    left = [name(ordinal) for ordinal in range(old) if ordinal not in lost]
    reported = problems(world)["MajorityLost"]
    assert reported.startswith(f"too few volumes of the {old} voters are left to elect a leader ({', '.join(left)})")
    assert f"`kubectl exec {left[0]} -- kingbus init --force-new-cluster`" in reported
    seen = status(world.wanted, world.observed(), plan(world.wanted, world.observed()), {}, "2026-01-01T00:00:00Z")
    assert (seen["phase"], seen["clusterId"]) == ("Degraded", world.raft.id)


def test_recovery_advice_prefers_later_term_over_longer_log() -> None:
    """The partitioned leader appended uncommitted entries, while the others continued in a later term."""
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


def test_recovery_advice_names_longest_surviving_log() -> None:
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
def test_single_node_cluster_is_not_rebootstrapped_after_volume_loss(
    new: int, how: Callable[[Model, int], None]
) -> None:
    world = recreated(1, new, {0}, how)
    for _ in range(30):
        world.step()
    assert len(world.rafts.clusters) == 1
    assert problems(world)["ClusterLost"].startswith(f"all volumes of cluster {world.raft.id} are lost")


def test_new_cluster_is_bootstrapped_when_no_volume_was_retained() -> None:
    world = recreated(3, 1, {0, 1, 2}, deleted)
    world.settle()
    assert [world.disks(raft) for raft in world.rafts.clusters] == [[], [0]]


@pytest.mark.parametrize("last", range(14))
def test_bootstrap_survives_operator_crash_at_any_step(last: int) -> None:
    """Every reconcile is cut off after `last` actions, and the next one starts from the observed state alone."""
    world = Model(desired(replicas=3))
    for _ in range(40):
        world.reconcile(last)
        world.controller()
        for ordinal in list(world.pods):
            world.kubelet(ordinal)
        world.rafts.step()
    world.settle()
    assert_healthy(world)


@pytest.mark.parametrize("which", [{}, {"name": "0123456789abcdef"}])
def test_bootstrap_from_archive(which: dict[str, str]) -> None:
    world = Model(desired(replicas=3, archive={"url": "s3://binlogs/orders"}, bootstrap={"archive": which}))
    world.settle()
    assert_healthy(world)
    (command,) = world.actions(BootstrapCluster)
    assert isinstance(command, BootstrapCluster)
    assert (command.voters, command.archive) == (3, FromArchive(**which))


def test_bootstrap_is_recorded_on_claim_before_command_is_sent() -> None:
    world = Model(desired(replicas=3))
    while not world.actions(BootstrapCluster):
        world.step()
    (command,) = world.actions(BootstrapCluster)
    mark = world.actions(MarkVolume)[0]
    assert isinstance(command, BootstrapCluster)
    assert isinstance(mark, MarkVolume)
    assert (mark.claim, mark.cluster, mark.incarnation) == (f"data-{name(0)}", command.cluster, command.incarnation)
    assert (command.pod, command.voters, world.cluster_id) == (name(0), 3, command.cluster)


@pytest.mark.parametrize("ordinal", [0, 1])
def test_volume_lost_before_bootstrap_is_replaced(ordinal: int) -> None:
    """The pod has run, but its volume is lost, so bootstrap does not wait for its status."""
    world = Model(desired(replicas=3), unschedulable={2})
    world.step()
    world.pods[ordinal].has_run = True
    world.lose_volume(ordinal)
    world.unschedulable.clear()
    world.settle()
    assert_healthy(world)


def test_crashing_pod_blocks_bootstrap_and_is_reported() -> None:
    """The pod has run, so its volume may hold a cluster. Only an administrator can decide that."""
    world = Model(desired(replicas=3), unschedulable={2})
    world.step()
    world.pods[2].has_run = True
    for _ in range(10):
        world.step()
    assert world.rafts.clusters == []
    reported = problems(world)["VolumeNotAsked"]
    assert "pod orders-2 does not respond" in reported
    assert "delete the claim and the pod" in reported

    del world.claims[2], world.pods[2]
    for _ in range(10):
        world.step()
    assert world.raft.leader == name(0), "what has never run is not waited for"
    assert problems(world) == {}


def test_lost_volume_does_not_block_update_of_stuck_pod() -> None:
    """One follower has an image that does not exist, and the other loses its volume. Two volumes are intact."""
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
    assert_healthy(world)


def test_manual_init_during_bootstrap_creates_no_second_cluster() -> None:
    """A cluster id that is recorded but not yet on any volume yields to the one that is."""
    world = Model(desired(replicas=3), unschedulable={2})
    while not world.cluster_id:
        world.step()
    world.rafts.bootstrap(name(1), "typed", str(world.claims[1].incarnation.incarnation), 1)
    world.unschedulable.clear()
    world.settle()
    assert world.raft.id == "typed"
    assert_healthy(world)


def test_pods_with_id_of_abandoned_bootstrap_are_recreated() -> None:
    """The operator is killed before it writes the cluster id to the status, and the volume marked with it is lost.

    Nodes bootstrap and lead only the cluster whose id they were started with.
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
    assert_healthy(world)
    assert len(world.actions(BootstrapCluster)) == 1


def test_bootstrap_waits_to_poll_retained_volumes_behind_new_claims() -> None:
    """The namespace and the first volume were lost. The other volumes are bound again, and their pods start late."""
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
    assert_healthy(world)


def test_recorded_cluster_id_yields_to_cluster_found_on_volumes() -> None:
    """PersistentVolumes that hold a majority of an old cluster are bound just before the new one is bootstrapped."""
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
    assert_healthy(world)


def test_foreign_volumes_bound_after_bootstrap_do_not_elect_leader() -> None:
    """Their pods were created before bootstrap, so they were started without a cluster id."""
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


def test_volume_replaced_after_id_is_recorded_is_not_bootstrapped() -> None:
    """The bootstrap may have happened already, and been lost with the old volume."""
    world = Model(desired(replicas=3))
    while not world.cluster_id:
        world.step()
    world.empty_volume(0)
    for _ in range(20):
        world.step()
    assert world.rafts.clusters == []
    assert "ClusterLost" in problems(world)


@pytest.mark.parametrize("how", [Model.empty_volume, Model.lose_volume])
def test_volume_lost_before_id_is_recorded_is_chosen_again(how: Callable[[Model, int], None]) -> None:
    world = Model(desired(replicas=3))
    while not any(claim.bootstrap_on for claim in world.claims.values()):
        world.step()
    assert not world.cluster_id
    how(world, 0)
    world.settle()
    assert_healthy(world)


@pytest.mark.parametrize("rounds", range(1, 9))
def test_first_volume_lost_at_any_step_converges_or_is_reported(rounds: int) -> None:
    world = Model(desired(replicas=3))
    for _ in range(rounds):
        world.step()
    world.lose_volume(0)
    for _ in range(40):
        world.step()
    if not problems(world).keys() & {"ClusterLost", "MajorityLost"}:
        world.rafts.clusters = [raft for raft in world.rafts.clusters if world.disks(raft)]
        assert_healthy(world)


def test_bootstrap_waits_until_retained_volumes_are_polled() -> None:
    """Claims of release 0.1.0 have no cluster id, and the pods of the retained ones cannot be scheduled."""
    world = recreated(3, 1, {0}, deleted)
    for claim in world.claims.values():
        claim.cluster = ""
    world.unschedulable = {1, 2}
    for _ in range(20):
        world.step()
    assert len(world.rafts.clusters) == 1
    assert world.replicas == 3, "they are to be asked"

    world.unschedulable.clear()
    world.settle()
    assert_healthy(world)


def test_upgraded_cluster_is_not_mistaken_for_new_one() -> None:
    """Release 0.1.0 recorded no cluster id, and its claims look fresh. But the cluster has had a leader."""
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
    assert_healthy(world)


def test_leader_of_release_0_1_0_counts_as_bootstrapped() -> None:
    """Such a node reports neither a cluster id nor an incarnation."""
    world = running(3)
    seen = world.observed()
    old = [replace(pod, node=pod.node and replace(pod.node, cluster="", incarnation="")) for pod in seen.pods]
    claims = [replace(claim, cluster="") for claim in seen.claims]
    seen = replace(seen, pods=old, claims=claims, cluster_id="")
    (change,) = plan(world.wanted, seen).actions
    assert isinstance(change, Apply), "new pods are told of no cluster then"
    objects = {**seen.objects, ("StatefulSet", NAME): change.manifest}
    result = plan(world.wanted, replace(seen, objects=objects))
    assert (result.actions, result.progress, result.problems) == ((), None, ())


@pytest.mark.parametrize("room", [{0}, {0, 1}])
def test_replication_waits_for_expected_voters_until_scaled_down(room: set[int]) -> None:
    """The source is not read until there are three voters, unless the spec is changed to one."""
    world = Model(desired(replicas=3), unschedulable={0, 1, 2} - room)
    for _ in range(30):
        world.step()
    assert world.raft.expected_voters == 3
    assert world.raft.commit_index == 0
    found = status(world.wanted, world.observed(), plan(world.wanted, world.observed()), {}, "2026-01-01T00:00:00Z")
    assert "replication starts once there are 3 voters" in str(found["conditions"])

    world.change(replicas=1)
    world.settle()
    assert_healthy(world)


def test_scale_down_to_one_before_any_pod_is_scheduled() -> None:
    world = Model(desired(replicas=3), unschedulable={0, 1, 2})
    for _ in range(10):
        world.step()
    world.change(replicas=1)
    world.unschedulable = {1, 2}
    world.settle()
    assert_healthy(world)


def test_repeated_scaling_survives_loss_of_first_volume() -> None:
    world = running(1)
    for size in (3, 1, 3):
        world.change(replicas=size)
        world.settle()
        assert_healthy(world)
        if size == 3:
            world.empty_volume(0)
            world.settle()
            assert_healthy(world)


def test_volume_loss_after_scale_to_one_polls_retained_volumes() -> None:
    """They lack the latest commits, so none may lead. An administrator can force a new cluster from one of them."""
    world = running(3)
    world.change(replicas=1)
    world.settle()
    world.empty_volume(0)
    for _ in range(10):
        world.step()
    assert len(world.rafts.clusters) == 1
    assert sorted(world.pods) == [0, 1, 2]
    assert "kubectl exec orders-1 -- kingbus init --force-new-cluster" in problems(world)["MajorityLost"]


def test_recreated_with_one_pod_then_scaled_to_three_is_same_cluster() -> None:
    world = recreated(3, 1, {0}, deleted)
    for _ in range(4):
        world.step()
    world.change(replicas=3)
    world.settle()
    assert_healthy(world)


def test_volumes_awaiting_garbage_collection_are_not_reused() -> None:
    """A cluster with ``storage.reclaim: Delete`` is recreated before the garbage collector deletes its claims."""
    world = running(3)
    world.recreate(3)
    seen = world.observed()
    left = replace(seen, claims=[replace(claim, owner_deleted=True) for claim in seen.claims])
    result = plan(world.wanted, left)
    assert "clusterId" not in status(world.wanted, left, result, {}, "2026-01-01T00:00:00Z")
    assert result.actions == ()
    assert result.progress == "waiting for the volumes of a previous BinlogCluster of this name to be deleted"


def test_cluster_id_is_not_taken_from_terminating_claims() -> None:
    """A user who starts over may not wait for the old claims to go. Their id must not be recorded permanently."""
    world = running(3)
    seen = world.observed()
    claims = [replace(claim, terminating=True) for claim in seen.claims]
    pods = [replace(pod, terminating=True) for pod in seen.pods]
    ending = replace(seen, objects={}, pods=pods, claims=claims, cluster_id="")
    result = plan(world.wanted, ending)
    assert "clusterId" not in status(world.wanted, ending, result, {}, "2026-01-01T00:00:00Z")
    assert result.actions == ()
    assert result.progress == "waiting for the volumes of a previous BinlogCluster of this name to be deleted"


@pytest.mark.parametrize("size", [1, 3])
def test_a_pod_whose_claim_was_deleted_is_not_restarted(size: int) -> None:
    """``kubectl delete pvc`` blocks while the pod runs, so a restart would destroy the volume."""
    world = running(size)
    world.claims[0].terminating = True
    world.change(image="kingbus:2")
    for _ in range(30):
        world.step()
    assert name(0) not in [command.pod for command in world.actions(RestartPod) if isinstance(command, RestartPod)]
    assert (
        "data-orders-0 was deleted. Its data is lost when pod orders-0 terminates"
        in problems(world)["VolumeBeingDeleted"]
    )


@pytest.mark.parametrize("size", [1, 3])
def test_pod_with_deleted_persistent_volume_is_not_restarted(size: int) -> None:
    """The data lasts only as long as the pods keep it mounted. There is no leader, and an update is pending."""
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
        assert_healthy(world)


def test_scale_down_waits_while_remaining_claim_is_terminating() -> None:
    """``kubectl delete pvc`` blocks while the pod runs. The cluster is then scaled down to that very member."""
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
    assert_healthy(world)


@pytest.mark.parametrize("leader", [0, 1, 2])
def test_scale_down_completes_when_departing_claims_are_deleted(leader: int) -> None:
    """A user runs ``kubectl scale --replicas=1``, and at once ``kubectl delete pvc data-orders-1 data-orders-2``."""
    world = running(3)
    world.raft.leader = name(leader)
    world.change(replicas=1)
    for ordinal in (1, 2):
        world.claims[ordinal].terminating = True
    assert problems(world) == {}, "nobody is told to delete what the quorum needs"
    world.settle()
    assert_healthy(world)


@pytest.mark.parametrize(("size", "doomed"), [(1, (0,)), (3, (0, 1)), (3, (0, 1, 2)), (5, (0, 1, 2, 3))])
def test_advice_for_terminating_claims_preserves_log(size: int, doomed: tuple[int, ...]) -> None:
    """Follow the advice literally and repeatedly, until no problem is reported."""
    world = running(size)
    for ordinal in doomed:
        world.claims[ordinal].terminating = True
    for _ in range(20):
        for _ in range(6):
            world.step()
        reported = " ".join(str(problem) for problem in plan(world.wanted, world.observed()).problems)
        if not reported:
            break
        if scaled := re.search(r"`kubectl scale blc orders --replicas=(\d)`", reported):
            world.change(replicas=int(scaled[1]))
        for ordinal in re.findall(r"`kubectl delete pod orders-(\d)`", reported):
            world.stop(int(ordinal))
    world.settle()
    assert_healthy(world)


def test_volume_replacement_waits_for_member_removal_to_commit() -> None:
    """One follower lags. The other has lost its PersistentVolume, but still has the committed entries mounted."""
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
    assert disruptive(waits) is None
    assert waits.progress == "waiting for a membership change to commit"
    assert isinstance(disruptive(plan(world.wanted, seen)), ReplaceVolume)


def test_volume_copies_from_another_namespace_are_recognized() -> None:
    """A backup is restored into another namespace, where the pods have the same names but other addresses."""
    world = running(3)
    seen = world.observed()
    there = [f"{name(ordinal)}.{NAME}-nodes.production.svc:7401" for ordinal in range(3)]

    def copied(pod: PodView) -> PodView:
        assert pod.node is not None
        members = [{"name": name(o), "address": there[o], "role": "follower", "connected": True} for o in range(3)]
        status: Json = {"role": "candidate", "cluster_id": pod.node.cluster, "last_index": 9, "members": members}
        return replace(
            pod, node=node_view(status | {"version": pod.node.version}, {}, f"{pod.name}.{NAME}-nodes.default.svc")
        )

    (problem,) = plan(world.wanted, replace(seen, pods=[copied(pod) for pod in seen.pods])).problems
    assert problem.code == "CopiesOfAnotherCluster"
    assert f"whose voters are {', '.join(there)}" in str(problem)
    assert "`kubectl exec orders-0 -- kingbus init --force-new-cluster`" in str(problem)


def test_every_apply_has_resource_version_precondition() -> None:
    """A delayed request from a paused operator must not undo the work of its successor."""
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


def test_swapped_volumes_are_reported() -> None:
    """All volumes are intact, but two are not where the cluster expects them, so no leader can be elected."""
    world = recreated(3, 3, set(), deleted)
    world.claims[0].incarnation, world.claims[1].incarnation = world.claims[1].incarnation, world.claims[0].incarnation
    for _ in range(10):
        world.step()
    reported = problems(world)["MajorityLost"]
    assert "The cluster expects other volumes in orders-0, orders-1: if volumes were swapped" in reported

    world.claims[0].incarnation, world.claims[1].incarnation = world.claims[1].incarnation, world.claims[0].incarnation
    world.settle()
    assert_healthy(world)


def add_foreign_volume(world: Model, ordinal: int) -> None:
    """Give the pod a volume of another cluster, in which it is the only voter and has a high term."""
    other = running(1).raft
    other.id, other.term, other.members = "another", 99, {name(ordinal): other.members.pop(name(0))}
    disk = Disk(4711, "another", other.commit_index)
    other.members[name(ordinal)].incarnation, other.leader = disk.incarnation, None
    world.stop(ordinal)
    world.claims[ordinal] = Claim("claim-of-another", "50Gi", disk, 0)
    world.rafts.clusters.append(other)


def test_volume_of_another_cluster_is_excluded_and_reported() -> None:
    world = running(3)
    own = world.raft
    add_foreign_volume(world, 2)
    for _ in range(20):
        world.step()
        assert 2 not in world.pods or not world.pods[2].ready, "replicas would be served another cluster's data"
        assert dig(world.objects["Service", NAME], "spec", "selector", POD_NAME_LABEL) != name(2)

    reported = problems(world)
    text = (
        f"this is cluster {own.id}, but some pods have volumes of other clusters and are not used (orders-2: another)"
    )
    assert reported["DiskOfAnotherCluster"].startswith(text)
    assert dig(world.objects["Service", NAME], "spec", "selector", POD_NAME_LABEL) == own.leader
    assert world.pods[2].label is None
    seen = status(world.wanted, world.observed(), plan(world.wanted, world.observed()), {}, "2026-01-01T00:00:00Z")
    assert (seen["ready"], seen["leader"], seen["clusterId"]) == ("2/3", own.leader, own.id)


def test_foreign_volume_does_not_replace_cluster_without_majority() -> None:
    """Otherwise the last volume with the committed data would count as foreign, with advice to delete it."""
    world = running(3)
    own = world.raft
    add_foreign_volume(world, 2)
    for _ in range(10):
        world.step()
    world.empty_volume(1)
    for _ in range(20):
        world.step()

    reported = problems(world)
    assert world.cluster_id == own.id
    assert "`kubectl exec orders-0 -- kingbus init --force-new-cluster`" in reported["MajorityLost"]
    assert "(orders-2: another): if their data is not needed" in reported["DiskOfAnotherCluster"]


def test_volumes_of_two_unknown_clusters_need_manual_choice() -> None:
    world = recreated(3, 3, {0}, deleted)
    add_foreign_volume(world, 0)
    world.claims[0].cluster = "another"
    for _ in range(20):
        world.step()
    assert world.cluster_id == ""
    assert (
        "the volumes belong to different clusters (orders-0: another, orders-1: " in problems(world)["SeveralClusters"]
    )


def force_new_cluster(world: Model, ordinal: int) -> FakeRaft:
    """Simulate ``kingbus init --force-new-cluster`` on this pod, and return the old cluster."""
    old, disk = world.raft, world.claims[ordinal].incarnation
    disk.cluster = f"{old.id}.1"
    member = {name(ordinal): replace(old.members[name(ordinal)])}
    world.rafts.clusters.append(FakeRaft(disk.cluster, member, 0, term=old.term + 1, commit_index=disk.index))
    return old


def forced_with_two_unreachable() -> tuple[Model, FakeRaft]:
    """Force a new cluster on one pod while the other two are unreachable. Return the model and the old cluster."""
    world = running(3)
    for ordinal in (0, 1):
        world.crash(ordinal)
    world.unschedulable = {0, 1}
    return world, force_new_cluster(world, 2)


def test_operator_adopts_forced_new_cluster() -> None:
    world = recreated(3, 3, {0, 1}, deleted)
    for _ in range(10):
        world.step()
    assert "MajorityLost" in problems(world)

    old = force_new_cluster(world, 2)
    world.settle()

    assert world.disks(old) == []
    world.rafts.clusters.remove(old)
    assert_healthy(world)
    assert world.cluster_id == f"{old.id}.1"


@pytest.mark.parametrize("scaled", [False, True])
def test_forced_new_cluster_is_not_reported_as_foreign(scaled: bool) -> None:
    """Advice to delete the volume that was chosen for recovery would destroy the remaining data."""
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

    old = force_new_cluster(world, 2)
    for _ in range(30):
        reported = problems(world).get("DiskOfAnotherCluster", "")
        assert "orders-2" not in reported or "is not needed" not in reported
        assert "data-orders-2" not in reported
        world.step()

    assert world.cluster_id == f"{old.id}.1"
    assert set(world.disks(old)) == left
    if not scaled:
        reported = problems(world)["DiskOfAnotherCluster"]
        assert f"(orders-4: {old.id}): if their data is not needed, delete their PersistentVolumeClaims" in reported
        world.empty_volume(4)
        world.settle()


def test_forced_new_cluster_waits_for_unreachable_claims_to_be_deleted() -> None:
    """The unreachable members may come back, and would then have a majority."""
    world, old = forced_with_two_unreachable()
    for _ in range(5):
        world.step()
    assert world.cluster_id == old.id
    reported = problems(world)["DiskOfAnotherCluster"]
    assert reported.endswith("delete its remaining claims (data-orders-0, data-orders-1)")

    for ordinal in (0, 1):
        world.stop(ordinal)
        del world.claims[ordinal]
    world.unschedulable.clear()
    world.settle()
    world.rafts.clusters.remove(old)
    assert_healthy(world)


def test_terminating_claims_on_dead_node_count_as_given_up() -> None:
    """Kubernetes keeps a claim while its pod exists, and keeps the pod while its node is unreachable."""
    world, old = forced_with_two_unreachable()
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
    assert_healthy(world)


def test_only_one_history_is_served_when_old_majority_returns() -> None:
    """The abandoned members are back after a forced new cluster, and their claims were never deleted."""
    world, old = forced_with_two_unreachable()
    for _ in range(5):
        world.step()
    world.unschedulable.clear()
    for _ in range(10):
        world.step()
        assert len(world.served()) <= 1
    assert world.served() == {old.id} == {world.cluster_id}


@pytest.mark.parametrize("new", SIZES)
def test_recreated_forced_cluster_ignores_claims_with_old_id(new: int) -> None:
    """The claims of pods that an earlier scale-down removed still have the old cluster id."""
    world = running(5)
    world.change(replicas=3)
    world.settle()
    for ordinal in (0, 1):
        world.empty_volume(ordinal)
    world.step()
    old = force_new_cluster(world, 2)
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
def test_cluster_on_highest_ordinal_converges_to_desired_pods(wanted: int) -> None:
    """A second voter is promoted only with a third, so there are three for a while even if one is desired."""
    world = running(3)
    world.change(replicas=wanted)
    raft = world.raft
    raft.members, raft.leader = {name(2): raft.members[name(2)]}, None
    world.settle()
    assert_healthy(world)


def test_second_volume_replacement_waits_for_first_to_catch_up() -> None:
    """Both PersistentVolumes were deleted. The pods keep using what is mounted until they are deleted."""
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
    assert_healthy(world)
    assert len(world.actions(ReplaceVolume)) == 2
