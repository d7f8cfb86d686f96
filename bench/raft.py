"""Measure the cost of consensus on three local nodes, each a process with its own log, with every entry synced.

``PYTHONPATH=tests python -m bench.raft [--megabytes N] [--one-by-one N] [--small N] [--rows N] [--directory D]``. Each
figure has a
baseline without Raft from the same run: three processes that only write and sync the same bytes, one loopback socket,
consecutive fdatasync calls (of one process, and of three at once), and ``mysqlbinlog --raw`` for catching up with a
real source (`bench.catchup`). Ratios carry over to other machines better than absolute figures.
"""

import argparse
import json
import os
import platform
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from bench import catchup, pysyncobj_nodes
from bench.figures import figure, settle
from bench.nodes import NODES, TIMEOUT, Nodes

WINDOW = 64 << 20
ROUNDS = 2


def percentile(values: Sequence[float], share: float) -> float:
    """Return a percentile (`share` from 0 to 1) of durations in seconds, in milliseconds."""
    return 1000 * sorted(values)[min(len(values) - 1, int(len(values) * share))]


# Without Raft


def write_alone(path: Path, size: int, count: int) -> float:
    """Return the seconds to write `count` blocks of `size` bytes while another thread keeps syncing, as in a node."""
    block = os.urandom(size)
    written = synced = 0
    changed = threading.Condition()
    fd = os.open(path, os.O_RDWR | os.O_CREAT)

    def is_behind() -> bool:
        return written > synced

    def sync() -> None:
        nonlocal synced
        while synced < count:
            with changed:
                changed.wait_for(is_behind)
                target = written
            os.fdatasync(fd)
            with changed:
                synced = target
                changed.notify_all()

    thread = threading.Thread(target=sync)
    started = time.perf_counter()
    thread.start()
    for number in range(count):
        with changed:
            changed.wait_for(lambda n=number: (n - synced) * size < WINDOW)  # type: ignore[misc]
        os.pwrite(fd, block, number * size)
        with changed:
            written += 1
            changed.notify_all()
    thread.join()
    took = time.perf_counter() - started
    os.close(fd)
    path.unlink()
    return took


def three_alone(directory: Path, size: int, count: int) -> float:
    """Return the seconds that three concurrent processes take for `write_alone`."""
    command = [sys.executable, "-m", "bench.raft", "--alone", str(size), str(count)]
    runs = [
        subprocess.Popen([*command, "--directory", str(directory / f"plain-{i}")], stdout=subprocess.PIPE, text=True)
        for i in range(NODES)
    ]
    return max(float(run.communicate(timeout=TIMEOUT)[0]) for run in runs)


def sync_alone(path: Path, size: int, count: int) -> list[float]:
    """Return the seconds of each of `count` appends to a new file, each followed by an fdatasync."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    block = os.urandom(size)
    took = []
    for number in range(count):
        started = time.perf_counter()
        os.pwrite(fd, block, number * size)
        os.fdatasync(fd)
        took.append(time.perf_counter() - started)
    os.close(fd)
    path.unlink()
    return took


def three_syncing(directory: Path, size: int, count: int) -> list[float]:
    """Run `sync_alone` in three concurrent processes, each with its own file, and return all their times."""
    command = [sys.executable, "-m", "bench.raft", "--syncing", str(size), str(count)]
    runs = [
        subprocess.Popen([*command, "--directory", str(directory / f"sync-{i}")], stdout=subprocess.PIPE, text=True)
        for i in range(NODES)
    ]
    return [seconds for run in runs for seconds in json.loads(run.communicate(timeout=TIMEOUT)[0])]


def loopback(total: int) -> float:
    """Return the bytes per second of one loopback connection."""
    block = memoryview(os.urandom(1 << 20))
    with socket.create_server(("127.0.0.1", 0)) as server:
        taken = threading.Event()

        def take() -> None:
            connection, _ = server.accept()
            buffer = bytearray(2 << 20)
            with connection:
                left = total
                while left > 0:
                    left -= connection.recv_into(buffer)
            taken.set()

        threading.Thread(target=take).start()
        with socket.create_connection(server.getsockname()[:2]) as connection:
            started = time.perf_counter()
            for _ in range(total >> 20):
                connection.sendall(block)
            taken.wait(TIMEOUT)
            return total / (time.perf_counter() - started)


def stream(nodes: Nodes, directory: Path, size: int, total: int) -> None:
    """Append entries of `size` bytes at full speed, and compare with three processes without Raft."""
    count = total // size
    big = size > 4096
    took = alone = 1e9
    commits: list[float] = []
    cpu: list[float] = []
    for _ in range(ROUNDS):
        settle()
        alone = min(alone, three_alone(directory, size if big else 256 << 10, max(1, total // (256 << 10))))
        settle()
        response, spent = nodes.command("stream", size=size, count=count)
        if response["took"] < took:
            took, commits, cpu = response["took"], response["commits"], spent
    speed = count * size / took
    print(f"\n{size >> 10} KiB entries, {count} of them, three nodes, all synced")
    print(f"  consensus       {speed / 1e6:8.1f} MB/s {count / took:10.0f} entries/s")
    print(f"  commit latency  p50 {percentile(commits, 0.5):.1f} ms, p99 {percentile(commits, 0.99):.1f} ms")
    per_entry = ", ".join(f"{1e6 * seconds / count:.0f}" for seconds in cpu)
    print(f"  processor time  {per_entry} µs an entry on the leader and the followers")
    print(f"  without Raft    {count * size / alone / 1e6:8.1f} MB/s (three processes write and sync as much)")
    if not big:
        (theirs,) = pysyncobj_nodes.measure(directory / "pysyncobj-many", size, count, one_by_one=False)
        speed = count * size / theirs
        print(f"  pysyncobj       {speed / 1e6:8.1f} MB/s {count / theirs:10.0f} entries/s (syncs nothing)")
        figure(
            "1 KiB entries, beside pysyncobj, which syncs nothing",
            f"{count / took:.0f}/s",
            theirs / took,
            1,
            "x",
            at_least=True,
        )
    if big:
        name = f"quorum append, {size >> 10} KiB entries, beside three processes without Raft"
        figure(name, f"{speed / 1e6:.0f} MB/s", alone / took, 0.6, "x", at_least=True)


def one_by_one(nodes: Nodes, directory: Path, count: int) -> None:
    """Append 1 KiB entries, each after the previous one is committed, and compare with a plain fdatasync."""
    size = 1024
    response, cpu = nodes.command("one by one", size=size, count=count)
    commits = response["commits"]
    alone, three = sync_alone(directory / "syncs", size, count), three_syncing(directory, size, count)
    print(f"\n1 KiB entries one by one, {count} of them")
    print(f"  commit          p50 {percentile(commits, 0.5):.2f} ms, p99 {percentile(commits, 0.99):.2f} ms")
    per_entry = ", ".join(f"{1000 * seconds / count:.2f}" for seconds in cpu)
    print(f"  processor time  {per_entry} ms an entry on the leader and the followers")
    for who, syncs in (("one process that appends 1 KiB and syncs", alone), ("three such processes at once", three)):
        p50, p99 = percentile(syncs, 0.5), percentile(syncs, 0.99)
        print(f"  {who}: p50 {p50:.2f} ms, p99 {p99:.2f} ms")
        value = f"p99 {percentile(commits, 0.99):.2f} ms"
        figure(f"1 KiB one by one, beside {who}", value, percentile(commits, 0.99) / p99, 3, "x", at_least=False)
    theirs = pysyncobj_nodes.measure(directory / "pysyncobj", size, count, one_by_one=True)
    print(f"  pysyncobj, nothing synced: p50 {percentile(theirs, 0.5):.2f} ms, p99 {percentile(theirs, 0.99):.2f} ms")
    (led, _), *followed = nodes.stats()
    last = max(led)
    late = [max(0.0, seen[i] - led[i]) for seen, _ in followed for i in led if i > last - count and i in seen]
    print(f"  followers see it p50 {percentile(late, 0.5):.2f} ms, p99 {percentile(late, 0.99):.2f} ms later")
    value = f"p50 {percentile(late, 0.5):.2f} ms"
    figure("followers see a commit later than the leader, p99", value, percentile(late, 0.99), 5, "ms", at_least=False)


def report(directory: Path, megabytes: int, entries: int) -> None:
    """Run the consensus measurements and print them."""
    total = megabytes << 20
    if total:
        print(f"\nloopback, one connection            {loopback(total) / 1e6:8.0f} MB/s")
    nodes = Nodes(directory)
    try:
        if total:
            for size in (256 << 10, 1 << 10):
                stream(nodes, directory, size, total if size > 4096 else total // 16)
        if entries:
            one_by_one(nodes, directory, entries)
        peaks = ", ".join(f"{memory >> 20}" for _, memory in nodes.stats())
        print(f"\npeak memory        {peaks} MiB, the leader first")
    finally:
        nodes.stop()


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description="Consensus of three nodes, beside the same work without Raft.")
    parser.add_argument("--megabytes", type=int, default=512, help="of big entries; a sixteenth of that of small ones")
    parser.add_argument("--one-by-one", type=int, default=1000, metavar="N", help="entries of 1 KiB, 0 for none")
    parser.add_argument("--small", type=int, default=100, metavar="MB", help="to catch up with, 0 for none")
    parser.add_argument("--rows", type=int, default=400, metavar="MB", help="the same in big rows, 0 for none")
    parser.add_argument("--directory", type=Path, help="where to put the logs (default: a temporary directory)")
    parser.add_argument("--alone", type=int, nargs=2, help=argparse.SUPPRESS)
    parser.add_argument("--syncing", type=int, nargs=2, help=argparse.SUPPRESS)
    args = parser.parse_args(arguments)
    if args.alone is not None:
        print(write_alone(args.directory, *args.alone))
        return 0
    if args.syncing is not None:
        print(json.dumps(sync_alone(args.directory, *args.syncing)))
        return 0
    directory = Path(tempfile.mkdtemp(prefix="kingbus-bench-", dir=args.directory))
    print(f"{platform.machine()}, {os.cpu_count()} cores, Python {platform.python_version()}, {directory}")
    print(f"load average before: {os.getloadavg()[0]:.1f}")
    try:
        if args.megabytes or args.one_by_one:
            report(directory, args.megabytes, args.one_by_one)
        for workload, megabytes in (("small", args.small), ("rows", args.rows)):
            if megabytes:
                catchup.report(workload, megabytes, directory)
    finally:
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
