"""Faults of the source, candidates and leader under load. Each ends with a working source, new or the same.

`FailoverEnv.rejoin` repairs the servers afterwards.
"""

import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext, suppress

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.parallel_safety import worker_hazard
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import Upstream, replicate
from kingbus_node.demo.waiting import wait_until
from support.clients.raw import dumping, file_command, read_packet
from support.failover.busy_workers import busy_workers
from support.failover.hook import run_hook
from support.failover.testbed import CommandRefused, FailoverEnv, http_status, send_command
from support.nodes.processes import NodeProcess

Fault = Callable[[FailoverEnv, Server, random.Random], None]
"""The `Server` argument is the source."""


def promote_with_retry(
    stage: FailoverEnv, to: Server | None = None, timeout: float = 90.0, *, failed: Server | None = None
) -> None:
    """Retry a promotion until it succeeds. A new leader or a lagging candidate may refuse at first. If the source has
    `failed`, an automatic failover may come first.
    """
    before = stage.source()

    def is_done() -> bool:
        nonlocal to
        if failed is not None and stage.source() not in (None, failed):
            return True
        try:
            response = stage.promote(to)
        except CommandRefused, OSError:
            return before is None and stage.source() is not None
        if response["already_done"] and before is not None and response["to"] == stage.name(before):
            to = stage.other(before)  # taken for a retry of the previous promotion
            return False
        return True

    wait_until(is_done, timeout, "another source", interval=0.2, found=lambda: str(stage.view()))


@contextmanager
def commits_in_flight(stage: FailoverEnv, source: Server, rng: random.Random) -> Iterator[None]:
    """In most cases, enter the context while commits are in the source's binlog but have not reached the cluster.

    A busy source nearly always has such commits. These clients are too slow for that, so the network fails first.
    """
    if rng.random() < 0.85:
        hold_commits(stage, source, rng)
    try:
        yield
    finally:
        stage.heal()


def hold_commits(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Partition the source from the nodes, and let commits gather that wait for an acknowledgement."""
    with closing(source.connect()) as session, session.cursor() as cursor:  # a waiting CREATE USER blocks new logins

        def is_waiting() -> bool:
            cursor.execute("SHOW PROCESSLIST")
            return any("semi-sync ACK" in str(row[6]) for row in cursor)

        stage.cut_off(source)
        wait_until(is_waiting, 60, "a commit to wait")
    time.sleep(rng.uniform(0.1, 0.4))


def planned(stage: FailoverEnv, _source: Server, _dice: random.Random) -> None:
    """Switch over while the source is up."""
    promote_with_retry(stage)


def killed(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Kill the source with SIGKILL."""
    with commits_in_flight(stage, source, rng):
        source.kill()
    promote_with_retry(stage, failed=source)


def crashed(stage: FailoverEnv, source: Server, _dice: random.Random) -> None:
    """Kill the source while the nodes are connected to it, and leave the failover to them."""
    source.kill()
    stage.wait_source(other_than=source, timeout=120)


def killed_and_back(stage: FailoverEnv, source: Server, _dice: random.Random) -> None:
    """Kill and restart the source. It is made writable again, unless an automatic failover comes first."""
    source.kill()
    source.start()
    stage.wait_source()


def frozen(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Freeze the source with SIGSTOP, and resume it after the failover."""
    with commits_in_flight(stage, source, rng):
        os.kill(source.pid, signal.SIGSTOP)
    try:
        time.sleep(rng.uniform(0, 1))
        promote_with_retry(stage, failed=source)
    finally:
        os.kill(source.pid, signal.SIGCONT)
    time.sleep(rng.uniform(0, 1))


def restarted_while_cut_off(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Restart the source while its clients can reach it and the cluster cannot."""
    hold_commits(stage, source, rng)
    source.kill()
    source.start()
    promote_with_retry(stage, failed=source)
    time.sleep(rng.uniform(0, 0.5))
    stage.heal()


def deleted_while_commits_wait(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Stop the source as Kubernetes would: preStop fences it, and SIGTERM follows."""
    hold_commits(stage, source, rng)
    run_hook(source, wait=0)  # the cluster cannot reach it
    source.stop()
    promote_with_retry(stage, failed=source)
    stage.heal()


def read_by_a_stranger(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Let another replica try to acknowledge the commits that wait on a partitioned former source."""
    hold_commits(stage, source, rng)
    promote_with_retry(stage, failed=source)
    assert not acknowledges(source, APPLICATION, "")
    stage.heal()


def acknowledges(source: Server, user: str, password: str) -> bool:
    """Connect as a semi-sync replica with the whole binlog, which releases commits. Return whether it got in."""
    file = max(source.data.glob("binlog.0*"))
    command = file_command(file.name, file.stat().st_size, flags=0, server_id=77)
    statements = ["SET @master_binlog_checksum = 'CRC32', @rpl_semi_sync_slave = 1, @rpl_semi_sync_replica = 1"]
    with dumping(source.port, command, statements, user=user, password=password) as sock:
        first = read_packet(sock)
    return first is not None and first.payload[0] == 0


def killed_with_the_leader(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Kill the source and the leader at once."""
    leader = stage.cluster.wait_leader()
    with commits_in_flight(stage, source, rng):
        leader.kill()
        source.kill()
    stage.cluster.wait_leader(among=stage.cluster.running)
    promote_with_retry(stage, failed=source)
    leader.start()


def killed_with_a_node(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Switch over and back, so that Kingbus has made the candidate a replica. Then kill the source together with the
    node that all candidates read from.
    """
    node, candidate = rng.choice(stage.cluster.running), stage.other(source)
    for server in stage.servers:
        if server is not source:
            replicate(server, Upstream(node.port))
    for former, target in ((source, candidate), (candidate, source)):
        stage.wait_protected(400)
        promote_with_retry(stage, target)
        stage.wait_no_promotion()
        stage.rejoin(former)  # it stays fenced if the leader has changed during the switchover
    stage.wait_protected(400)
    assert stage.node_of(candidate) is node
    with commits_in_flight(stage, source, rng):
        node.kill()
        source.kill()
    stage.cluster.wait_leader(among=stage.cluster.running)
    promote_with_retry(stage, candidate, failed=source)
    node.start()


def leader_killed_meanwhile(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Kill the leader at a random point of a promotion. The next leader resumes it."""
    _interrupt_promotion(stage, source, rng, lambda leader: leader.kill(), lambda leader: leader.start())


def leader_paused_meanwhile(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Pause the leader during a promotion, and resume it after the others have moved on."""
    _interrupt_promotion(stage, source, rng, lambda leader: leader.pause(), lambda leader: leader.resume())


def _interrupt_promotion(
    stage: FailoverEnv,
    source: Server,
    rng: random.Random,
    inject: Callable[[NodeProcess], None],
    recover: Callable[[NodeProcess], object],
) -> None:
    leader = stage.cluster.wait_leader()
    other = next(node for node in stage.cluster.running if node is not leader)
    target = stage.name(stage.other(source))
    if rng.random() < 0.5:
        with commits_in_flight(stage, source, rng):
            source.kill()

    def begin() -> None:
        with suppress(CommandRefused, OSError):
            send_command(other, "POST", "/v1/source/promote", {"to": target})

    promoting = threading.Thread(target=begin, daemon=True)
    promoting.start()
    time.sleep(rng.uniform(0, 0.5))
    inject(leader)
    try:
        stage.cluster.wait_leader(among=[node for node in stage.cluster.running if node is not leader])
        if not source.running:
            wait_until(
                lambda: others_see_source(stage, leader) or _try_promote(stage, other), 60, "a source", interval=0.2
            )
    finally:
        recover(leader)
    promoting.join(60)
    stage.wait_source()


def others_see_source(stage: FailoverEnv, excluded: NodeProcess) -> bool:
    """Return whether the other nodes report a source."""
    return any(
        http_status(node, f"/v1/source/primary/{stage.name(server)}") == 200
        for server in stage.servers
        if server.running
        for node in stage.cluster.running
        if node is not excluded
    )


def _try_promote(_stage: FailoverEnv, node: NodeProcess) -> bool:
    try:
        send_command(node, "POST", "/v1/source/promote", {})
    except CommandRefused, OSError:
        return False
    return True


def candidate_killed_meanwhile(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Kill the candidate during its promotion."""
    candidate = next(server for server in stage.servers if server is not source)
    promoting = threading.Thread(target=lambda: _try_promote_to(stage, candidate), daemon=True)
    promoting.start()
    time.sleep(rng.uniform(0, 0.3))
    candidate.kill()
    promoting.join(120)
    candidate.start()
    stage.wait_source()


def _try_promote_to(stage: FailoverEnv, server: Server) -> None:
    with suppress(CommandRefused, OSError):
        stage.promote(server)


def candidate_killed_while_applying(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Kill a candidate while its parallel workers are busy. Restart it, and switch over to it."""
    candidate = rng.choice([server for server in stage.servers if server is not source])
    is_serial = worker_hazard(Dialect(source.flavor, source.binaries.version)) is not None
    with nullcontext() if is_serial else busy_workers(source, candidate):
        candidate.kill()
    candidate.start()
    promote_with_retry(stage, candidate)


def twice(stage: FailoverEnv, source: Server, rng: random.Random) -> None:
    """Fail the new source as soon as it is promoted."""
    killed(stage, source, rng)
    (second := stage.wait_source()).kill()
    promote_with_retry(stage, failed=second)


FAULTS: Mapping[str, Fault] = {
    fault.__name__.replace("_", "-"): fault
    for fault in (
        planned,
        killed,
        crashed,
        killed_and_back,
        frozen,
        restarted_while_cut_off,
        deleted_while_commits_wait,
        read_by_a_stranger,
        killed_with_the_leader,
        killed_with_a_node,
        leader_killed_meanwhile,
        leader_paused_meanwhile,
        candidate_killed_meanwhile,
        candidate_killed_while_applying,
        twice,
    )
}
