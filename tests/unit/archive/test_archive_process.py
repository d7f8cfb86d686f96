"""The archive's client with a real archive process."""

import contextlib
import os
import signal
import socket
from pathlib import Path
from unittest.mock import Mock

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

pytestmark = pytest.mark.exec_nodes

SECONDS = 90.0


def client_of(directory: Path, **archive: str) -> ArchiveClient:
    source = {"endpoints": ["127.0.0.1:1"], "user": "kb"}
    settings = {"node": {"data_dir": str(directory)}, "source": source, "archive": archive}
    return ArchiveClient(parse(settings, directory, {}))


def test_hung_archive_process_is_replaced_by_one_that_knows_the_parts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, source = new_log(tmp_path / "log", transactions=3)
    write(log, source.file(), source.transaction())
    catalog = catalog_in(tmp_path / "bucket", keys=Keys())
    last = upload_all(log.directory, catalog)
    client = client_of(tmp_path, url=f"file://{tmp_path}/bucket")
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


def test_archive_process_is_not_taken_for_hung_during_a_slow_upload(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path / "log", transactions=1)
    (tmp_path / "key").write_text("[default]\naws_access_key_id = a\naws_secret_access_key = b\n")
    with contextlib.closing(log), socket.create_server(("127.0.0.1", 0)) as store, contextlib.ExitStack() as cleanup:
        endpoint = f"http://127.0.0.1:{store.getsockname()[1]}"
        client = client_of(tmp_path, url="s3://bucket", endpoint=endpoint, credentials_file=str(tmp_path / "key"))
        cleanup.callback(client.stop)
        client.start()
        client.set_parts([Part("a", 1)], writes=True)
        store.settimeout(SECONDS)
        request = cleanup.enter_context(store.accept()[0])
        assert request.recv(4) == b"PUT "  # which is never answered
        for _ in range(2):  # any message resets the count of missed heartbeats
            wait_until(lambda last=client.state: client.state is not last, 20, "the next report", interval=0.01)
        assert not client.state.error


def test_unchanged_parts_are_not_sent_again(tmp_path: Path) -> None:
    """Each message restarts the uploader, and discards its progress and its error."""
    client, control = client_of(tmp_path, url=f"file://{tmp_path}"), Mock()
    client.child_ready(Mock(), control)
    control.reset_mock()
    for parts, writes in (((Part("a", 1),), True), ((Part("a", 1),), True), ([Part("a", 1)], True), ([], False)):
        client.set_parts(parts, writes=writes)
    assert [call.args[1:] for call in control.notify.call_args_list] == [([Part("a", 1)], True), ([], False)]
