"""Starts a private etcd and kube-apiserver with RBAC on reserved loopback ports.

There is no kubelet, scheduler or controller, so a StatefulSet gets no pods. Tests do the controllers' work themselves,
and see exactly what the operator does.
"""

import copy
import ipaddress
import json
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from kubernetes.aio.client import Configuration

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from support.kube.binaries import APISERVER_OPTIONS, Binaries

TIMEOUT = 180.0


@dataclass(slots=True)
class ControlPlane:
    """An API server and its administrator's credentials."""

    admin: Configuration
    _command: list[str]
    _log: Path
    _server: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the API server and wait until it is ready."""
        with self._log.open("ab") as output:
            self._server = subprocess.Popen(self._command, stdout=output, stderr=subprocess.STDOUT)
        _wait_ready(self.admin, self._server, self._log)

    def stop(self) -> None:
        """Stop the API server. Its state stays in etcd."""
        if self._server is not None:
            _terminate(self._server)
            self._server = None

    def as_token(self, token: str) -> Configuration:
        """Return a client configuration that authenticates with this token."""
        other = copy.deepcopy(self.admin)
        other.cert_file = other.key_file = None
        other.api_key = {"BearerToken": f"Bearer {token}"}
        return other


def kubeconfig(config: Configuration) -> str:
    """Return a client configuration as the text of a kubeconfig file."""
    token = config.api_key.get("BearerToken", "").removeprefix("Bearer ")
    user = {"token": token} if token else {"client-certificate": config.cert_file, "client-key": config.key_file}
    cluster = {"server": config.host, "certificate-authority": config.ssl_ca_cert}
    named = {"name": "x", "cluster": cluster, "user": user, "context": {"cluster": "x", "user": "x"}}
    return json.dumps({"clusters": [named], "users": [named], "contexts": [named], "current-context": "x"})


@contextmanager
def control_plane(binaries: Binaries, directory: Path) -> Iterator[ControlPlane]:
    """Run a control plane for the duration of the context."""
    _write_pki(directory)
    # The ports stay reserved throughout. Otherwise an outgoing connection could take one while the API server is
    # stopped.
    ports = [ReservedPort() for _ in range(3)]
    etcd_port, peer_port, port = (reserved.number for reserved in ports)
    etcd = [
        str(binaries.etcd),
        f"--data-dir={directory / 'etcd'}",
        f"--listen-client-urls=http://127.0.0.1:{etcd_port}",
        f"--advertise-client-urls=http://127.0.0.1:{etcd_port}",
        f"--listen-peer-urls=http://127.0.0.1:{peer_port}",
        "--unsafe-no-fsync",
    ]
    apiserver = [
        str(binaries.apiserver),
        f"--etcd-servers=http://127.0.0.1:{etcd_port}",
        "--bind-address=127.0.0.1",
        f"--secure-port={port}",
        "--service-cluster-ip-range=10.96.0.0/16",
        "--authorization-mode=RBAC",
        f"--client-ca-file={directory / 'ca.crt'}",
        f"--tls-cert-file={directory / 'server.crt'}",
        f"--tls-private-key-file={directory / 'server.key'}",
        "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-account-key-file={directory / 'sa.pub'}",
        f"--service-account-signing-key-file={directory / 'sa.key'}",
        "--disable-admission-plugins=ServiceAccount",  # it waits for ServiceAccounts that a controller would make
        "--endpoint-reconciler-type=none",
        "--enable-priority-and-fairness=false",  # costs CPU time on every request
        *APISERVER_OPTIONS,
    ]
    admin = Configuration(
        f"https://127.0.0.1:{port}",
        ssl_ca_cert=str(directory / "ca.crt"),
        cert_file=str(directory / "admin.crt"),
        key_file=str(directory / "admin.key"),
        client_session_kwargs={"trust_env": False},
    )
    plane = ControlPlane(admin, apiserver, directory / "apiserver.log")
    with (directory / "etcd.log").open("wb") as output:
        store = subprocess.Popen(etcd, stdout=output, stderr=subprocess.STDOUT)
    try:
        plane.start()
        yield plane
    finally:
        plane.stop()
        _terminate(store)


def _terminate(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(20)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _wait_ready(admin: Configuration, server: subprocess.Popen[bytes], log: Path) -> None:
    context = ssl.create_default_context(cafile=admin.ssl_ca_cert)
    port = int(admin.host.rpartition(":")[2])

    def log_tail() -> str:
        return log.read_text()[-3000:]

    def is_ready() -> bool:
        assert server.poll() is None, f"kube-apiserver has exited: {log_tail()}"
        try:
            with (
                socket.create_connection(("127.0.0.1", port), timeout=5) as plain,
                context.wrap_socket(plain, server_hostname="127.0.0.1") as secure,
            ):
                secure.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
                return b" 200 " in secure.recv(64)
        except OSError:
            return False

    wait_until(is_ready, TIMEOUT, "kube-apiserver to be ready", interval=0.1, found=log_tail)


def _write_pki(directory: Path) -> None:
    """Write a CA, certificates for the server and an administrator, and the ServiceAccount signing key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test CA")])
    now = datetime.now(UTC)
    ca = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(minutes=5))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(
            x509.KeyUsage(
                digital_signature=False,
                key_cert_sign=True,
                crl_sign=True,
                content_commitment=False,
                key_encipherment=False,
                data_encipherment=False,
                key_agreement=False,
                encipher_only=False,
                decipher_only=False,
            ),
            critical=True,
        )
        .sign(key, hashes.SHA256())
    )

    def issue(file: str, subject: x509.Name) -> None:
        leaf_key = ec.generate_private_key(ec.SECP256R1())
        certificate = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(name)
            .public_key(leaf_key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(minutes=5))
            .not_valid_after(now + timedelta(days=1))
            .add_extension(
                x509.SubjectAlternativeName(
                    [x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
                ),
                critical=False,
            )
            .add_extension(
                x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
                critical=False,
            )
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
            .sign(key, hashes.SHA256())
        )
        (directory / f"{file}.crt").write_text(_pem(certificate))
        (directory / f"{file}.key").write_text(_key_pem(leaf_key))

    (directory / "ca.crt").write_text(_pem(ca))
    issue("server", x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "kube-apiserver")]))
    signer = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    (directory / "sa.key").write_text(_key_pem(signer))
    (directory / "sa.pub").write_bytes(
        signer.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    )
    group = x509.NameAttribute(NameOID.ORGANIZATION_NAME, "system:masters")
    issue("admin", x509.Name([group, x509.NameAttribute(NameOID.COMMON_NAME, "admin")]))


def _pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _key_pem(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()
