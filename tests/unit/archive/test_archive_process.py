"""The archive's client with a real archive process."""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path

import pytest
from unit.archive.buckets import catalog_in, upload_all
from unit.store.samples import new_log, write

from kingbus_node.archive.catalog import Part
from kingbus_node.archive.client import ArchiveClient
from kingbus_node.archive.format import Keys
from kingbus_node.archive.timeline import file_start
from kingbus_node.config.loader import parse
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.errors import RetryLaterError

SECONDS = 90.0


def test_hung_archive_process_is_replaced_by_one_that_knows_the_parts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, source = new_log(tmp_path / "log", transactions=3)
    write(log, source.file(), source.transaction())
    catalog = catalog_in(tmp_path / "bucket", keys=Keys())
    last = upload_all(log.directory, catalog)
    settings = {
        "node": {"data_dir": str(tmp_path)},
        "source": {"endpoints": ["127.0.0.1:1"], "user": "kb"},
        "archive": {"url": f"file://{tmp_path}/bucket"},
    }
    client = ArchiveClient(parse(settings, tmp_path, {}))
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(log.close)
        cleanup.callback(client.stop)
        client.start()
        with pytest.raises(RetryLaterError, match="not recorded"):
            client.fetch(last, SECONDS)
        client.set_parts([Part("a", 1)], writes=False)
        client.fetch(last)
        assert client.file_start(1) == file_start(catalog, 1) is not None
        assert list(client.files_before(last, 1)) == list(catalog.files_before(last, 1)) != []

        hung, _ = client._process._running
        with monkeypatch.context() as patch:
            patch.setattr("kingbus_node.util.children._KILL_MISSES", 1)
            os.kill(hung.pid, signal.SIGSTOP)
            wait_until(lambda: hung.returncode is not None, SECONDS, "the kill", interval=0.01)
        client.fetch(last, SECONDS)
        replacement, _ = client._process._running
    assert (hung.returncode, replacement.returncode) == (-signal.SIGKILL, 0)
