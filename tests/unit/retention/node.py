"""A real log with a retention controller, on a fake single-node cluster."""

import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from support.retention import retention_controller
from unit.cluster.fake_leader_term import FakeLeaderTerm
from unit.store.samples import new_log, write

from kingbus_node.retention.controller import RetentionController
from kingbus_node.retention.policy import RetentionPolicy
from kingbus_node.store.entry import Entry
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader


class FakeCluster:
    """A single-node cluster that commits proposals at once."""

    is_leader = True

    def __init__(self, log: Log) -> None:
        self.log = log
        self.committed = threading.Event()

    def leader_term(self) -> FakeLeaderTerm:
        return FakeLeaderTerm(self)

    @property
    def commit_index(self) -> int:
        return self.log.commit_index

    @property
    def last_index(self) -> int:
        return self.log.last_index

    def propose(self, entries: Sequence[Entry]) -> int:
        return write(self.log, *entries)

    def wait_committed(self, index: int, _deadline: float) -> bool:
        self.committed.set()
        return index <= self.log.commit_index


class Node:
    """A log of ten binlog files with ten transactions and about one segment each, and its retention controller."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.log, self.source = new_log(directory, segment_bytes=4096, transactions=10)
        for _ in range(9):
            write(self.log, self.source.end_of_file(), self.source.file())
            write(self.log, *(self.source.transaction() for _ in range(10)))
        self.cluster: Any = FakeCluster(self.log)
        self.required_indexes: list[int] = []
        self.source_clock: Callable[[], float | None] = time.time

    def controller(self, policy: RetentionPolicy, interval: float = 0.01, **options: Any) -> RetentionController:
        options |= {"source_clock": lambda _: self.source_clock(), "required_indexes": lambda: self.required_indexes}
        return retention_controller(self.log, self.cluster, policy, interval, **options)

    def files(self) -> list[str]:
        return [file.name for file in LogReader(self.directory).files()]

    def start_of(self, file_id: int) -> int:
        return LogReader(self.directory).file(file_id).start_index

    def close(self) -> None:
        self.log.close()
