"""After any loss, the cluster either converges or `Degraded` says what to do.

Following that advice literally, and doing nothing else, recovers the cluster and never causes a split brain.
"""

import random
import re

import pytest
from support.kube.fake_raft import FakeRaft
from unit.operator.model import Model, name, running

from kingbus_operator.api.types import Json
from kingbus_operator.planning.plan import plan
from kingbus_operator.planning.status import status
from kingbus_operator.planning.volume_ownership import is_successor

NOW, LATER = "2026-01-01T00:00:00Z", "2026-01-01T00:05:00Z"


def degraded(world: Model) -> str:
    """Return the Degraded message as of five minutes later, or "" if the cluster is not degraded."""
    seen = world.observed()
    result, found = plan(world.wanted, seen), dict[str, Json]()
    present: Json = {}
    for now in (NOW, LATER):
        present = status(world.wanted, seen, result, present, now)
        conditions = present["conditions"]
        assert isinstance(conditions, list)
        found = {str(one["type"]): one for one in conditions}
    return str(found["Degraded"]["message"]) if found["Degraded"]["status"] == "True" else ""


def force_new_cluster(world: Model, pod: str) -> None:
    """Simulate ``kingbus init --force-new-cluster``, which is rejected while the cluster has a quorum."""
    disk = world.claims[int(pod[-1])].incarnation
    old = world.rafts.cluster_of(disk)
    assert old is not None, "it holds no log"
    if not world.rafts.has_quorum(old):
        disk.cluster = f"{old.id}.{len(world.rafts.clusters)}"
        member = {pod: type(next(iter(old.members.values())))(is_voter=True, incarnation=disk.incarnation)}
        world.rafts.clusters.append(FakeRaft(disk.cluster, member, 0, term=old.term + 1, commit_index=disk.index))


def delete_claim_and_pod(world: Model, ordinal: int) -> None:
    """Delete the claim and the pod."""
    if ordinal in world.claims:
        world.claims[ordinal].terminating = True
        if ordinal not in world.pods:
            del world.claims[ordinal]
    world.stop(ordinal)


def follow_advice(world: Model, text: str) -> None:
    """Follow the advice in a Degraded message."""
    if "delete this BinlogCluster and its PersistentVolumeClaims, and create it again" in text:
        for ordinal in list(world.claims):
            delete_claim_and_pod(world, ordinal)
        world.recreate(world.wanted.cluster.spec.replicas)
        return
    if scaled := re.search(r"`kubectl scale blc orders --replicas=(\d)`", text):
        world.change(replicas=int(scaled[1]))
    if "if their data is not needed, delete their" in text:
        others = re.search(r"and are not used \((.*?)\)", text)
        assert others is not None
        for ordinal in re.findall(r"orders-(\d): ", others[1]):
            delete_claim_and_pod(world, int(ordinal))
    for ordinal in re.findall(r"`kubectl delete pvc data-orders-(\d) ", text):
        delete_claim_and_pod(world, int(ordinal))
    for ordinal in re.findall(r"`kubectl delete pod orders-(\d)", text):
        world.stop(int(ordinal))
    if best := re.search(r"`kubectl exec (\S+) -- kingbus init --force-new-cluster`", text):
        force_new_cluster(world, best[1])


@pytest.mark.parametrize("seed", [*range(25), 93, 136])
def test_following_degraded_advice_recovers_cluster(seed: int) -> None:
    rng = random.Random(seed)
    world = running(rng.choice([1, 3, 3, 5]))
    for _ in range(rng.randint(1, 5)):
        ordinal = rng.choice(sorted(world.pods))
        what = rng.choice(["lose", "empty", "doom", "off", "scale", "turn"])
        if what == "lose":
            world.lose_volume(ordinal)
        elif what == "empty":
            world.empty_volume(ordinal)
        elif what == "doom":
            world.claims[ordinal].terminating = True
        elif what == "off":
            world.unschedulable.add(ordinal)
            world.crash(ordinal)
        elif what == "scale":
            world.change(replicas=rng.choice([1, 3, 5]))
        else:
            world.step()
    advice: list[str] = []
    for _ in range(12):
        for _ in range(25):
            world.step()
            leaders = [raft.id for raft in world.rafts.clusters if raft.leader is not None]
            assert len(leaders) <= 1 or any(is_successor(a, b) for a in leaders for b in leaders), advice
        result, text = plan(world.wanted, world.observed()), degraded(world)
        if result.progress is None and not result.actions and not text:
            break
        assert text, f"silence: {result.progress}, after {advice}"
        advice.append(text)
        follow_advice(world, text)
        world.unschedulable.clear()  # failed Kubernetes nodes come back or are replaced
    else:
        raise AssertionError("\n".join(advice))
    (raft,) = (raft for raft in world.rafts.clusters if raft.leader is not None)
    assert raft.voters == {name(ordinal) for ordinal in range(world.wanted.cluster.spec.replicas)}
