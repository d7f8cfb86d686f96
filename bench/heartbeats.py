"""``make bench-heartbeats``: measure whether readers delay the leader's heartbeats.

A real node leads, and an otherwise idle second member records when its heartbeats arrive. The delay is the time between
two heartbeats minus the interval. It is measured with no reader; with hundreds of idle readers and one stalled reader;
and while all but the stalled one read a long log at full speed. The CPU time of the core and serve processes is shown
too.
"""

import argparse
import logging
import os
import selectors
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from support.clients.raw import gtid_command
from support.nodes.processes import NodeProcess, Placement
from support.nodes.usage import children, cpu_seconds
from support.paths import ROOT, TESTS
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.core import Raft
from kingbus_node.raft.messages import Message
from kingbus_node.store.log import Log
from kingbus_node.util.addresses import Address

ELECTION_TIMEOUT = 4.0
"""Long enough to avoid elections on a busy machine. The heartbeat interval is an eighth of this."""
_TIMEOUT = 120.0
_READ = 1 << 20


@dataclass(frozen=True, slots=True)
class Delays:
    """Heartbeat delays in seconds, sorted."""

    values: Sequence[float]

    def quantile(self, share: float) -> float:
        """Return the quantile for a `share` between 0 and 1."""
        return self.values[min(len(self.values) - 1, int(len(self.values) * share))]

    def __str__(self) -> str:
        parts = (("median", 0.5), ("p90", 0.9), ("p99", 0.99), ("at most", 1.0))
        text = ", ".join(f"{name} {self.quantile(share) * 1000:.1f} ms" for name, share in parts)
        return f"{text} of {len(self.values)}"


class Observer:
    """A member that records when it hears from the leader. Close it to release its log."""

    def __init__(self, directory: Path, port: int, election_timeout: float) -> None:
        self._log = Log.open(directory)
        address = f"127.0.0.1:{port}"
        options = ClusterOptions(
            listen=Address("127.0.0.1", port),
            address=address,
            priority=-1,
            election_timeout=election_timeout,
            min_free_bytes=0,
        )
        self.cluster = Cluster(self._log, "observer", options)
        self._times: list[float] = []
        self.cluster._loop.call(self._record_messages)

    def _record_messages(self, raft: Raft) -> None:
        step = raft.step

        def recording(peer: str, message: Message, now: float) -> None:
            self._times.append(time.monotonic())
            step(peer, message, now)

        raft.step = recording  # type: ignore[method-assign]

    def measure(self, seconds: float) -> Delays:
        """Record heartbeat delays for `seconds`. Nothing is written meanwhile, so every message is a heartbeat."""
        interval = self.cluster._loop.call(lambda raft: raft.settings.heartbeat_interval)
        self._times.clear()
        threading.Event().wait(seconds)
        times = list(self._times)
        gaps = (after - before for before, after in pairwise(times))
        late = sorted(max(0.0, gap - interval) for gap in gaps if gap > interval / 2)
        if len(late) < seconds / interval / 3:
            raise RuntimeError(f"only {len(late)} heartbeats in {seconds:g} s: the leader has lost its leadership")
        return Delays(late)

    def close(self) -> None:
        self.cluster.close()
        self._log.close()


class ObservedLeader:
    """A leader with a log of many megabytes, and its observer."""

    def __init__(
        self, pool: Pool, directory: Path, megabytes: int, *, election_timeout: float = ELECTION_TIMEOUT
    ) -> None:
        source = pool.server("mysql-8.4")
        workload = Workload(source).create()
        workload.blobs((1_000_000,) * megabytes)
        port = ReservedPort()
        self.node = NodeProcess(
            source,
            directory / "leader",
            settings={"raft": {"election_timeout": election_timeout}},
            place=Placement(priority=10),
        )
        self.node.standalone = False
        self.node.start(ready=False)
        self.node.command("POST", "/v1/init", {})
        wait_until(self._leads, _TIMEOUT, "the node to lead", found=self.node.log_tail)
        self.observer = Observer(directory / "observer", port.number, election_timeout)
        self.node.command("POST", "/v1/members", {"address": self.observer.cluster.address, "role": "learner"})
        wait_until(self.node.is_ready, _TIMEOUT, "the node to serve", found=self.node.log_tail)
        Chain(pool, workload, self.node).wait_node()

    def _leads(self) -> bool:
        try:
            return self.node.status(local=True)["role"] == "leader"
        except OSError:
            return False

    def processor_seconds(self) -> tuple[float, float]:
        """Return the CPU seconds so far of the core process, and of the serve processes."""
        pid = self.node.pid
        return cpu_seconds(pid), sum(cpu_seconds(child) for child in children(pid))

    def close(self) -> None:
        self.observer.close()
        self.node.kill()


@contextmanager
def readers(port: int, count: int, *, greedy: bool) -> Iterator[None]:
    """Run `count` readers and one stalled reader in another process. With `greedy` they read the whole log repeatedly;
    otherwise they wait for new events.
    """
    flags = ["--greedy"] if greedy else []
    command = [sys.executable, "-m", "bench.heartbeats", "--read", str(port), str(count), *flags]
    env = {**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{TESTS}"}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            if process.stdout.readline() != "reading\n":
                raise RuntimeError(f"the readers could not begin: {process.wait(30)}")
            yield
        finally:
            process.stdin.close()
            process.wait(60)


def _read(port: int, count: int, *, greedy: bool) -> None:
    """Run the readers, in the process that `readers` starts."""
    stuck = _begin_dump(port, greedy=True)
    with selectors.DefaultSelector() as selector:
        for _ in range(count):
            selector.register(_begin_dump(port, greedy=greedy), selectors.EVENT_READ)
        selector.register(sys.stdin, selectors.EVENT_READ)
        print("reading", flush=True)
        buffer = bytearray(_READ)
        while True:
            for key, _ in selector.select():
                if key.fileobj is sys.stdin:
                    stuck.close()
                    return
                connection = key.fileobj
                assert isinstance(connection, socket.socket)
                if not connection.recv_into(buffer):
                    selector.unregister(connection)
                    connection.close()
                    if greedy:
                        selector.register(_begin_dump(port, greedy=True), selectors.EVENT_READ)


_kept: list[object] = []  # connections live as long as this process


def _begin_dump(port: int, *, greedy: bool) -> socket.socket:
    """Start a dump from the beginning of the log if `greedy`, otherwise from its end."""
    connection = connect(port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    _kept.append(connection)
    with connection.cursor() as cursor:
        cursor.execute("SET @source_binlog_checksum = @@global.binlog_checksum")
        cursor.execute("SELECT @@global.gtid_executed")
        ((executed,),) = cursor.fetchall()
    held = GtidSet() if greedy else GtidSet.parse(str(executed))
    command = bytearray(gtid_command(held.encode(), flags=0))
    command[3:7] = (10_000 + len(_kept)).to_bytes(4, "little")  # a server id of its own
    sock: socket.socket = connection._sock  # type: ignore[attr-defined]
    sock.settimeout(None)
    sock.sendall(len(command).to_bytes(3, "little") + b"\0" + command)
    return sock


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--readers", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--megabytes", type=int, default=64)
    parser.add_argument("--read", nargs=2, help=argparse.SUPPRESS)
    parser.add_argument("--greedy", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    logging.getLogger("kingbus_node.raft").setLevel(logging.ERROR)  # a peer that is not listening yet is expected
    if args.read:
        _read(int(args.read[0]), int(args.read[1]), greedy=args.greedy)
        return
    with tempfile.TemporaryDirectory(prefix="kingbus-heartbeats-") as directory:
        pool = Pool(Path(directory))
        testbed = ObservedLeader(pool, Path(directory), args.megabytes)
        try:
            _compare(testbed, args.readers, args.seconds)
        finally:
            testbed.close()
            pool.close()


def _compare(testbed: ObservedLeader, count: int, seconds: float) -> None:
    interval = ELECTION_TIMEOUT / 8
    print(f"heartbeats every {interval * 1000:.0f} ms, how much later than that they come")

    def row(what: str) -> None:
        before = testbed.processor_seconds()
        late = testbed.observer.measure(seconds)
        core, serving = (now - then for now, then in zip(testbed.processor_seconds(), before, strict=True))
        print(f"{what:<50} {late}; core {core:.1f} s, serve processes {serving:.1f} s", flush=True)

    row("no reader")
    with readers(testbed.node.port, count, greedy=False):
        row(f"{count} readers that wait, one stuck")
    with readers(testbed.node.port, count, greedy=True):
        row(f"{count} readers that read all the time, one stuck")


if __name__ == "__main__":
    main()
