"""The node's configuration file. All pods share it, and get their own settings from environment variables."""

from decimal import Decimal

import yaml

from kingbus_node.util.units import is_bare_m
from kingbus_operator.api.quantity import quantity
from kingbus_operator.api.types import Acknowledge, Endpoint, Json, Rejoin, SourceTls, TlsMode, User
from kingbus_operator.build.accounts import PUBLIC_KEY, STANDBY_VOLUME
from kingbus_operator.build.common import (
    ADMIN_PORT,
    CONFIG_DIR,
    DATA_DIR,
    MYSQL_PORT,
    RAFT_PORT,
    Inputs,
    digest,
    manifest,
)

FILE = "kingbus.yaml"
PUBLIC_KEYS = "source-keys.pem"
STANDBY_KEYS = "standby-keys.pem"
USERS = "users.yaml"
"""The users file, next to the password files. It is kept in a Secret, because writing to it can add users."""
QUERY_AS_DIR = ".query-as"
"""Subdirectory of the users directory with the source password of each user that has ``queryAs``. Nodes take every
other file in the users directory for a user, but skip names that start with a dot.
"""

_TLS_MODES = {
    TlsMode.DISABLED: "disabled",
    TlsMode.PREFERRED: "preferred",
    TlsMode.REQUIRED: "required",
    TlsMode.VERIFY_CA: "verify-ca",
    TlsMode.VERIFY_IDENTITY: "verify-identity",
}
_TABLES_DEFAULTS = {"views_and_triggers": True, "trust_statements": False}
_MIN_FREE = Decimal(64 * 1024**2)
_MIN_CACHE, _MAX_CACHE = Decimal(128 * 1024**2), Decimal(1024**3)


def configmap(inputs: Inputs) -> Json:
    data = {FILE: _yaml(node_config(inputs))}
    source = inputs.cluster.spec.source
    files = {PUBLIC_KEYS: source.public_keys, STANDBY_KEYS: source.standby and source.standby.public_keys}
    data |= {file: "".join(f"{key.strip()}\n" for key in keys) for file, keys in files.items() if keys}
    return manifest(inputs, "v1", "ConfigMap", inputs.names.config, data=data)


def users_file(inputs: Inputs) -> str:
    return _yaml([_user(inputs, user) for user in inputs.cluster.spec.access.users])


def _user(inputs: Inputs, user: User) -> Json:
    """Build an item of the users file."""
    item: Json = {
        "user": user.name,
        "password_file": f".{user.name}" if user.name in inputs.dotted_users else user.name,
        "privileges": [str(privilege) for privilege in user.privileges],
        "require_tls": user.require_tls,
    }
    if user.name in inputs.lost_filters:
        return item | {"privileges": []}  # without an item, it could replicate
    if user.query_as is not None and user.name not in inputs.query_as_disabled:
        is_mounted = user.name in inputs.cluster.spec.access.mounted_query_accounts
        file = f"{QUERY_AS_DIR}/{user.name}" if is_mounted else user.query_as.password_key
        item["query_as"] = {"user": user.query_as.user, "password_file": file}
    if user.tables is not None:
        given = user.tables.model_dump(exclude_none=True)
        item["tables"] = {key: value for key, value in given.items() if value is not _TABLES_DEFAULTS.get(key)}
    if user.uncompress_events:
        item["uncompress_events"] = True
    if user.keep_table_ids:
        item["keep_table_ids"] = True
    return item


def _yaml(value: object) -> str:
    return yaml.dump(value, Dumper=yaml.CSafeDumper, sort_keys=False, width=120)


def config_digest(inputs: Inputs) -> str:
    """Return a digest of the settings that must reach the nodes' own file: by a restart, or else by a reload.

    Most of ``source`` only seeds the cluster metadata, and needs no restart; neither does a membership change. File
    names do, and so does ``tls.mode``, because a node accepts no weaker mode than its own. With verify-identity or
    ``get_public_key``, a node sends the password only to addresses in its own file, so the endpoints count too. That
    holds even with a public key, which is not used within TLS.
    """
    config = node_config(inputs)
    source = config["source"]
    raft = config["raft"]
    assert isinstance(source, dict)
    assert isinstance(raft, dict)
    files = {key: value for key, value in source.items() if key.endswith("_file")}
    if inputs.cluster.spec.source.trusts_by_address:
        files["endpoints"] = source["endpoints"]
    files |= {key: source[key] for key in ("failover", "standby", "acknowledge", "get_public_key") if key in source}
    raft = raft | {"join": True}  # it is in the digests of running pods, which would otherwise restart
    return digest({**config, "raft": raft, "source": {**files, "tls": source["tls"]}})


def source_settings(inputs: Inputs) -> Json:
    """Return the changeable source settings of the cluster metadata, as a body for ``PUT /v1/source``."""
    source = _source(inputs)
    tls = source["tls"]
    assert isinstance(tls, dict)
    kept: Json = {key: source[key] for key in ("flavor", "server_id", "semi_sync", "compression")}
    return {**kept, "tls": {"mode": tls["mode"]}}


def node_config(inputs: Inputs) -> Json:
    """Build the configuration for ``kingbus node --config``. See docs/reference/configuration.md.

    Nodes of the previous release reject unknown keys, and read this file too while an update is deferred or
    ``spec.image`` names that release. So unused settings are left out. That also keeps the file's digest, and with it
    the pods, the same across releases.
    """
    spec = inputs.cluster.spec
    tls = f"{CONFIG_DIR}/tls"
    access = f"{CONFIG_DIR}/access-tls" if uses_access_certificate(inputs) else tls
    serve: Json = {
        "listen": f"{inputs.listen_host}:{MYSQL_PORT}",
        "server_id": inputs.cluster.server_ids[1],
        "users_file": f"{CONFIG_DIR}/users",
        "tls": {"cert": f"{access}/tls.crt", "key": f"{access}/tls.key", "require": spec.access.tls.require},
    }
    size = quantity(spec.storage.size)
    retention = spec.storage.retention
    keep_for = _with_clear_minutes(retention.keep_for_replicas_for)
    return {
        "node": {"data_dir": DATA_DIR},
        "raft": {
            "listen": f"{inputs.listen_host}:{RAFT_PORT}",
            "tls": {"ca": f"{tls}/ca.crt", "cert": f"{tls}/tls.crt", "key": f"{tls}/tls.key"},
        },
        "serve": serve,
        "source": _source(inputs),
        "storage": {
            "retention": {
                "max_age": _with_clear_minutes(retention.max_age),
                "max_bytes": int(quantity(retention.max_bytes) if retention.max_bytes else size * 4 / 5),
                "keep_for_replicas": retention.keep_for_replicas,
                **({"keep_for_replicas_for": keep_for} if keep_for else {}),
            },
            # 5% of the volume: a fixed amount would be too little on a large one and too much on a small one.
            "min_free_bytes": int(max(_MIN_FREE, size / 20)),
            **({"encrypted_volume": True} if spec.storage.encrypted_volume else {}),
        },
        **_archive(inputs),
        "admin": {
            "listen": f"{inputs.listen_host}:{ADMIN_PORT}",
            "token_file": f"{CONFIG_DIR}/admin/token",
            "tls": {"ca": f"{tls}/ca.crt", "cert": f"{tls}/tls.crt", "key": f"{tls}/tls.key"},
        },
        "log": {"format": "json"},
    }


def _archive(inputs: Inputs) -> Json:
    """Return the node configuration's ``archive`` section, or {} without an archive."""
    archive = inputs.cluster.spec.archive
    if archive is None:
        return {}
    # The cache must fit next to the retained log and the minimum free space.
    cache = min(_MAX_CACHE, max(_MIN_CACHE, quantity(inputs.cluster.spec.storage.size) / 10))
    result: Json = {"url": archive.url, "interval": archive.interval, "cache": int(cache)}
    if archive.endpoint is not None:
        result["endpoint"] = archive.endpoint
    if archive.region is not None:
        result["region"] = archive.region
    if archive.tls is not None:
        result["tls"] = {"ca": f"{CONFIG_DIR}/archive-tls/ca.crt"}
    if archive.credentials_secret_ref is not None:
        result["credentials_file"] = f"{CONFIG_DIR}/archive/credentials"
    if archive.encryption is not None:
        result["encryption"] = {"key_file": f"{CONFIG_DIR}/archive-keys/keys"}
    return {"archive": result}


def source_tls(inputs: Inputs) -> dict[str, str]:
    """Return the node configuration's ``source.tls``."""
    return _tls(inputs.cluster.spec.source.tls, "source-tls", has_certificate=inputs.source_certificate)


def _tls(wanted: SourceTls, volume: str, *, has_certificate: bool) -> dict[str, str]:
    tls = {"mode": _TLS_MODES[wanted.mode]}
    if wanted.secret_ref is not None:
        directory = f"{CONFIG_DIR}/{volume}"
        if wanted.mode in (TlsMode.VERIFY_CA, TlsMode.VERIFY_IDENTITY):
            tls["ca"] = f"{directory}/ca.crt"
        if has_certificate:
            tls |= {"cert": f"{directory}/tls.crt", "key": f"{directory}/tls.key"}
    return tls


def public_key_file(inputs: Inputs, account_volume: str) -> str | None:
    """Return the file with the source's public keys, in a pod that has its account in this volume."""
    if inputs.cluster.spec.source.public_keys:
        return f"{CONFIG_DIR}/config/{PUBLIC_KEYS}"
    return f"{CONFIG_DIR}/{account_volume}/{PUBLIC_KEY}" if inputs.source_key else None


def _source(inputs: Inputs) -> Json:
    source = inputs.cluster.spec.source
    start = source.start
    failover: Json = {}
    if source.is_routed:
        failover = {
            "mode": source.failover.mode.lower(),
            "candidates": [address(endpoint) for endpoint in source.failover.candidates],
            "after": source.failover.after,
        }
        promotable = (*source.endpoints, *source.failover.candidates)
        optional: Json = {
            "priorities": {address(one): one.priority for one in promotable if one.priority is not None} or None,
            "manual_only": [address(one) for one in promotable if one.manual_only] or None,
            "crashed_after": source.failover.crashed_after,
            "host_down_after": source.failover.host_down_after,
            "stalled_after": source.failover.stalled_after,
            "purge_binlogs": source.failover.purge_binlogs and int(quantity(source.failover.purge_binlogs)),
            "read_replicas": [address(endpoint) for endpoint in source.failover.read_replicas or ()] or None,
            "max_read_lag": source.failover.max_read_lag,
            "read_from_source": source.failover.read_from_source,
            "compare_every": source.failover.compare_every,
            "accept_differences": source.failover.accept_differences or None,
        }
        failover |= {key: value for key, value in optional.items() if value is not None}
        if source.failover.rejoin is not Rejoin.MANUAL:
            failover["rejoin"] = source.failover.rejoin.lower()
        has_admin = source.failover.admin_secret_ref is not None
        if has_admin or not source.has_failover:  # without failover, a node polls only if it is given an account
            directory = f"{CONFIG_DIR}/{'source-admin' if has_admin else 'source'}"
            failover |= {"admin_user_file": f"{directory}/username", "admin_password_file": f"{directory}/password"}
    key_file = public_key_file(inputs, "source")
    return {
        "endpoints": [address(endpoint) for endpoint in source.endpoints],
        "flavor": source.flavor.lower(),
        "user_file": f"{CONFIG_DIR}/source/username",
        "password_file": f"{CONFIG_DIR}/source/password",
        **({"public_key_file": key_file} if key_file else {}),
        **({"get_public_key": True} if source.get_public_key else {}),
        "server_id": inputs.cluster.server_ids[0],
        "semi_sync": source.semi_sync,
        **({"acknowledge": "always"} if source.acknowledge is Acknowledge.ALWAYS else {}),
        "compression": [str(item) for item in source.compression],
        "tls": source_tls(inputs),
        "start": start.gtid_set or start.position or start.from_.value.lower(),
        **({"failover": failover} if failover else {}),
        **_standby(inputs),
    }


def _standby(inputs: Inputs) -> Json:
    """Return the key ``standby`` of the section ``source``, or {} if it is not used."""
    standby = inputs.cluster.spec.source.standby
    if standby is None:
        return {}
    section: Json = {
        "endpoints": [address(endpoint) for endpoint in standby.endpoints],
        "user_file": f"{CONFIG_DIR}/{STANDBY_VOLUME}/username",
        "password_file": f"{CONFIG_DIR}/{STANDBY_VOLUME}/password",
        **({"public_key_file": f"{CONFIG_DIR}/config/{STANDBY_KEYS}"} if standby.public_keys else {}),
        "get_public_key": standby.get_public_key,
        "tls": _tls(standby.tls, f"{STANDBY_VOLUME}-tls", has_certificate=inputs.standby_certificate),
        "take_over": standby.take_over,
    }
    return {"standby": section}


def _with_clear_minutes(duration: str | None) -> str | None:
    """Spell out a lone ``m``, which in Kubernetes means minutes, and which a node refuses in a retention time."""
    return f"{duration}in" if duration and is_bare_m(duration) else duration


def address(endpoint: Endpoint) -> str:
    return f"[{endpoint.host}]:{endpoint.port}" if ":" in endpoint.host else f"{endpoint.host}:{endpoint.port}"


def uses_access_certificate(inputs: Inputs) -> bool:
    """Return whether replicas see a certificate that is not from the operator's CA."""
    tls = inputs.cluster.spec.access.tls
    return tls.secret_ref is not None or tls.issuer_ref is not None
