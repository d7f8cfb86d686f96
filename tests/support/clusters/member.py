"""A Raft node in its own process, which commits notes whenever it is the leader.

Usage: ``python -m support.clusters.member DIRECTORY NAME ADDRESS PORT``. It prints only ``committed TEXT``, for each
note that it saw committed, and exits when stdin closes.
"""

import contextlib
import logging
import sys
import threading
import time
from pathlib import Path

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.raft.errors import (
    ConsensusClosedError,
    ConsensusError,
)
from kingbus_node.store.log import Log
from kingbus_node.util.addresses import Address
from support.clusters.lab import TIMEOUT, note


def main() -> None:
    directory, name, address, port = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {name} %(message)s")
    log = Log.open(Path(directory), segment_bytes=1 << 20)
    options = ClusterOptions(
        listen=Address("127.0.0.1", int(port)),
        address=address,
        election_timeout=0.5,
        min_free_bytes=1 << 20,
    )
    cluster = Cluster(log, name, options)
    stopping = threading.Event()
    writer = threading.Thread(target=_write, args=(cluster, name, stopping))
    writer.start()
    sys.stdin.read()
    stopping.set()
    cluster.close()
    writer.join()
    log.close()


def _write(cluster: Cluster, name: str, stopping: threading.Event) -> None:
    run = f"{name} {time.monotonic_ns()}"
    number = 0
    while not stopping.is_set():
        if not cluster.is_leader:
            stopping.wait(0.05)
            continue
        with contextlib.suppress(ConsensusError):
            leader_term, texts = cluster.leader_term(), []
            index = 0
            for _ in range(20):
                number += 1
                texts.append(f"{run} {number}")
                index = leader_term.propose([note(texts[-1], number * 37 % 3000)])
            try:
                committed = leader_term.wait_committed(index, time.monotonic() + TIMEOUT)
            except ConsensusClosedError:
                return
            if committed:
                print("".join(f"committed {text}\n" for text in texts), end="", flush=True)


if __name__ == "__main__":
    main()
