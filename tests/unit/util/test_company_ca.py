"""Clients of the admin API accept the same company certificates on every Python, and still verify them."""

import asyncio
import subprocess
from dataclasses import replace

import pytest
from unit.admin.fakes import STATUS, FakeNode
from unit.admin.servers import serving
from unit.cli.runner import run

from kingbus_node.cluster.transport.certificates import create_certificates
from kingbus_node.config.schema import AdminTls
from kingbus_node.util import pem
from kingbus_operator.kube.nodes import HttpNodes, NodeError, Target


@pytest.fixture
def port(tmp_path):
    """Serve with a chain from plain openssl commands, which add no key usage: root, intermediate, node."""

    def issue(name, *options):
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
        command = " ".join([f"openssl req -x509 {key} -out {name}.crt -subj /CN={name}", *options])
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
        return (tmp_path / f"{name}.crt").read_text()

    issue("root")
    issue("other")
    intermediate = issue("intermediate", "-CA root.crt -CAkey root.key")
    node = issue("node", "-CA intermediate.crt -CAkey intermediate.key", "-addext subjectAltName=IP:127.0.0.1")
    (tmp_path / "chain.crt").write_text(node + intermediate)
    tls = AdminTls(cert=tmp_path / "chain.crt", key=tmp_path / "node.key")
    with serving(FakeNode(replace(STATUS, members=[])), tls=tls) as server:
        yield server.address.port


def error_of_cli(host, port, ca):
    return run(f"https://{host}:{port}", "status", f"--ca-file={ca}")[2]


def error_of_operator(host, port, ca):
    async def ask():
        async with HttpNodes() as nodes:
            await nodes.poll(Target("127.0.0.1", host, ca.read_text(), "token", port))

    try:
        asyncio.run(ask())
    except NodeError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("error_of", [error_of_cli, error_of_operator])
def test_ca_without_key_usage_is_accepted_and_still_verified(error_of, port, tmp_path):
    assert error_of("127.0.0.1", port, tmp_path / "root.crt") == ""
    assert error_of("127.0.0.1", port, tmp_path / "intermediate.crt") == ""
    assert "certificate" in error_of("127.0.0.1", port, tmp_path / "other.crt")
    assert "certificate" in error_of("localhost", port, tmp_path / "root.crt")


def test_systems_cas_are_the_distributions_and_not_pythons_own(tmp_path, monkeypatch):
    create_certificates(tmp_path, [])
    monkeypatch.setattr(pem, "SYSTEM_BUNDLES", [tmp_path / "missing", tmp_path / "ca.crt"])
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    assert pem.client_context(None).get_ca_certs() == pem.client_context(tmp_path / "ca.crt").get_ca_certs() != []
