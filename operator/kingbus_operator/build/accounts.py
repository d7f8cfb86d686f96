"""The volumes through which pods get the database accounts and the source's CA.

A Secret that another operator maintains also holds the root password, or a server's private key. So a reference that
names keys mounts only those, under the usual file names: the node's configuration is the same either way.
"""

from collections.abc import Mapping
from typing import Final

from kingbus_operator.api.types import AccountRef, Json, SourceTls
from kingbus_operator.build.common import SECRET_MODE, Inputs, secret_volume

PUBLIC_KEY: Final = "publicKey"
STANDBY_VOLUME: Final = "standby"


def node_accounts(inputs: Inputs) -> dict[str, AccountRef]:
    """Return the accounts that nodes use, by the name of their volume."""
    source = inputs.cluster.spec.source
    accounts = {"source": source.credentials_secret_ref}
    if source.is_routed and source.failover.admin_secret_ref is not None:
        accounts["source-admin"] = source.failover.admin_secret_ref
    return accounts


def standby_account(inputs: Inputs) -> dict[str, AccountRef]:
    """Return the account of ``source.standby`` by the name of its volume, if that is set."""
    standby = inputs.cluster.spec.source.standby
    return {} if standby is None else {STANDBY_VOLUME: standby.credentials_secret_ref}


def standby_volumes(inputs: Inputs) -> list[Json]:
    """Return the volumes of ``source.standby``. The pod needs the `username_annotations` of `standby_account`.

    They are optional, because the Secrets may be deleted together with the old source, and pods must still start.
    """
    standby = inputs.cluster.spec.source.standby
    if standby is None:
        return []
    account = account_volume(STANDBY_VOLUME, standby.credentials_secret_ref, optional=True)
    return [account, *_tls_volumes(f"{STANDBY_VOLUME}-tls", standby.tls, optional=True)]


def account_volume(volume: str, account: AccountRef, public_key: Json | None = None, *, optional: bool = False) -> Json:
    """Build the volume with an account's files. The pod needs the `username_annotations` of the same volume.

    `public_key`: the result of `public_key_projection`, if the volume is to have that file too.
    """
    if not account.names_keys:
        return secret_volume(volume, account.name, optional=optional)
    sources = [_projection(account.name, account.keys, optional=optional), *([public_key] if public_key else [])]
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
    return _tls_volumes("source-tls", inputs.cluster.spec.source.tls)


def _tls_volumes(volume: str, tls: SourceTls, *, optional: bool = False) -> list[Json]:
    ref = tls.secret_ref
    if ref is None:
        return []
    only = None if ref.ca_key is None else {"ca.crt": ref.ca_key}
    return [secret_volume(volume, ref.name, optional=optional, only=only)]


def _projection(secret: str, keys: Mapping[str, str], *, optional: bool = False) -> Json:
    """`keys` are by file name. Unless they are `optional`, a misspelt one stops a rolling update at its first pod."""
    source: Json = {"name": secret, "items": [{"key": key, "path": path} for path, key in keys.items()]}
    return {"secret": source | ({"optional": True} if optional else {})}


def _annotation(volume: str) -> str:
    return f"kingbus.io/{volume}-username"
