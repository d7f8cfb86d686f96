"""The Secrets that the operator creates: the CA, the pods' certificate and the admin API's tokens."""

import base64
from collections.abc import Mapping

from kingbus_node.util.read_token import READ_TOKEN
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Inputs, manifest
from kingbus_operator.build.configmap import USERS, users_file


def ca_secret(inputs: Inputs) -> Json:
    """Build ``<name>-ca``, with the CA's private keys. No pod mounts it."""
    return _secret(inputs, inputs.names.ca_secret, "Opaque", inputs.certificates.ca_secret)


def tls_secret(inputs: Inputs) -> Json:
    """Build ``<name>-tls``, with the pods' certificate and the ca.crt that nodes and replicas verify it with."""
    return _secret(inputs, inputs.names.tls_secret, "kubernetes.io/tls", inputs.certificates.tls_secret)


def admin_secret(inputs: Inputs) -> Json:
    """Build ``<name>-admin``, with the admin API's two tokens and the users file."""
    # Include the users file even if it is empty: pods from an earlier template may need it to start.
    values = {"token": inputs.admin_token, READ_TOKEN: inputs.read_token, USERS: users_file(inputs)}
    return _secret(inputs, inputs.names.admin_secret, "Opaque", values)


def read_token_secret(inputs: Inputs) -> list[Json]:
    """Build ``<name>-read-token``, a copy for people who may only look. RBAC cannot grant single keys of a Secret."""
    if inputs.read_token_name_taken:
        return []
    values = {"token": inputs.read_token, "ca.crt": inputs.certificates.tls_secret.get("ca.crt", "")}
    return [_secret(inputs, inputs.names.read_token_secret, "Opaque", values)]


def _secret(inputs: Inputs, name: str, kind: str, values: Mapping[str, str]) -> Json:
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    return manifest(inputs, "v1", "Secret", name, type=kind, data=data)
