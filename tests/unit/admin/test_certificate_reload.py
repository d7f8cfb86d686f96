"""Certificates are renewed while a node runs: new connections see the new one, without a restart."""

import ssl
from pathlib import Path

import pytest
from cryptography import x509
from unit.admin.certificates import write_certificate
from unit.admin.fakes import FakeNode
from unit.admin.servers import NO_COMMANDS

from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.server import AdminServer
from kingbus_node.config.schema import AdminSettings, AdminTls
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

_DEADLINE = 60.0


def served_serial(server: AdminServer) -> int:
    """Return the serial number of the certificate that a new connection sees."""
    pem = ssl.get_server_certificate((server.address.host, server.address.port), timeout=10)
    return x509.load_pem_x509_certificate(pem.encode()).serial_number


def test_renewed_certificate_is_served_without_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kingbus_node.admin.server._TLS_POLL_INTERVAL", 0.02)
    first = write_certificate(tmp_path)
    node = FakeNode()
    metrics = Metrics("1")
    metrics.attach(node)
    tls = AdminTls(cert=tmp_path / "tls.crt", key=tmp_path / "tls.key")
    server = AdminServer(AdminSettings(listen=Address("127.0.0.1", 0), tls=tls), "node-1", node, NO_COMMANDS, metrics)
    server.start()
    try:
        assert served_serial(server) == first
        (tmp_path / "tls.crt").write_text("half a file")
        assert served_serial(server) == first, "what can't be used changes nothing"
        second = write_certificate(tmp_path)
        wait_until(lambda: served_serial(server) == second, _DEADLINE, "the renewed certificate to be shown")
    finally:
        server.stop()
