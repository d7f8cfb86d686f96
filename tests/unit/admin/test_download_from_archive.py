"""A download whose archive fails midway must not look like a complete file."""

from __future__ import annotations

import http.client
from contextlib import closing

import pytest
from unit.admin.fakes import FakeCommands, FakeNode

from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.server import AdminServer
from kingbus_node.config.schema import AdminSettings
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.util.addresses import Address


class FailingNode(FakeNode):
    def binlog(self, _name, _position):
        yield b"\xfebin"
        raise RetryLaterError("the store is down")


def test_archive_failure_aborts_download_without_traceback(caplog):
    settings = AdminSettings(listen=Address("127.0.0.1", 0))
    server = AdminServer(settings, "node-1", FailingNode(), FakeCommands(), Metrics("1"))
    server.start()
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", server.address.port, timeout=60)) as client:
            client.request("GET", "/v1/binlogs/binlog.000001")
            with pytest.raises((http.client.IncompleteRead, ConnectionError)):
                client.getresponse().read()
    finally:
        server.stop()
    assert "the download of binlog.000001 was aborted: the store is down" in caplog.text
    assert "Traceback" not in caplog.text
