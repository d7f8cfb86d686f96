"""The volumes through which pods get the database accounts and the source's CA.

A Secret that another operator maintains also holds the root password, or a server's private key. So a reference that
names keys mounts only those, under the usual file names: the node's configuration is the same either way.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kingbus_operator.api.types import AccountRef, Json
from kingbus_operator.build.common import SECRET_MODE, Inputs, secret_volume

PUBLIC_KEY: Final = "publicKey"


def node_accounts(inputs: Inputs) -> dict[str, AccountRef]:
    """Return the accounts that nodes use, by the name of their volume."""
    source = inputs.cluster.spec.source
    accounts = {"source": source.credentials_secret_ref}
    if source.is_routed and source.failover.admin_secret_ref is not None:
        accounts["source-admin"] = source.failover.admin_secret_ref
    return accounts


def account_volume(volume: str, account: AccountRef, public_key: Json | None = None) -> Json:
    """Build the volume with an account's files. The pod needs the `username_annotations` of the same volume.

    `public_key`: the result of `public_key_projection`, if the volume is to have that file too.
    """
    if not account.names_keys:
        return secret_volume(volume, account.name)
    sources = [_projection(account.name, account.keys), *([public_key] if public_key else [])]
    if account.username is not None:
        # Unlike the ConfigMap, an annotation changes only with the pod, and so together with the password's key.
        field = {"apiVersion": "v1", "fieldPath": f"metadata.annotations['{_annotation(volume)}']"}
        sources.append({"downwardAPI": {"items": [{"path": "username", "fieldRef": field}]}})
    return {"name": volume, "projected": {"sources": sources, "defaultMode": SECRET_MODE}}


def username_annotations(accounts: Mapping[str, AccountRef]) -> dict[str, str]:
    """Return the pod annotations with the user names that the spec gives. `accounts` are by volume."""
    return {_annotation(volume): ref.username for volume, ref in accounts.items() if ref.username is not None}


def public_key_projection(inputs: Inputs) -> Json | None:
    """Return the projection of the source's public key, if the replication account's Secret has one."""
    secret = inputs.cluster.spec.source.credentials_secret_ref.name
    return _projection(secret, {PUBLIC_KEY: PUBLIC_KEY}) if inputs.source_key else None


def source_tls_volumes(inputs: Inputs) -> list[Json]:
    """Return the volume of ``source.tls.secretRef``, if that is set."""
    ref = inputs.cluster.spec.source.tls.secret_ref
    if ref is None:
        return []
    return [secret_volume("source-tls", ref.name, only=None if ref.ca_key is None else {"ca.crt": ref.ca_key})]


def _projection(secret: str, keys: Mapping[str, str]) -> Json:
    """`keys` are by file name. None is optional, so that a misspelt key stops a rolling update at its first pod."""
    return {"secret": {"name": secret, "items": [{"key": key, "path": path} for path, key in keys.items()]}}


def _annotation(volume: str) -> str:
    return f"kingbus.io/{volume}-username"
