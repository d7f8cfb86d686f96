"""Node, operator and kopf accept an API server whose CA has no key identifier, and still verify it."""

import asyncio
import ssl
import threading
from datetime import UTC, datetime, timedelta
from http.server import HTTPServer

import aiohttp
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kubernetes.aio.client import Configuration
from support.kube.control_plane import kubeconfig
from unit.operator.fake_api import FixedHandler

from kingbus_node.kube.api import ApiError as NodeApiError
from kingbus_node.kube.api import ServiceApi
from kingbus_operator.kube.client import Api, ApiError, login
from kingbus_operator.shell.watch import credentials_for_kopf, session_for_kopf


def write_certificates(directory):
    """Write ca.crt and server.pem (for localhost), both without key identifiers."""
    directory.mkdir()
    ca_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    ca, now, pem = x509.Name.from_rfc4514_string("CN=kubernetes"), datetime.now(UTC), serialization.Encoding.PEM

    def signed(subject, own, extension):
        times = now - timedelta(hours=1), now + timedelta(hours=1)
        builder = x509.CertificateBuilder(ca, subject, own.public_key(), x509.random_serial_number(), *times)
        return builder.add_extension(extension, critical=True).sign(ca_key, hashes.SHA256()).public_bytes(pem)

    (directory / "ca.crt").write_bytes(signed(ca, ca_key, x509.BasicConstraints(ca=True, path_length=None)))
    names = x509.SubjectAlternativeName([x509.DNSName("localhost")])
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (directory / "server.pem").write_bytes(signed(x509.Name.from_rfc4514_string("CN=api"), key, names) + private)


@pytest.fixture
def port(tmp_path, monkeypatch):
    """Serve HTTPS."""
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    write_certificates(tmp_path / "own")
    write_certificates(tmp_path / "other")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "own/server.pem")
    handler = type(
        "_", (FixedHandler,), {"status": 200, "headers_sent": {}, "body": b'{"kind": "Service"}', "asked": []}
    )
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield server.server_port
        server.shutdown()
        thread.join()


async def logged_in(server, ca):
    file = ca.with_name("kubeconfig")
    file.write_text(kubeconfig(Configuration(server, api_key={"BearerToken": "Bearer x"}, ssl_ca_cert=str(ca))))
    return await login(str(file))


async def as_node(server, ca):
    ca.with_name("token").write_text("x")
    return ServiceApi(server, "shop", ca.with_name("token"), ca).get("orders")


async def as_operator(server, ca):
    async with Api(await logged_in(server, ca)) as api:
        return await api.get("Service", "shop", "orders")


async def as_kopf(server, ca):
    credentials = await credentials_for_kopf(await logged_in(server, ca))
    async with session_for_kopf(credentials).aiohttp_session as session, session.get(server) as answer:
        return await answer.json(content_type=None)


@pytest.mark.parametrize("client", [as_node, as_operator, as_kopf])
def test_a_ca_without_key_identifier_is_accepted_and_still_verified(client, port, tmp_path):
    assert asyncio.run(client(f"https://localhost:{port}", tmp_path / "own/ca.crt")) == {"kind": "Service"}
    for host, ca in (("localhost", "other/ca.crt"), ("127.0.0.1", "own/ca.crt")):
        with pytest.raises((NodeApiError, ApiError, aiohttp.ClientError), match="CERTIFICATE_VERIFY_FAILED"):
            asyncio.run(client(f"https://{host}:{port}", tmp_path / ca))
