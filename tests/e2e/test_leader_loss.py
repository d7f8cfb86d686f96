"""The leader is deleted, killed or paused, and replicas get all transactions from its successor."""

import signal

from e2e.helpers import Machine, Sandbox, kubectl
from kingbus_operator.planning.observed import dig, number


def test_failover_when_leader_pod_is_deleted(running: Sandbox) -> None:
    leader = running.wait_settled(3)

    with running.load():
        kubectl("delete", "pod", leader, "-n", running.namespace, "--wait=false")
        running.wait(lambda: running.selected_pod() not in (None, leader), "another leader to be served")
        running.wait_settled(3)

    assert leader in running.pod_names(), "the pod is made again"


def test_failover_when_leader_process_is_killed(running: Sandbox, machine: Machine) -> None:
    leader = running.wait_settled(3)
    pod = running.get("pod", leader)

    with running.load():
        machine.signal(pod, signal.SIGKILL)
        running.wait(lambda: running.selected_pod() not in (None, leader), "another leader to be served")
        # The kubelet may notice later than the nodes do, and reports the pod as ready until then.
        running.wait(lambda: running.restarts().get(str(dig(pod, "metadata", "uid"))) == 1, "another process")
        running.wait_settled(3)

    now = running.get("pod", leader)
    assert dig(now, "metadata", "uid") == dig(pod, "metadata", "uid"), "the pod is the same"
    assert number(dig(now, "status", "containerStatuses", 0, "restartCount")) == 1, "its process is another"


def test_paused_leader_rejoins_as_follower(running: Sandbox, machine: Machine) -> None:
    former = running.wait_settled(3)
    pod = running.get("pod", former)
    term = running.term()

    with running.load():
        machine.signal(pod, signal.SIGSTOP)
        try:
            running.wait(lambda: running.selected_pod() not in (None, former), "another leader to be served")
            chosen = running.selected_pod()
            running.catch_up()
        finally:
            machine.signal(pod, signal.SIGCONT)
        running.wait_settled(3)

    assert running.selected_pod() == chosen, "who comes back takes nothing over"
    assert running.term() > term
    now = running.get("pod", former)
    assert number(dig(now, "status", "containerStatuses", 0, "restartCount")) == 0, "it goes on, as a follower"
