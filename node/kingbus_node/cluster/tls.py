"""Mutual TLS between nodes: both sides show a certificate of the cluster's CA that is a node's, and names the address
they claim to be.

A member is known by its address; so that is what a certificate has to cover: the host of the address, as a DNS name or
an IP address among its subjectAltNames (RFC 6125; a wildcard stands for one whole label, the first).

A CA may sign for others, too: a replica, or a person. Whoever gets in here may lead the cluster, so a peer's
certificate must be for all that this node's own is for, and for both sides of a connection (extended key usage; see
``certificates``). Only when neither says what it is for the CA alone decides.
"""

from __future__ import annotations

import ipaddress
import logging
import socket
import ssl
from collections.abc import Sequence
from typing import NamedTuple

from cryptography import x509

from kingbus_node.cluster.certificates import (
    BOTH_SIDES,
    purposes,
)
from kingbus_node.cluster.options import PeerTlsError, TlsFiles
from kingbus_node.config import Address
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.util import pem
from kingbus_node.util.followed import Followed

logger = logging.getLogger(__name__)


class _Made(NamedTuple):
    client: ssl.SSLContext
    server: ssl.SSLContext
    purposes: frozenset[x509.ObjectIdentifier]


class PeerTls:
    """The contexts for new connections, made again when the files change. Any thread.

    :raises PeerTlsError: now; later the old ones stay, and the log says so
    """

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._made = Followed(
            (files.cert, files.key, files.ca), self._load, PeerTlsError, "the certificate for peers", logger
        )

    def client(self) -> ssl.SSLContext:
        """For connections that this node makes."""
        return self._made.get().client

    def server(self) -> ssl.SSLContext:
        """For connections that this node accepts."""
        return self._made.get().server

    def check(self, connection: socket.socket, address: str) -> None:
        """Whether the other side of a connection is the node at `address`, ``host:port``.

        :raises ProtocolError: its certificate does not say so, or it has shown none
        """
        if not isinstance(connection, ssl.SSLSocket):
            raise ProtocolError("it has shown no certificate")
        check_names(_names(connection), address)
        shown = connection.getpeercert(binary_form=True)
        try:
            theirs = purposes(x509.load_der_x509_certificate(shown or b""))
        except (ValueError, x509.DuplicateExtension) as error:
            raise ProtocolError(f"its certificate cannot be read: {error}") from error
        check_purposes(theirs, self._made.get().purposes)

    def _load(self) -> _Made:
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
        return _Made(contexts[0], contexts[1], self._purposes())

    def _purposes(self) -> frozenset[x509.ObjectIdentifier]:
        path = self._files.cert
        try:
            return purposes(x509.load_pem_x509_certificate(pem.read_pem(path)))
        except (OSError, ValueError, x509.DuplicateExtension) as error:
            raise PeerTlsError(f"raft.tls.cert {path}: expected a certificate in PEM: {error}") from error


def _names(connection: ssl.SSLSocket) -> list[str]:
    """The DNS names and IP addresses in the certificate that the peer has shown."""
    certificate = connection.getpeercert() or {}
    names = []
    for kind, name in _alternative_names(certificate.get("subjectAltName", ())):
        if kind in ("DNS", "IP Address"):
            names.append(name)
    return names


def _alternative_names(value: object) -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []
    if isinstance(value, tuple):
        found = [(str(pair[0]), str(pair[1])) for pair in value if isinstance(pair, tuple) and len(pair) == 2]
    return found


def check_purposes(theirs: frozenset[x509.ObjectIdentifier], own: frozenset[x509.ObjectIdentifier]) -> None:
    """Whether a certificate that is for `theirs` may be that of a peer, where this node's is for `own`.

    :raises ProtocolError: it may not
    """
    if (theirs or own) and not theirs >= own | BOTH_SIDES:
        raise ProtocolError("its certificate is not one of a node: `kingbus certs` makes those")


def check_names(names: Sequence[str], address: str) -> None:
    """Whether a certificate for `names` may speak for `address`, ``host:port``.

    :raises ProtocolError: it may not
    """
    try:
        host = Address.parse(address).host
    except ValueError as error:
        raise ProtocolError(str(error)) from error
    if not any(_covers(name, host) for name in names):
        raise ProtocolError(f"its certificate is for {', '.join(names) or 'no name'}, expected one for {host}")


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
