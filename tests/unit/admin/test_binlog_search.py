"""Listing and searching binlog files in an empty log, and in one with minimal events."""

from pathlib import Path

import pytest
from support.errors import rejected
from unit.store.samples import UUID, new_log, reading, write

from kingbus_node.admin.binlog_search import BinlogIndex, find
from kingbus_node.store.log import Log
from kingbus_node.util.errors import CommandRejected, Rejection


def test_empty_log_lists_no_files_and_find_is_404(tmp_path: Path) -> None:
    with reading(Log.open(tmp_path)) as reader:
        assert BinlogIndex(reader).list_files() == []
        for question in ((1_700_000_000, None), (None, f"{UUID}:1")):
            with pytest.raises(CommandRejected, match="there is no binlog file yet") as refused:
                find(reader, *question)
            assert refused.value.kind is Rejection.NOT_FOUND


def test_files_with_minimal_headers_are_listed_from_log_metadata(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, transactions=3)
    write(log, source.end_of_file(), source.file(), source.transaction(), source.transaction())
    with reading(log) as reader:
        contents = BinlogIndex(reader)
        first, second = contents.list_files()
        assert (first.gtids, second.gtids) == (f"{UUID}:1-3", f"{UUID}:4-5")
        assert (first.first_time, first.last_time) == (None, 1_700_000_003)
        assert contents.list_files() == [first, second]
        for gtid in ("x", "0-1-1", f"{UUID}:1-2", ""):
            with rejected(Rejection.MALFORMED, naming="mysql GTID"):
                find(reader, None, gtid)
