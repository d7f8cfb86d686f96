"""Raft nodes in the test's own process, with real logs, threads and sockets, on a network that can be partitioned."""

import random
import shutil
import struct
import time
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.store.log import Log
from kingbus_node.util.addresses import Address
from support.clusters.founders import create_founder
from support.clusters.network import Network

TIMEOUT = 120.0
"""Seconds to wait for any condition on a busy machine."""


def new_deadline() -> float:
    """Return the deadline for a wait that starts now."""
    return time.monotonic() + TIMEOUT


def note(text: str, size: int = 0) -> Entry:
    """Return an entry that sets the metadata key `note` to `text`, padded by `size` bytes."""
    return Entry(Kind.STATE, meta=Meta(json={"note": text, "ballast": "x" * size}))


def contents(log: Log, last: int | None = None) -> list[bytes]:
    """Return the committed entries up to `last`, without the node-local fields such as the unsynced count."""
    found, index = [], log.first_index
    last = log.commit_index if last is None else last
    while index <= last:
        data = log.entry_bytes(index, last, 4 << 20)
        at = 0
        while at < len(data):
            meta, packets, payload = struct.unpack_from("<III", data, at + 56)
            size = 80 + meta + 4 * packets + payload
            found.append(data[at + 8 : at + 76] + data[at + 80 : at + size])
            at += size
            index += 1
    return found


def notes(log: Log) -> list[str]:
    """Return the texts of the committed notes, in order."""
    found = []
    for index in range(log.first_index, log.commit_index + 1):
        metadata = log.read(index).meta.json
        if metadata is not None and "note" in metadata:
            found.append(str(metadata["note"]))
    return found


class Node:
    """A node that can be stopped and restarted."""

    def __init__(self, lab: Lab, name: str, options: ClusterOptions) -> None:
        self.lab = lab
        self.name = name
        self.options = options
        self.address = options.address
        self.directory = lab.directory / name
        self.log: Log
        self.cluster: Cluster
        self.running = False

    def start(self) -> Node:
        """Open the log and start Raft."""
        self.log = Log.open(self.directory, segment_bytes=self.lab.segment_bytes)
        self.cluster = Cluster(self.log, self.name, self.options)
        self.lab.network.set_target(self.address, "127.0.0.1", self.cluster.listens_at.port)
        self.running = True
        return self

    def stop(self) -> None:
        """Stop Raft and close the log."""
        if self.running:
            self.running = False
            self.cluster.close()
            self.log.close()

    def campaign(self) -> None:
        """Start an election without waiting for the timeout."""
        self.cluster._loop.call(lambda raft: raft.skip_election_delay())

    def lose_disk(self) -> None:
        """Delete the data directory of a stopped node."""
        assert not self.running
        shutil.rmtree(self.directory)

    @property
    def ready(self) -> bool:
        """Whether the node is the leader, and has caught up with the known commit index."""
        return any(m.leader and m.address == self.address for m in self.cluster.members()) and (
            self.cluster.known_commit_index <= self.cluster.commit_index
        )


class Lab:
    """The nodes and the network."""

    def __init__(self, directory: Path, segment_bytes: int = 1 << 20) -> None:
        self.directory = directory
        self.segment_bytes = segment_bytes
        self.network = Network()
        self.nodes: dict[str, Node] = {}
        self._unelected: list[Node] = []
        # Long enough that only a test causes an election, however busy the machine is.
        self.options = ClusterOptions(listen=Address("127.0.0.1", 0), election_timeout=3.0, min_free_bytes=1 << 20)

    def __enter__(self) -> Lab:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes.values():
            node.stop()
        self.network.close()

    def start_cluster(self, count: int, **changes: object) -> list[Node]:
        """Start a cluster of `count` members."""
        addresses = [self.network.add_proxy() for _ in range(count)]
        nodes = [self.add(address, addresses, **changes).start() for address in addresses]
        if count == 1:
            nodes[0].campaign()
        else:
            self._unelected = list(nodes)
        return nodes

    def _skip_first_timeout(self) -> None:
        """Make a node of a new cluster campaign as soon as it is connected to all others."""
        nodes = self._unelected
        if any(not node.running or node.cluster.term for node in nodes):
            self._unelected = []
        elif nodes and all(node.cluster._loop.call(lambda raft: len(raft.peers)) == len(nodes) - 1 for node in nodes):
            self._unelected = []
            random.choice(nodes).campaign()

    def add(self, address: str, members: Sequence[str] = (), **changes: object) -> Node:
        """Add a node without starting it. Its data directory is empty, or belongs to a cluster of `members`."""
        name = f"node-{len(self.nodes) + 1}"
        options = replace(self.options, address=address, **changes)  # type: ignore[arg-type]
        node = self.nodes[address] = Node(self, name, options)
        if members:
            create_founder(node.directory, address, members)
        return node

    def running_nodes(self) -> Iterator[Node]:
        """Return the running nodes."""
        return (node for node in self.nodes.values() if node.running)

    def leader(self, among: Sequence[Node] | None = None) -> Node:
        """Wait for a leader, and return it."""
        found: list[Node] = []

        def leads() -> bool:
            self._skip_first_timeout()
            nodes = [n for n in (among or list(self.running_nodes())) if n.running and n.cluster.is_leader and n.ready]
            found[:] = sorted(nodes, key=lambda n: -n.cluster.term)
            return bool(found)

        wait_until(leads, TIMEOUT, "a leader", interval=0.005)
        return found[0]

    def write(self, *texts: str, size: int = 0) -> Node:
        """Commit notes and return the leader. A note may be committed twice if the leader changes meanwhile."""
        deadline = new_deadline()
        while True:
            leader = self.leader()
            try:
                index = leader.cluster.leader_term().propose([note(text, size) for text in texts])
                if leader.cluster.leader_term().wait_committed(index, deadline):
                    return leader
            except ConsensusError:
                pass
            assert time.monotonic() < deadline, "nothing could be written"

    def settle(self, *nodes: Node) -> None:
        """Wait until these nodes, by default all, have the same last entry and have committed it."""
        members = list(nodes) or list(self.running_nodes())

        def same() -> bool:
            ends = {(n.log.last_index, n.log.last_term, n.cluster.commit_index) for n in members}
            return len(ends) == 1 and all(last == commit for last, _, commit in ends)

        wait_until(
            same,
            TIMEOUT,
            f"the same in all logs: {[(n.name, n.log.last_index, n.cluster.commit_index) for n in members]}",
            interval=0.005,
        )

    def check_equal(self, *nodes: Node) -> None:
        """Assert that the logs of these nodes, by default all, are identical."""
        members = nodes or tuple(self.running_nodes())
        self.settle(*members)
        last = min(node.log.commit_index for node in members)  # the leader may commit a member's name meanwhile
        logs = [contents(node.log, last) for node in members]
        assert len({zlib.crc32(b"".join(entries)) for entries in logs}) == 1, "the logs differ"
