"""The planner keeps a quorum, disrupts one pod at a time, followers first, and does nothing once converged."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.kube.fake_raft import Disk, FakeRaft, Member
from unit.operator.model import NAME, Claim, Model, desired, disruptive, name, running

from kingbus_operator.api.types import AccountRef, Compression, Json, Reclaim, SourceTls, TlsMode
from kingbus_operator.build.common import TEMPLATE_ANNOTATION, labels
from kingbus_operator.planning.actions import (
    AddMember,
    Apply,
    BootstrapCluster,
    LabelPod,
    PointLeaderService,
    RemoveMember,
    ReplaceVolume,
    RestartPod,
    SetSource,
    SwitchSource,
    TransferLeadership,
)
from kingbus_operator.planning.observed import ClaimView, Observed, dig
from kingbus_operator.planning.plan import plan
from kingbus_operator.planning.quorum import quorum


@pytest.mark.parametrize("replicas", [1, 3, 5, 7])
def test_new_cluster_converges_and_needs_no_further_actions(replicas: int) -> None:
    world = Model(desired(replicas=replicas))
    world.settle()

    assert world.raft.voters == {name(ordinal) for ordinal in range(replicas)}
    assert all(pod.ready for pod in world.pods.values())
    assert not world.actions(RestartPod)
    assert len(world.actions(BootstrapCluster)) == 1
    result = plan(world.wanted, world.observed())
    assert (result.actions, result.progress) == ((), None)


def test_statefulset_is_applied_after_its_dependencies() -> None:
    result = plan(desired(), Model(desired()).observed())
    kinds = [action.kind for action in result.actions if isinstance(action, Apply)]
    assert kinds.index("StatefulSet") == len(kinds) - 1
    assert {"ServiceAccount", "Secret", "ConfigMap", "Service"} < set(kinds)


def test_role_is_created_only_after_leader_service_exists() -> None:
    """The API server may never accept the cluster's Service, and another application could then take its name."""
    world = Model(desired())
    world.reconcile()
    assert ("Role", NAME) not in world.objects
    service = world.objects.pop(("Service", NAME))
    world.reconcile()
    assert ("Role", NAME) not in world.objects
    world.objects["Service", NAME] = service
    world.reconcile()
    assert ("Role", NAME) in world.objects


def test_rolling_update_restarts_leader_last_after_transfer() -> None:
    world = running()
    first = world.raft.leader
    world.change(image="kingbus:2")
    world.settle()

    steps = [a for a in world.history if isinstance(a, RestartPod | TransferLeadership)]
    assert [type(step) for step in steps] == [RestartPod, RestartPod, TransferLeadership, RestartPod]
    assert isinstance(steps[3], RestartPod)
    assert steps[3].pod == first
    assert not any(isinstance(step, RestartPod) and step.bypass_budget for step in steps)


def test_endpoints_are_switched_without_a_restart() -> None:
    world = running()
    source = world.wanted.cluster.spec.source
    other = source.model_copy(update={"endpoints": [source.endpoints[0].model_copy(update={"host": "other"})]})
    world.change(source=other)
    world.settle()

    assert world.actions(SwitchSource) == [SwitchSource(("other:3306",))]
    assert not world.actions(RestartPod)


def test_source_settings_are_applied_without_restart() -> None:
    world = running()
    source = world.wanted.cluster.spec.source
    compression = [Compression.ZSTD, Compression.UNCOMPRESSED]
    world.change(source=source.model_copy(update={"semi_sync": False, "server_id": 7, "compression": compression}))
    world.settle()

    assert world.actions(SetSource) == [
        SetSource({"server_id": 7, "semi_sync": False, "compression": ["zstd", "uncompressed"]})
    ]
    assert not world.actions(RestartPod)


def test_tls_mode_is_applied_after_leader_has_new_config() -> None:
    """A leader that still has the old configuration file would reject a weaker mode."""
    world = running()
    source = world.wanted.cluster.spec.source
    world.change(source=source.model_copy(update={"tls": SourceTls(mode=TlsMode.DISABLED)}))
    world.settle()

    assert len(world.actions(RestartPod)) == 3
    assert world.actions(SetSource) == [SetSource({"tls": {"mode": "disabled"}})]
    done = [type(action) for action in world.history]
    assert TransferLeadership in done[: done.index(SetSource)]


def test_scaling_from_1_to_3_to_5_to_3() -> None:
    world = running(1)
    for size in (3, 5, 3):
        world.change(replicas=size)
        world.settle()
        assert world.raft.voters == {name(ordinal) for ordinal in range(size)}
        assert sorted(world.pods) == list(range(size))
    assert [a.pod for a in world.actions(AddMember) if isinstance(a, AddMember)] == [name(o) for o in (1, 2, 3, 4)]
    assert [a.pod for a in world.actions(RemoveMember) if isinstance(a, RemoveMember)] == [name(4), name(3)]
    assert not world.actions(RestartPod)


def test_leadership_is_transferred_before_leader_is_removed() -> None:
    world = running(5)
    world.raft.leader = name(4)
    world.change(replicas=3)
    world.settle()

    order = [type(a) for a in world.history if isinstance(a, TransferLeadership | RemoveMember)]
    assert order == [TransferLeadership, RemoveMember, RemoveMember]
    transfer = world.actions(TransferLeadership)[0]
    assert isinstance(transfer, TransferLeadership)
    assert transfer.to in {name(0), name(1), name(2)}


def test_scale_down_waits_while_remaining_members_lack_majority() -> None:
    world = running(5)
    world.change(replicas=3)
    world.pods[0].alive = world.pods[0].ready = False
    world.pods[1].alive = world.pods[1].ready = False
    world.rafts.step()

    for _ in range(5):
        world.reconcile()
    assert not world.actions(RemoveMember)


def test_ready_but_partitioned_pod_does_not_count_toward_quorum() -> None:
    world = running()
    far, near = sorted(world.raft.voters - {world.raft.leader})
    world.partitioned = {far}
    world.change(image="kingbus:2")
    world.reconcile()
    world.controller()

    assert disruptive(world.reconcile()) == world.actions(RestartPod)[-1]
    assert [a.pod for a in world.actions(RestartPod) if isinstance(a, RestartPod)] == [far], f"{near} is needed"


def test_scale_down_waits_while_remaining_members_are_partitioned() -> None:
    world = running(5)
    world.raft.leader = name(0)
    world.partitioned = {name(1), name(2)}
    world.change(replicas=3)

    for _ in range(5):
        world.reconcile()
    assert not world.actions(RemoveMember)


def test_down_pod_blocks_rolling_update() -> None:
    world = running()
    world.change(image="kingbus:2")
    world.reconcile()  # applies the StatefulSet
    world.controller()
    down = next(o for o in world.pods if name(o) != world.raft.leader)
    world.pods[down].alive = world.pods[down].ready = False

    for _ in range(5):
        result = world.reconcile()
        assert not [a for a in result.actions if isinstance(a, RestartPod) and a.pod != name(down)]


def test_broken_image_stops_at_first_pod_and_next_image_recovers() -> None:
    world = running()
    world.change(image="broken")
    for _ in range(20):  # the kubelet never starts the new pod
        world.reconcile()
        world.controller()
        world.rafts.step()
    assert len(world.actions(RestartPod)) == 1
    assert world.rafts.has_quorum(world.raft)

    world.change(image="kingbus:3")
    world.reconcile()
    world.controller()
    stuck = next(pod for pod in world.pods.values() if not pod.alive)
    stuck.unready = 120.0
    world.settle()
    assert len({pod.template for pod in world.pods.values()}) == 1


def test_unready_pods_are_updated_after_long_time_without_leader() -> None:
    world = running()
    world.change(image="kingbus:2")
    for pod in world.pods.values():
        pod.alive = pod.ready = False
        pod.unready = 300.0
    world.rafts.step()
    for _ in range(10):  # no pod starts until it has the new template
        world.reconcile()
        world.controller()

    restarted = [step for step in world.actions(RestartPod) if isinstance(step, RestartPod) and step.bypass_budget]
    assert [step.pod for step in restarted[:1]] == [name(2)]
    for pod in world.pods.values():
        pod.unready = 300.0
    world.settle()
    assert world.rafts.has_quorum(world.raft)


@pytest.mark.parametrize("replicas", [1, 3, 5])
def test_spec_fix_reaches_cluster_that_was_never_ready(replicas: int) -> None:
    """With wrong source credentials no pod becomes ready, so the update that corrects them must not wait for that."""
    world = Model(desired(replicas=replicas))
    world.reconcile()
    world.no_source = {template(world)}
    for _ in range(20):
        world.reconcile()
        world.controller()
        world.rafts.step()
        for ordinal in list(world.pods):
            world.kubelet(ordinal)
    assert world.raft.leader is not None
    assert not any(pod.ready for pod in world.pods.values())

    source = world.wanted.cluster.spec.source
    world.change(source=source.model_copy(update={"credentials_secret_ref": AccountRef(name="the-right-one")}))
    world.settle()
    assert {pod.template for pod in world.pods.values()} == {template(world)}
    assert all(pod.ready for pod in world.pods.values())


def template(world: Model) -> str:
    """Return the version of the current pod template."""
    annotations = dig(world.objects["StatefulSet", NAME], "spec", "template", "metadata", "annotations")
    return str(dig(annotations, TEMPLATE_ANNOTATION))


def test_brief_leader_loss_restarts_no_pod() -> None:
    world = running()
    world.change(image="kingbus:2")
    world.raft.leader = None
    for pod in world.pods.values():
        pod.ready = False
        pod.unready = 5.0

    for _ in range(5):
        assert disruptive(plan(world.wanted, world.observed())) is None
        world.reconcile()
        world.controller()


def test_a_paused_cluster_is_left_alone() -> None:
    world = running()
    world.change(image="kingbus:2", paused=True)
    world.objects.pop(("Service", f"{NAME}-replicas"))

    assert plan(world.wanted, world.observed()).actions == ()


def test_lost_volume_is_replaced_when_others_have_majority() -> None:
    world = running()
    lost = next(o for o in world.pods if name(o) != world.raft.leader)
    world.lose_volume(lost)
    world.settle()

    assert len(world.actions(ReplaceVolume)) == 1
    assert all(pod.ready for pod in world.pods.values())


def test_requested_volume_replacement_waits_for_all_other_members() -> None:
    world = running()
    leader = int(str(world.raft.leader).removeprefix("orders-"))
    unreachable = (leader + 1) % 3
    world.unschedulable.add(unreachable)
    world.crash(unreachable)
    world.claims[leader].replace_requested = True
    for _ in range(5):
        world.reconcile()
        world.rafts.step()
    assert not world.actions(ReplaceVolume), "it may be one of two full copies"
    assert str(world.reconcile().progress).startswith(
        f"volume data-orders-{leader} is marked for replacement; waiting for all other"
    )

    world.unschedulable.clear()
    world.settle()
    (replaced,) = world.actions(ReplaceVolume)
    assert isinstance(replaced, ReplaceVolume)
    assert replaced.pod == name(leader)
    assert world.actions(TransferLeadership), "the leader hands over first"
    assert all(pod.ready for pod in world.pods.values())


@pytest.mark.parametrize("what", ["terminating", "lost"])
def test_blocked_volume_replacement_does_not_bounce_leadership(what: str) -> None:
    """Two volumes are marked for replacement and the third is going away, possibly for hours.

    Leadership must not move back and forth between the first two all that time.
    """
    world = running()
    setattr(world.claims[2], what, True)
    for ordinal in (0, 1):
        world.claims[ordinal].replace_requested = True
    for _ in range(60):
        world.step()
    assert len(world.actions(TransferLeadership)) <= 3


def test_reclaim_delete_keeps_volume_of_another_cluster() -> None:
    """An old cluster's volume is bound for inspection, under the claim name of the next ordinal."""
    world = Model(desired(replicas=3, storage={"size": "50Gi", "reclaim": "Delete"}))
    world.settle()
    members = {name(ordinal): Member(True, 90 + ordinal) for ordinal in range(3)}
    world.rafts.clusters.append(FakeRaft("last-year", members, 0, commit_index=500, term=7))
    world.claims[3] = Claim("by-hand", "50Gi", Disk(90, "last-year", 500, 7), created=0, retained=True)
    world.settle()
    world.change(replicas=5)
    for _ in range(12):
        world.step()
    assert [problem.code for problem in world.step().problems] == ["DiskOfAnotherCluster"]
    world.change(replicas=3)
    for _ in range(20):
        world.step()
    assert sorted(world.claims) == [0, 1, 2, 3]
    assert not world.claims[3].owned
    world.recreate(replicas=3)
    world.settle()
    assert world.served() == {world.cluster_id}, "what lies beside is of no matter"


def test_huge_statefulset_replica_count_is_capped() -> None:
    world = running()
    statefulset = world.objects["StatefulSet", NAME]["spec"]
    assert isinstance(statefulset, dict)
    statefulset["replicas"] = 20_000_000
    result = plan(world.wanted, world.observed())
    changes = {action.kind: action.manifest for action in result.actions if isinstance(action, Apply)}
    assert dig(changes["StatefulSet"], "spec", "replicas") == 6


def test_tls_mode_is_applied_while_update_is_deferred() -> None:
    def source(mode: str) -> Json:
        return {"endpoints": [{"host": "db"}], "credentialsSecretRef": {"name": "s"}, "tls": {"mode": mode}}

    world = Model(desired(source=source("Required"), updates={"approval": "Manual"}))
    world.settle()
    world.change(image="kingbus:2", source=desired(source=source("Disabled")).cluster.spec.source)
    world.settle()
    assert world.settings["tls"] == {"mode": "disabled"}
    assert {pod.release for pod in world.pods.values()} == {"kingbus:1"}


def test_reclaim_retain_takes_effect_on_paused_cluster() -> None:
    world = Model(desired(storage={"size": "50Gi", "reclaim": "Delete"}))
    world.settle()
    assert all(claim.owned for claim in world.claims.values())
    storage = world.wanted.cluster.spec.storage
    world.change(paused=True, storage=storage.model_copy(update={"reclaim": Reclaim.RETAIN}))
    world.settle()
    assert not any(claim.owned for claim in world.claims.values())


def test_volume_on_dead_node_is_replaced_by_force_on_request() -> None:
    world = running()
    gone = next(o for o in world.pods if name(o) != world.raft.leader)
    world.crash(gone)
    world.claims[gone].replace_requested = True

    def seen() -> Observed:
        """Return an observation in which the pod was deleted, but no kubelet confirms its termination."""
        observed = world.observed()
        pods = [replace(pod, terminating=True, overdue=True) if pod.ordinal == gone else pod for pod in observed.pods]
        return replace(observed, pods=pods)

    assert disruptive(plan(world.wanted, seen())) == RemoveMember(name(gone))
    world.rafts.remove(str(world.raft.leader), name(gone))
    result = disruptive(plan(world.wanted, seen()))
    assert isinstance(result, ReplaceVolume)
    assert result.force, "without waiting for the pod"


def test_terminating_pod_does_not_count_toward_quorum() -> None:
    """The pod still responds, but without it the removal of another member would leave no majority."""
    world = running()
    ends, unwanted = (o for o in world.pods if name(o) != world.raft.leader)
    world.claims[unwanted].replace_requested = True
    seen = world.observed()
    ending = [replace(pod, terminating=True) if pod.ordinal == ends else pod for pod in seen.pods]
    assert disruptive(plan(world.wanted, replace(seen, pods=ending))) is None
    assert disruptive(plan(world.wanted, seen)) == RemoveMember(name(unwanted))


def test_member_with_deleted_claim_does_not_count_toward_quorum() -> None:
    """The user is advised to delete that pod next, so it must not hold one of only two full copies."""
    world = running()
    goes, unwanted = (o for o in world.pods if name(o) != world.raft.leader)
    world.claims[goes].terminating = True
    world.claims[unwanted].replace_requested = True
    for _ in range(3):
        world.reconcile()
    assert not world.actions(RemoveMember)


@pytest.mark.parametrize(("reclaim", "left"), [("Retain", 5), ("Delete", 3)])
def test_reclaim_policy_applies_to_volumes_of_removed_members(reclaim: str, left: int) -> None:
    world = Model(desired(replicas=5, storage={"size": "50Gi", "reclaim": reclaim}))
    world.settle()
    world.change(replicas=3)
    world.settle()
    assert len(world.claims) == left


def test_only_volume_is_not_replaced_on_request() -> None:
    world = running(1)
    world.claims[0].replace_requested = True
    waits = [world.reconcile().progress for _ in range(5)]
    assert not world.actions(ReplaceVolume)
    assert "set spec.replicas to 3" in str(waits[-1])


def test_pod_is_deleted_when_its_lost_claim_is_terminating() -> None:
    """The operator stopped between deleting the claim and the pod. The claim stays until the pod is deleted."""
    world = running()
    lost = next(o for o in world.pods if name(o) != world.raft.leader)
    world.lose_volume(lost)
    world.reconcile()
    assert world.actions(RemoveMember) == [RemoveMember(name(lost))]
    seen = world.observed()
    half = replace(seen, claims=[replace(claim, terminating=claim.ordinal == lost) for claim in seen.claims])

    result = plan(world.wanted, half)
    assert isinstance(disruptive(result), RestartPod)
    assert (disruptive(result).pod, disruptive(result).uid) == (name(lost), world.pods[lost].uid)
    assert disruptive(result).bypass_budget, "no budget may keep it: it has lost its disk"

    going = replace(half, pods=[replace(pod, terminating=pod.ordinal == lost) for pod in half.pods])
    assert disruptive(plan(world.wanted, going)) is None


def test_lost_volume_is_not_replaced_without_leader() -> None:
    world = running()
    for ordinal in (0, 1):
        world.lose_volume(ordinal)
    world.rafts.step()

    for _ in range(5):
        world.reconcile()
        world.rafts.step()
    assert not world.actions(ReplaceVolume)


def test_lost_volume_of_single_node_cluster_is_not_replaced() -> None:
    world = running(1)
    world.lose_volume(0)
    for _ in range(5):
        world.reconcile()
    assert not world.actions(ReplaceVolume)


def test_volumes_expand_without_recreating_statefulset() -> None:
    world = running()
    storage = world.wanted.cluster.spec.storage
    world.change(storage=storage.model_copy(update={"size": "80Gi"}))
    world.settle()

    assert {claim.size for claim in world.claims.values()} == {"80Gi"}
    size = dig(world.objects["StatefulSet", NAME], "spec", "volumeClaimTemplates", 0, "spec", "resources", "requests")
    assert size == {"storage": "50Gi"}


def test_leader_service_selecting_unknown_pod_is_repaired() -> None:
    world = running()
    service = world.objects["Service", NAME]
    spec = service["spec"]
    assert isinstance(spec, dict)
    spec["selector"] = {"statefulset.kubernetes.io/pod-name": "orders-9"}
    result = world.reconcile()

    (repair,) = result.actions
    assert isinstance(repair, PointLeaderService)
    assert (repair.pod, repair.term) == (world.raft.leader, world.raft.term)


def test_leader_service_with_later_term_is_left_alone() -> None:
    """The old leader was polled before it stepped down, and the new leader has since updated the Service."""
    world = running()
    successor, later = next(p for p in world.raft.voters if p != world.raft.leader), world.raft.term + 1
    world._point(successor, later)
    seen = world.observed()
    pods = [
        replace(pod, node=replace(pod.node, term=later)) if pod.node is not None and pod.name == successor else pod
        for pod in seen.pods
    ]

    result = plan(world.wanted, replace(seen, pods=pods))
    assert not [a for a in result.actions if isinstance(a, PointLeaderService)]


def test_leader_service_with_term_of_previous_cluster_is_repaired() -> None:
    """The selected pod has never seen that term, so the term is left over from a previous cluster."""
    world = running()
    metadata = world.objects["Service", NAME]["metadata"]
    assert isinstance(metadata, dict)
    metadata["annotations"]["kingbus.io/term"] = "57"

    (repair,) = world.reconcile().actions
    assert isinstance(repair, PointLeaderService)
    assert (repair.pod, repair.term) == (world.raft.leader, world.raft.term)


def test_labels_never_name_two_leaders() -> None:
    world = running()
    old = world.raft.leader
    world.raft.leader, world.raft.term = next(p for p in world.raft.voters if p != old), world.raft.term + 1
    labels = [a for a in world.reconcile().actions if isinstance(a, LabelPod)]
    assert [label.role for label in labels] == ["follower", "leader"]


@pytest.mark.parametrize(
    ("kind", "thing"), [("Service", f"{NAME}-replicas"), ("ConfigMap", f"{NAME}-config"), ("Role", NAME)]
)
def test_deleted_object_is_recreated(kind: str, thing: str) -> None:
    world = running()
    before = world.objects.pop((kind, thing))
    result = world.reconcile()
    assert [(a.kind, a.name) for a in result.actions if isinstance(a, Apply)] == [(kind, thing)]
    assert dig(world.objects[kind, thing], "data") == before.get("data")


FOREIGN_LABELS: Json = {"app": "shop"}


@pytest.mark.parametrize(
    ("kind", "thing"),
    [
        ("Service", NAME),
        ("Secret", f"{NAME}-tls"),
        ("Role", NAME),
        ("StatefulSet", NAME),
        ("ConfigMap", f"{NAME}-config"),
    ],
)
def test_foreign_object_with_same_name_is_not_adopted(kind: str, thing: str) -> None:
    """A cluster may have the same name as its source, whose Service must keep routing to that server."""
    world = Model(desired())
    theirs: Json = {"kind": kind, "metadata": {"name": thing, "uid": "theirs", "labels": FOREIGN_LABELS}}
    world.objects[kind, thing] = theirs
    result = world.reconcile()

    assert result.actions == ()
    (problem,) = result.problems
    assert problem.code == "NameTaken"
    assert str(problem).startswith(f"{kind} {thing} already exists and belongs to another application")
    assert world.objects == {(kind, thing): theirs}

    del world.objects[kind, thing]
    world.settle()
    assert all(pod.ready for pod in world.pods.values())


def test_foreign_claim_is_not_adopted() -> None:
    """The claim may hold another chart's only copy of its data. The StatefulSet would use it, and later delete it."""
    world = Model(desired())
    theirs = ClaimView(f"data-{NAME}-0", 0, "theirs", "500Gi")
    result = plan(world.wanted, replace(world.observed(), foreign_claims=[theirs]))
    assert result.actions == ()
    (problem,) = result.problems
    assert problem.code == "NameTaken"
    assert str(problem).startswith(f"PersistentVolumeClaim data-{NAME}-0 already exists and belongs to another")

    beyond = replace(theirs, name=f"data-{NAME}-3", ordinal=3)
    assert plan(world.wanted, replace(world.observed(), foreign_claims=[beyond])).problems == ()


def test_object_owned_by_another_cluster_is_not_adopted() -> None:
    """The object names of two clusters can collide, as with `orders-replicas` and `orders`."""
    world = Model(desired())
    other = {"kind": "BinlogCluster", "name": "orders", "uid": "of-the-other", "controller": True}
    metadata: Json = {"name": f"{NAME}-nodes", "labels": labels(NAME), "ownerReferences": [{**other, "name": "others"}]}
    world.objects["Service", f"{NAME}-nodes"] = {"metadata": metadata}
    result = world.reconcile()
    assert result.actions == ()
    assert "belongs to BinlogCluster others" in str(result.problems[0])

    metadata["ownerReferences"] = [other]  # left by a cluster of the same name, so the garbage collector deletes it
    result = world.reconcile()
    assert (result.actions, result.problems) == ((), ())
    assert result.progress == f"waiting for Service {NAME}-nodes of a previous BinlogCluster of this name to be deleted"


def test_orphaned_objects_are_adopted_without_restart() -> None:
    """`kubectl delete --cascade=orphan` leaves the pods and their volumes running."""
    world = running()
    for body in world.objects.values():
        metadata = body["metadata"]
        assert isinstance(metadata, dict)
        del metadata["ownerReferences"]
    result = world.reconcile()
    assert {(a.kind, a.name) for a in result.actions if isinstance(a, Apply)} == set(world.objects)
    world.settle()
    assert not world.actions(RestartPod)


def test_deleted_statefulset_is_recreated_for_initial_members() -> None:
    world = running()
    world.change(replicas=1)
    del world.objects["StatefulSet", NAME]
    world.reconcile()
    assert world.replicas == 3, "the first members are known from the ConfigMap; shrinking comes later"
    world.settle()
    assert sorted(world.pods) == [0]


def test_statefulset_deleted_during_scale_down_keeps_all_members() -> None:
    world = running()
    world.change(replicas=7)
    world.settle()
    world.change(replicas=3)
    del world.objects["StatefulSet", NAME]
    for ordinal in list(world.pods):
        world.stop(ordinal)
    world.reconcile()
    assert world.replicas == 7, "three of the seven members would wait for a leader for ever"
    world.settle()
    assert sorted(world.pods) == [0, 1, 2]
    assert world.raft.voters == {name(ordinal) for ordinal in range(3)}


def test_quorum_view_reports_leader_and_majority() -> None:
    world = running()
    observed = world.observed()
    view = quorum(observed)
    assert view is not None
    assert view.leader == world.raft.leader
    assert view.majority == 2


MOVES = st.one_of(
    st.tuples(st.just("operate"), st.just(0)),
    st.tuples(st.just("killed"), st.integers(0, 3)),
    st.tuples(st.just("controller"), st.just(0)),
    st.tuples(st.just("consensus"), st.just(0)),
    st.tuples(st.just("kubelet"), st.integers(0, 6)),
    st.tuples(st.just("crash"), st.integers(0, 6)),
    st.tuples(st.just("delete"), st.integers(0, 6)),
    st.tuples(st.just("lose"), st.integers(0, 6)),
    st.tuples(st.just("empty"), st.integers(0, 6)),
    st.tuples(st.just("unclaim"), st.integers(0, 6)),
    st.tuples(st.just("unback"), st.integers(0, 6)),
    st.tuples(st.just("cut"), st.integers(0, 6)),
    st.tuples(st.just("mend"), st.integers(0, 6)),
    st.tuples(st.just("full"), st.integers(0, 6)),
    st.tuples(st.just("room"), st.integers(0, 6)),
    st.tuples(st.just("scale"), st.sampled_from([1, 3, 5, 7])),
    st.tuples(st.just("remake"), st.sampled_from([1, 3, 5])),
    st.tuples(st.just("image"), st.integers(1, 3)),
)


def _move(world: Model, what: str, number: int) -> None:
    if what == "operate":
        world.reconcile()
    elif what == "killed":
        world.reconcile(number)
    elif what == "controller":
        world.controller()
    elif what == "consensus":
        world.rafts.step()
    elif what == "kubelet":
        world.kubelet(number)
    elif what == "scale":
        world.change(replicas=number)
    elif what == "remake":
        world.recreate(number)
    elif what == "image":
        world.change(image=f"kingbus:{number}")
    elif what == "mend":
        world.partitioned.discard(name(number))
    elif what == "full":
        world.unschedulable.add(number)
    elif what == "room":
        world.unschedulable.discard(number)
    elif number in world.pods and world.rafts.clusters:
        # Inject only faults that leave a majority; the operator cannot recover from others by itself.
        fleeting = {name(ordinal) for ordinal, claim in world.claims.items() if claim.terminating or claim.lost}
        rest = world.raft.voters & (world.rafts.live_members(world.raft) - {name(number)} - fleeting)
        if len(rest) < len(world.raft.voters) // 2 + 1:
            return
        if what == "cut":
            world.partitioned.add(name(number))
        elif what == "crash":
            world.crash(number)
        elif what == "delete":
            world.stop(number)
        elif what == "unclaim":  # `kubectl delete pvc`, which waits for the pod
            world.claims[number].terminating = True
        elif what == "unback":  # the PersistentVolume is deleted, and still mounted
            world.claims[number].lost = world.pods[number].alive
        elif what == "empty":
            world.empty_volume(number)
        else:
            world.lose_volume(number)
        world.rafts.step()


@pytest.mark.fuzz
@given(st.sampled_from([1, 3, 5]), st.booleans(), st.lists(MOVES, max_size=60))
def test_random_faults_converge_to_one_cluster_with_quorum(size: int, born: bool, moves: list[tuple[str, int]]) -> None:
    world = running(size) if born else Model(desired(replicas=size))
    for what, number in moves:
        _move(world, what, number)
    world.partitioned.clear()
    world.unschedulable.clear()
    for pod in world.pods.values():
        pod.unready = 0.0 if pod.alive else 120.0
    for ordinal in [ordinal for ordinal, claim in world.claims.items() if claim.terminating]:
        for _ in range(50):
            world.step()
        world.stop(ordinal)  # as the status advises, once enough other members have the log
    world.settle()

    wanted = {name(ordinal) for ordinal in range(world.wanted.cluster.spec.replicas)}
    assert world.raft.voters == wanted
    assert {name(ordinal) for ordinal in world.pods} == wanted
    assert len({pod.template for pod in world.pods.values()}) == 1
    service = world.objects["Service", NAME]
    assert dig(service, "spec", "selector", "statefulset.kubernetes.io/pod-name") == world.raft.leader
    assert [name(o) for o, pod in world.pods.items() if pod.label == "leader"] == [world.raft.leader]
