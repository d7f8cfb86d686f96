"""The Secrets that the chart kingbus-mysql generates. They have no owner, because the volumes outlive the release."""

import secrets
import string
from collections.abc import Mapping, Sequence
from typing import Final

from cryptography import x509

from kingbus_node.util import pki
from kingbus_operator.api.types import Json

_PASSWORD_LENGTH: Final = 28  # a replica's password may have 32 characters


def account_secret(namespace: str, name: str, user: str) -> Json:
    """Build a Secret with a database account and a new password."""
    return _secret(namespace, name, "kubernetes.io/basic-auth", {"username": user, "password": _new_password()})


def users_secret(namespace: str, name: str, user: str) -> Json:
    """Build a Secret for ``access.usersSecretRef``, with one user and a new password."""
    return _secret(namespace, name, "Opaque", {user: _new_password()})


def certificate_secret(namespace: str, name: str, hosts: Sequence[str]) -> Json:
    """Build a Secret with a server certificate and its new CA. The CA's key is dropped, so it signs nothing else."""
    ca = pki.issue_ca(name)
    validity = ca.certificate.not_valid_before_utc, ca.expiry
    server = pki.issue_leaf(ca, name, map(x509.DNSName, hosts), validity, pki.SERVER)
    files = {
        "ca.crt": pki.to_pem(ca.certificate),
        "tls.crt": pki.to_pem(server.certificate),
        "tls.key": pki.key_to_pem(server.key),
    }
    return _secret(namespace, name, "kubernetes.io/tls", {key: pem.decode() for key, pem in files.items()})


def _new_password() -> str:
    return "".join(secrets.choice(string.ascii_letters + string.digits) for _ in range(_PASSWORD_LENGTH))


def _secret(namespace: str, name: str, kind: str, values: Mapping[str, str]) -> Json:
    metadata = {"name": name, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "kingbus"}}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": kind, "stringData": dict(values)}
