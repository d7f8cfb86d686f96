"""Leader failover works without the operator, and a restarted operator finishes interrupted work."""

import json
import signal
import statistics

from e2e.helpers import SYSTEM_NAMESPACE, Machine, Release, Sandbox, connect_times, kubectl
from kingbus_operator.planning.observed import dig, number

ROUNDS = 3


def _renewed() -> str:
    """Return the time at which the operator's Lease was last renewed."""
    lease = json.loads(kubectl("get", "lease", "kingbus-operator", "-n", SYSTEM_NAMESPACE, "-o", "json"))
    return str(dig(lease, "spec", "renewTime"))


def test_operators_killed_twice_during_a_scale_up(running: Sandbox, release: Release, machine: Machine) -> None:
    running.set_quota(5)
    kills = 0
    with running.load():
        kubectl("scale", "blc", running.name, "-n", running.namespace, "--replicas=5")
        running.wait(
            lambda: number(dig(running.get("statefulset", "orders"), "spec", "replicas")) > 3, "the first step up"
        )
        for _ in range(2):
            pods = release.pods()
            assert len(pods) == 2
            # One operator is active again, but the other's container may still be restarting.
            running.wait(lambda pods=pods: all(map(machine.is_running, pods)), "both operators to run")  # type: ignore[misc]
            for pod in pods:
                machine.signal(pod, signal.SIGKILL)
                kills += 1
            last = _renewed()
            running.wait(lambda last=last: _renewed() > last, "an operator to work again")  # type: ignore[misc]
        running.wait_settled(5)

    assert kills == 4
    assert running.members("orders-0") == [f"orders-{ordinal}" for ordinal in range(5)]


def test_leader_failover_without_operator(running: Sandbox, release: Release, machine: Machine) -> None:
    release.scale(0)
    names: list[float] = []
    waits: list[float] = []
    try:
        with running.load():
            for _ in range(ROUNDS):
                running.wait_ready(3)
                pod, term = running.get("pod", str(running.selected_pod())), running.term()
                machine.signal(pod, signal.SIGKILL)
                running.wait(lambda term=term: running.term() > term, "the Service to name another leader")  # type: ignore[misc]
                running.catch_up()
                now = running.term()
                elected = running.elected_at(now)
                reached = next(time for time in connect_times(running.replicas[0]) if time > elected)
                names.append((running.selected_at(now) - elected).total_seconds())
                waits.append((reached - elected).total_seconds())
    finally:
        release.scale(2)
    running.wait_settled(3)
    running.assert_converges()
    print("from the election to the leader Service, in seconds:", names, "to the replica's connection:", waits)
    assert max(names) < 1, names
    # The rest is outside Kingbus: kube-proxy syncs at most once a second, and MySQL reconnects once a second.
    assert statistics.median(waits) < 2, waits
    assert max(waits) < 3, waits
