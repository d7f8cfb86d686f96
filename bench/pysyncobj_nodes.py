"""Three local pysyncobj nodes, each a process with its own journal, as a baseline for `bench.raft`.

The library is used as its documentation recommends: with a journal file, with batching for streams of entries, and
without it for single entries. It never syncs, so its committed entries are only in the memory of a majority.
"""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from bench.nodes import NODES, TIMEOUT
from pysyncobj import SyncObj, SyncObjConf, replicated

from kingbus_node.demo.ports import ReservedPort


class EntryCounter(SyncObj):  # type: ignore[misc]
    """A replicated counter of entries."""

    count = 0

    @replicated  # type: ignore[untyped-decorator]
    def take(self, data: bytes) -> None:
        self.count += bool(data)


def run_node(directory: Path, number: int, ports: Sequence[int], size: int, count: int, *, one_by_one: bool) -> None:
    """Run one node until standard input closes. The leader runs the measurement and prints the seconds."""
    addresses = [f"127.0.0.1:{port}" for port in ports]
    directory.mkdir(parents=True, exist_ok=True)
    conf = SyncObjConf(journalFile=str(directory / f"journal-{number}"), appendEntriesUseBatch=not one_by_one)
    node = EntryCounter(addresses[number], [item for item in addresses if item != addresses[number]], conf=conf)
    stopped = threading.Event()

    def wait_for_the_end() -> None:
        sys.stdin.read()
        stopped.set()

    threading.Thread(target=wait_for_the_end, daemon=True).start()
    while not stopped.wait(0.05):
        status = node.getStatus()
        if status["leader"] == status["self"] and node.isReady() and not node.count:
            print(json.dumps(_measure(node, size, count, one_by_one=one_by_one)), flush=True)
    node.destroy()


def _measure(node: EntryCounter, size: int, count: int, *, one_by_one: bool) -> list[float]:
    """Return the seconds for each entry if `one_by_one`, otherwise for all together."""
    data, took = bytes([1]) * size, []
    if one_by_one:
        for _ in range(count):
            started = time.perf_counter()
            node.take(data, sync=True, timeout=TIMEOUT)
            took.append(time.perf_counter() - started)
        return took
    left, done = [count], threading.Event()

    def committed(_result: object, error: object) -> None:
        assert not error, f"pysyncobj refuses: {error}"
        left[0] -= 1
        if not left[0]:
            done.set()

    started = time.perf_counter()
    for _ in range(count):
        node.take(data, callback=committed)
    assert done.wait(TIMEOUT)
    return [time.perf_counter() - started]


def measure(directory: Path, size: int, count: int, *, one_by_one: bool) -> list[float]:
    """Start three new nodes, and return the leader's measurement."""
    reserved = [ReservedPort() for _ in range(NODES)]
    ports = [str(item.number) for item in reserved]
    command = [
        sys.executable,
        "-m",
        "bench.pysyncobj_nodes",
        str(directory),
        *ports,
        str(size),
        str(count),
        str(int(one_by_one)),
    ]
    nodes = [
        subprocess.Popen([*command, str(number)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        for number in range(NODES)
    ]
    found: list[list[float]] = []
    finished = threading.Event()

    def listen(node: subprocess.Popen[str]) -> None:
        assert node.stdout is not None
        for line in node.stdout:
            found.append(json.loads(line))
            finished.set()

    try:
        for node in nodes:
            threading.Thread(target=listen, args=(node,), daemon=True).start()
        assert finished.wait(TIMEOUT), "pysyncobj did not finish"
        return found[0]
    finally:
        for node in nodes:
            node.kill()
            node.wait()


if __name__ == "__main__":
    folder, *rest = sys.argv[1:]
    *chosen, entry_size, entries, single, own = map(int, rest)
    run_node(Path(folder), own, chosen, entry_size, entries, one_by_one=bool(single))
