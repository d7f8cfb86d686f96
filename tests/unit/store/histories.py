"""Random log histories, with leader changes and crashes, and what a reader must get from them."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from hypothesis import strategies as st
from unit.store.samples import CANCEL, NOOP, Source, write

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.store.cursor import Block
from kingbus_node.store.entry import Entry
from kingbus_node.store.log import Log


@dataclass
class History:
    """A generated log, with a naive model of what a reader must get from it."""

    log: Log
    source: Source = field(default_factory=Source)
    served: list[tuple[int, Entry]] = field(default_factory=list)  # index and entry
    ends: dict[int, int] = field(default_factory=dict)  # end position by file id
    executed_at: dict[int, int] = field(default_factory=dict)  # number of earlier transactions by file id

    def generate(self, plan: list[tuple[str, int]]) -> None:
        self.put(self.source.flavor(), events=False)
        self.begin_file()
        for step, size in plan:
            if step == "file":
                if size % 2:
                    self.put(self.source.end_of_file())
                self.begin_file()
            elif step == "noop":
                self.put(NOOP, events=False)
            elif step == "transaction":
                self.put(self.source.transaction((30, 19 + size, 31)))
            else:
                self.long(step == "cancelled", size)

    def long(self, cancelled: bool, size: int) -> None:
        position, number = self.source.position, self.source.number
        parts = [self.source.fragment((25, 20 + size), first=True), self.source.fragment((30,))]
        if cancelled:
            for part in parts:
                self.put(part, events=False)
            self.put(NOOP, events=False)
            self.put(CANCEL, events=False)
            self.source.position, self.source.number = position, number
        else:
            for part in (*parts, self.source.fragment((40,), last=True)):
                self.put(part)
        self.ends[self.source.file_id] = self.source.position

    def begin_file(self) -> None:
        before = self.source.number
        self.put(self.source.file())
        self.executed_at[self.source.file_id] = before

    def put(self, entry: Entry, *, events: bool = True) -> None:
        index = write(self.log, entry)
        if events:
            self.served.append((index, entry))
            self.ends[entry.file_id] = entry.end_pos


plans = st.lists(
    st.tuples(
        st.sampled_from(["transaction", "transaction", "transaction", "file", "noop", "long", "cancelled"]),
        st.sampled_from([0, 1, 17, 300, 5000, 70_000]),
    ),
    max_size=25,
)


@contextmanager
def generated_log(plan: list[tuple[str, int]], segment_bytes: int) -> Iterator[tuple[Path, History]]:
    directory = Path(tempfile.mkdtemp())
    history = History(Log.open(directory, segment_bytes=segment_bytes))
    history.generate(plan)
    try:
        yield directory, history
    finally:
        history.log.close()
        shutil.rmtree(directory)


def check_block(block: Block) -> None:
    """Assert that a block's offsets match its bytes, and that no packet header in it is split."""
    data = bytes(block.data)
    assert block.bounds[0] == 0
    assert block.bounds[-1] == len(data)
    assert len(block.bounds) == len(block.records) + 1
    assert set(block.records["file_id"].tolist()) == {block.file_id}
    at = 0
    if block.payload_start and len(block.packets):
        at = int(block.packets[0])
    elif block.payload_start:
        at = len(data)
    for offset in block.packets.tolist():
        assert offset == at
        assert offset + 4 <= len(data)
        at += 4 + int.from_bytes(data[at : at + 3], "little")
    if block.complete:
        assert at == len(data)


def within(have: GtidSet, before: ExecutedSet) -> bool:
    assert isinstance(before, GtidSet)
    return have >= before
