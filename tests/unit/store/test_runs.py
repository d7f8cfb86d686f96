"""A replay applies runs of small transactions at once, with the result of applying each."""

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from unit.store.samples import CANCEL, NOOP, UUID, Source, executed, new_log, write

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.store import segments
from kingbus_node.store.entry import HEADER_SIZE, Entry, Kind, Meta, prepare
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.runs import MIN_RUN
from kingbus_node.store.segment import log_path
from kingbus_node.store.state import LogState

OTHER_UUID = UUID.replace("1", "9")


def mysql_gtid(origin: int, number: int) -> bytes:
    return GtidSet.parse(f"{(UUID, OTHER_UUID, f'{UUID}:tag')[origin]}:{number}").encode()


def mariadb_gtid(origin: int, number: int) -> bytes:
    return MariadbState.parse(f"{('0-1', '0-2', '1-1')[origin]}-{number}").encode()


def interrupted_runs(flavor: str, gtid: Callable[[int, int], bytes]) -> Iterator[Entry]:
    """Yield runs of transactions, with each thing that can end a run between two of them."""
    source = Source()

    def run(origin: int = 0, count: int = MIN_RUN + 8) -> list[Entry]:
        return [replace(source.transaction(), meta=Meta(gtid(origin, source.number))) for _ in range(count)]

    yield from (Entry(Kind.STATE, meta=Meta(json={"flavor": flavor})), source.file(), *run())
    source.number += 5  # a gap in the GTIDs
    yield from run()
    source.position += 100  # a gap in the file
    yield from (*run(), *run(1), *run(2, 1), *run(), *run(2), NOOP, *run(count=3))
    yield from (Entry(Kind.STATE, meta=Meta(json={"source_version": "1"})), *run())
    position = source.position
    yield from (source.fragment(first=True), CANCEL)
    source.position = position
    yield from (*run(), source.end_of_file(), source.file(), *run())


@pytest.mark.parametrize("segment_bytes", [30_000, 1 << 20])
@pytest.mark.parametrize(("flavor", "gtid"), [("mysql", mysql_gtid), ("mariadb", mariadb_gtid)])
def test_replay_equals_applying_each_entry(
    tmp_path: Path, flavor: str, gtid: Callable[[int, int], bytes], segment_bytes: int
) -> None:
    entries, expected = list(interrupted_runs(flavor, gtid)), LogState()
    with closing(Log.open(tmp_path, segment_bytes=segment_bytes)) as log:
        last = write(log, *entries)
    reader = LogReader(tmp_path)
    for index, entry in enumerate(entries, 1):
        expected.apply(prepare(entry).at(index, 1).header, entry.meta)
        if index % 3 == 0:
            assert reader.state_after(index).to_json() == expected.to_json()
    with patch.object(segments, "apply_stored", wraps=segments.apply_stored) as applied:
        assert reader.state_after(last).to_json() == expected.to_json()
    assert applied.call_count < 2 * MIN_RUN + 8


def test_dump_start_applies_few_entries_and_the_next_one_none(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=500)
    with closing(log):
        write(log, source.end_of_file(), source.file(), *(source.transaction() for _ in range(500)))
    reader, replica = LogReader(tmp_path), GtidSet.parse(executed(600))
    for most in (20, 0):
        with patch.object(segments, "apply_stored", wraps=segments.apply_stored) as applied:
            assert reader.newest_file_where(lambda before: replica >= before).id == 2
        assert applied.call_count <= most


def test_replay_reports_a_corrupt_meta_inside_a_run(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path, transactions=100)
    log.close()
    reader = LogReader(tmp_path)
    offset = int(next(reader.records(50, 50))[0]["offset"])
    with log_path(tmp_path, 1).open("r+b") as file:
        file.seek(offset + HEADER_SIZE + 54)  # padding, which only the checksum covers
        file.write(b"!")
    with pytest.raises(CorruptLogError) as caught:
        reader.state()
    assert caught.value.offset == offset
