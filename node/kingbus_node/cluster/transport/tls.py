"""Mutual TLS between nodes. Each side presents a node certificate from the cluster's CA that covers its address.

A member is identified by its address, so the certificate's subjectAltName must include that host, as a DNS name or an
IP address (RFC 6125; a wildcard matches exactly the first label).

The CA may also sign certificates for replicas or users, and any accepted peer can become leader. So a peer's
certificate must have every extended key usage of this node's, as well as server and client authentication (see
``certificates``). The CA's signature and the name suffice only if neither certificate has an extended key usage.
"""

import ipaddress
import logging
import socket
import ssl
from collections.abc import Sequence
from typing import Any, NamedTuple

from cryptography import x509

from kingbus_node.cluster.options import PeerTlsError, TlsFiles
from kingbus_node.cluster.transport.certificates import key_usages
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.util import pem
from kingbus_node.util.addresses import Address
from kingbus_node.util.pki import SERVER_AND_CLIENT
from kingbus_node.util.problems import Message
from kingbus_node.util.reloading import ReloadingFile
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)


class _Contexts(NamedTuple):
    client: ssl.SSLContext
    server: ssl.SSLContext
    key_usages: frozenset[x509.ObjectIdentifier]


class PeerTls:
    """The TLS contexts for new connections, reloaded when the files change. Thread-safe. Raises PeerTlsError."""

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._contexts = ReloadingFile(
            (files.cert, files.key, files.ca), self._load, PeerTlsError, "the certificate for peers", logger
        )

    def client(self) -> ssl.SSLContext:
        return self._contexts.get().client

    def server(self) -> ssl.SSLContext:
        return self._contexts.get().server

    def check(self, connection: socket.socket, address: str) -> None:
        """Check that the peer's certificate is that of the node at `address` (``host:port``). Raises ProtocolError."""
        if not isinstance(connection, ssl.SSLSocket):
            raise ProtocolError("the peer presented no certificate")
        certificate: dict[str, Any] = connection.getpeercert() or {}
        names = [name for kind, name in certificate.get("subjectAltName", ()) if kind in ("DNS", "IP Address")]
        check_names(names, address)
        der = connection.getpeercert(binary_form=True)
        try:
            remote = key_usages(x509.load_der_x509_certificate(der or b""))
        except (ValueError, x509.DuplicateExtension) as error:
            raise ProtocolError(f"cannot parse the peer's certificate: {error}") from error
        check_key_usages(remote, self._contexts.get().key_usages)

    def _load(self) -> _Contexts:
        files = self._files
        contexts = []
        for protocol in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER):
            context = ssl.SSLContext(protocol)
            context.minimum_version = ssl.TLSVersion.TLSv1_3  # both sides are nodes
            context.check_hostname = False  # see `check`
            context.verify_mode = ssl.CERT_REQUIRED
            try:
                pem.load_ca(context, files.ca)
            except (OSError, ValueError) as error:
                raise PeerTlsError(f"raft.tls.ca {files.ca}: expected CA certificates in PEM: {error}") from error
            try:
                pem.load_certificate(context, files.cert, files.key)
            except (OSError, ValueError) as error:
                raise PeerTlsError(
                    f"raft.tls.cert {files.cert} and raft.tls.key {files.key}: expected a certificate and its private "
                    f"key in PEM: {error}"
                ) from error
            contexts.append(context)
        return _Contexts(contexts[0], contexts[1], self._key_usages())

    def _key_usages(self) -> frozenset[x509.ObjectIdentifier]:
        path = self._files.cert
        try:
            return key_usages(x509.load_pem_x509_certificate(pem.read_pem(path)))
        except (OSError, ValueError, x509.DuplicateExtension) as error:
            raise PeerTlsError(f"raft.tls.cert {path}: expected a certificate in PEM: {error}") from error


def check_key_usages(remote: frozenset[x509.ObjectIdentifier], local: frozenset[x509.ObjectIdentifier]) -> None:
    """Raise ProtocolError unless the extended key usages `remote` are acceptable to a node that has `local`."""
    if (remote or local) and not remote >= local | SERVER_AND_CLIENT:
        advice = Message("create one with ", suggest("certs", "HOST"))
        raise ProtocolError("the peer's certificate is not a node certificate", advice=advice)


def check_names(names: Sequence[str], address: str) -> None:
    """Raise ProtocolError unless one of a certificate's `names` covers `address` (``host:port``)."""
    try:
        host = Address.parse(address).host
    except ValueError as error:
        raise ProtocolError(str(error)) from error
    if not any(_covers(name, host) for name in names):
        raise ProtocolError(f"the peer's certificate is for {', '.join(names) or 'no name'}, expected one for {host}")


def _covers(name: str, host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        name, host = name.lower().rstrip("."), host.lower().rstrip(".")
        if name.startswith("*."):
            return host.partition(".")[2] == name[2:] != ""
        return name == host
    try:
        return ipaddress.ip_address(name) == address
    except ValueError:
        return False
