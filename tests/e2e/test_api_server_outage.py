"""The leader dies during a 30-second outage of the API server."""

import signal
import time

from e2e.helpers import Machine, Sandbox, timed
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

OUTAGE_SECONDS = 30.0


def test_leader_election_during_api_server_outage(running: Sandbox, machine: Machine) -> None:
    anywhere = running.add_replica("orders-replicas")
    running.assert_converges()
    pod, term = running.get("pod", running.wait_settled(3)), running.term()

    with running.load():
        with machine.without_api_server():
            back = time.monotonic() + OUTAGE_SECONDS
            machine.signal(pod, signal.SIGKILL)
            # The nodes elect a leader and keep serving; only the update of the leader Service has to wait.
            wait_caught_up(running.source, anywhere, OUTAGE_SECONDS)
            wait_until(lambda: time.monotonic() >= back, 2 * OUTAGE_SECONDS, "the end of the outage", interval=0.5)
        late = timed(lambda: running.wait(lambda: running.term() > term, "the Service to name the new leader"))
        running.wait_settled(3)

    assert late < 10, "nodes try again every second"
