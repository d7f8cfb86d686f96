"""A download that ends midway must not look like a complete file, nor like a fault of the node."""

import gc
import http.client
import threading
from contextlib import closing, contextmanager

import pytest
from support import audit_lines
from unit.admin.fakes import FakeCommands, FakeNode

from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.server import AdminServer
from kingbus_node.config.schema import AdminSettings
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.util.addresses import Address


class FailingNode(FakeNode):
    def binlog(self, _name, _position):
        yield b"\xfebin"
        raise RetryLaterError("the store is down")


@contextmanager
def download(node):
    """Serve the node's admin API, and yield a client that has asked for a binlog."""
    settings = AdminSettings(listen=Address("127.0.0.1", 0))
    server = AdminServer(settings, "node-1", node, FakeCommands(), Metrics("1"))
    server.start()
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", server.address.port, timeout=60)) as client:
            client.request("GET", "/v1/binlogs/binlog.000001")
            yield client
    finally:
        server.stop()


def test_archive_failure_aborts_download_without_traceback(caplog):
    lines = audit_lines.Captured(caplog)
    with download(FailingNode()) as client, pytest.raises((http.client.IncompleteRead, ConnectionError)):
        client.getresponse().read()
    assert "the download of binlog.000001 was aborted: the store is down" in caplog.text
    assert "Traceback" not in caplog.text
    assert [line["result"] for line in lines()] == ["unknown"]


def test_client_that_leaves_midway_is_no_error(caplog):
    has_ended = threading.Event()

    class EndlessNode(FakeNode):
        def binlog(self, _name, _position):
            try:
                while True:
                    yield bytes(1 << 16)
            finally:
                has_ended.set()

    def is_over():
        gc.collect()  # the handler's exception may still refer to the generator
        return has_ended.is_set() or "the admin API failed" in caplog.text

    with download(EndlessNode()) as client:
        with client.getresponse() as response:
            assert response.read(4) == bytes(4)
        client.close()
        wait_until(is_over, 60, "the download to end")
    assert "the admin API failed" not in caplog.text
