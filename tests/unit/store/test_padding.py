"""The zeros ahead of the last entry: they save a metadata write per sync, and change nothing else."""

import errno
import logging
import os
from pathlib import Path

import pytest
from unit.store.kills import abandon
from unit.store.samples import Source, append, executed, new_log, write

from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.log import Log
from kingbus_node.store.marks import MarkFile
from kingbus_node.store.segment import log_path
from kingbus_node.store.verify import verify

COMMITS = 140


def padded(directory: Path) -> tuple[Log, Source, Path]:
    log, source = new_log(directory)
    for _ in range(COMMITS):
        write(log, source.transaction())
    path = log_path(directory, 1)
    assert path.stat().st_size > log._active.end
    return log, source, path


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def test_small_commits_do_not_grow_the_file(tmp_path: Path) -> None:
    log, source, path = padded(tmp_path)
    size = path.stat().st_size
    for _ in range(20):
        write(log, source.transaction())
    assert path.stat().st_size == size
    assert log.segment_files()[0].size == log._active.end
    log.close()


def test_bulk_writes_are_not_padded(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=64 << 20)
    for _ in range(COMMITS):
        write(log, source.transaction([40_000]))
    assert log_path(tmp_path, 1).stat().st_size == log._active.end
    log.close()


@pytest.mark.parametrize("finish", [Log.seal, Log.close])
def test_a_finished_segment_ends_with_its_last_entry(tmp_path: Path, finish: object) -> None:
    log, _, path = padded(tmp_path)
    end = log._active.end
    assert callable(finish)
    finish(log)
    assert path.stat().st_size == end
    log.close()


def test_verify_does_not_report_padding_as_corruption(tmp_path: Path) -> None:
    log, _, _ = padded(tmp_path)
    report = verify(tmp_path)
    assert report.entries == log.last_index
    assert [damage for damage in report.damages if not damage.entry] == []
    log.close()


def test_verify_detects_zeroed_last_entry(tmp_path: Path) -> None:
    log, source, path = padded(tmp_path)
    start = log._active.end
    write(log, source.transaction())
    overwrite(path, start, bytes(log._active.end - start))
    assert any("magic number" in damage.problem for damage in verify(tmp_path).damages)
    log.close()


@pytest.mark.parametrize("torn", [False, True])
def test_recovery_warns_of_a_torn_tail_but_not_of_padding(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, torn: bool
) -> None:
    log, source, path = padded(tmp_path)
    last, end = log.last_index, log._active.end
    if torn:
        append(log, [source.transaction()])
        overwrite(path, log._active.end - 20, bytes(20))
    abandon(log)
    with caplog.at_level(logging.WARNING):
        log = Log.open(tmp_path)
    assert (log.last_index, path.stat().st_size, str(log.state.executed)) == (last, end, executed(COMMITS))
    assert ("unfinished write" in caplog.text) == torn
    log.close()


def test_recovery_rejects_zeroed_durable_entry(tmp_path: Path) -> None:
    log, source, path = padded(tmp_path)
    start = log._active.end
    write(log, source.transaction())
    abandon(log)
    overwrite(path, start, bytes(log._active.end - start))
    with pytest.raises(CorruptLogError):
        Log.open(tmp_path)


def test_recovery_rejects_zeroed_entry_proven_durable_by_later_entry(tmp_path: Path) -> None:
    log, source, path = padded(tmp_path)
    start = log._active.end
    append(log, [source.transaction()])
    log.sync(defer_mark=True)
    end = log._active.end
    append(log, [source.transaction()])
    abandon(log)
    overwrite(path, start, bytes(end - start))
    with pytest.raises(CorruptLogError, match="written after it was durable"):
        Log.open(tmp_path)


def test_append_succeeds_without_space_for_padding(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, source = new_log(tmp_path)
    real, limit, refusals = os.pwritev, 100_000, []

    def pwritev(fd: int, buffers: list[bytes], offset: int) -> int:
        if offset >= limit:
            refusals.append(offset)
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(fd, [b"".join(buffers)[: limit - offset]], offset)

    monkeypatch.setattr(os, "pwritev", pwritev)
    for _ in range(COMMITS):
        write(log, source.transaction())
    assert refusals
    assert log_path(tmp_path, 1).stat().st_size == log._active.end
    assert log.disk_full_at == float("-inf")
    assert str(log.state.executed) == executed(COMMITS)
    log.close()


def test_a_deferred_mark_is_written_by_flush_mark(tmp_path: Path) -> None:
    log, source = new_log(tmp_path)
    before = MarkFile(tmp_path).mark
    last = append(log, [source.transaction()])
    log.sync(defer_mark=True)
    log.commit(last, defer_mark=True)
    assert MarkFile(tmp_path).mark == before
    log.flush_mark()
    assert MarkFile(tmp_path).mark == (1, log._active.end, last, 1, last)
    log.close()
