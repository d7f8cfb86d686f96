"""Manifests that the CRD rejects, as (path, value, part of the error message)."""

from kingbus_operator.api.types import Json

UUID = "3E11FA47-71CA-11E1-9E33-C80AA9429562"
FILL = {"credentialsSecretRef": {"name": "mysql"}, "toolImage": "mysql"}
SOURCE: Json = {"endpoints": [{"host": "a"}], "credentialsSecretRef": {"name": "b"}}


def query_as(secret: str, users: int = 1) -> Json:
    """Return `spec.access` with users whose queryAs names this Secret."""
    account = {"user": "cdc", "passwordSecretRef": {"name": secret}}
    listed = [{"name": f"cdc{number}", "queryAs": account} for number in range(users)]
    return {"usersSecretRef": {"name": "orders-replicas"}, "users": listed}


def one_user(**fields: object) -> Json:
    """Return `spec.access` with a user that has these fields."""
    return {"usersSecretRef": {"name": "orders-replicas"}, "users": [{"name": "cdc", **fields}]}


INVALID_CREATES: list[tuple[str, object, str]] = [
    ("spec.access", one_user(tables={}), "tables needs include or exclude"),
    ("spec.access", one_user(tables=None), "a user has an empty or unknown field"),
    ("spec.access", one_user(table={"include": ["a.*"]}), "a user has an empty or unknown field"),
    ("spec.access", one_user(tables={"includes": ["a.*"], "exclude": ["b.*"]}), "tables has an empty or unknown field"),
    ("spec.access", one_user(tables={"include": None, "exclude": ["b.*"]}), "tables has an empty or unknown field"),
    ("spec.access", one_user(tables={"include": [], "exclude": ["b.*"]}), "should have at least 1 items"),
    ("spec.access", one_user(tables={"exclude": ["a.b, c"]}), "tables.exclude[0] in body should match"),
    ("spec.access", one_user(tables={"exclude": ["a.b"], "skipGtids": ["4294967296-1-1"]}), "skipGtids[0] in body"),
    ("spec.access", query_as("orders-cdc", 11), "at most 10 of access.users may have queryAs"),
    ("spec.access", query_as("orders-replicas"), "queryAs.passwordSecretRef must not be access.usersSecretRef"),
    ("spec.access", query_as("orders-source"), "queryAs must not use the Secret of the replication account"),
    (
        "spec",
        {
            "source": {**SOURCE, "failover": {"adminSecretRef": {"name": "admin"}}},
            "access": query_as("admin"),
            "storage": {"size": "50Gi"},
        },
        "queryAs must not use the Secret of the replication account or of the failover admin account",
    ),
    ("spec.source.standby", SOURCE, "source.standby needs source.failover.mode"),
    ("spec.source", {**SOURCE, "failover": {"mode": "Manual"}, "standby": SOURCE}, "one of the cluster's own servers"),
    ("spec.source.standby", {**SOURCE, "endpoints": []}, "source.standby.endpoints is empty"),
    ("spec.source.failover", {"autoFill": FILL}, "give the servers certificates from a CA"),
    (
        "spec",
        {"source": {**SOURCE, "getPublicKey": True, "failover": {"autoFill": FILL}}, "storage": {"size": "50Gi"}},
        "autoFill needs a user with which a filled server replicates",
    ),
    ("spec.source.failover", {"maxReadLag": "0s"}, "maxReadLag must be at least 1s"),
    ("spec.source.failover", {"stalledAfter": "0m4s"}, "stalledAfter must be at least 5s"),
    ("spec.source.failover", {"crashedAfter": "soon"}, "crashedAfter"),
    ("spec.source.failover", {"hostDownAfter": "1.9s"}, "hostDownAfter must be at least 2s"),
    ("spec.source.failover", {"candidates": [{"host": "db2", "priority": 1001}]}, "priority"),
    ("spec.replicas", 2, "replicas must be 1, 3, 5 or 7"),
    ("spec.replicas", 9, "replicas must be 1, 3, 5 or 7"),
    ("spec.replicas", 0, "replicas must be 1, 3, 5 or 7"),
    ("spec.source.endpoints", [], "name at least one host"),
    ("spec.source.endpoints", [{"host": "a"}, {"host": "a", "port": 3306}], "the same host and port twice"),
    ("spec.source.tls", {"mode": "VerifyCA"}, "set secretRef to a Secret with the key ca.crt"),
    ("spec.source.tls", {"mode": "VerifyIdentity"}, "set secretRef to a Secret with the key ca.crt"),
    ("spec.source.tls", {"mode": "Disabled", "secretRef": {"name": "a"}}, "choose another mode, or remove secretRef"),
    ("spec.source.tls", {"secretRef": {"name": "a", "caKey": "ca.crt"}}, "this mode verifies no certificate"),
    ("spec.source.credentialsSecretRef", {"name": "a", "username": "b", "usernameKey": "c"}, "exclude each other"),
    ("spec.source.credentialsSecretRef", {"name": "a", "username": "b\nc"}, "credentialsSecretRef.username"),
    ("spec.source.credentialsSecretRef", {"name": "a", "passwordKey": "../b"}, "credentialsSecretRef.passwordKey"),
    ("spec.source.publicKeys", ["-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----"], "publicKeys[0]"),
    ("spec.source.compression", [], "list the allowed algorithms"),
    ("spec.source.compression", ["zlib", "zlib"], "name each once, the preferred first"),
    ("spec.source.compression", ["lz4"], 'supported values: "zlib", "zstd", "uncompressed"'),
    ("spec.source.start", {"from": "GtidSet"}, "from GtidSet needs gtidSet"),
    ("spec.source.start", {"from": "Current", "gtidSet": "0-1-5"}, "gtidSet needs from GtidSet"),
    ("spec.source.start", {"from": "GtidSet", "gtidSet": "everything"}, "is not a GTID set"),
    (
        "spec.source",
        {**SOURCE, "flavor": "MariaDB", "start": {"from": "GtidSet", "gtidSet": f"{UUID}:1-5"}},
        "does not match source.flavor",
    ),
    ("spec.storage.retention", {"maxBytes": "100Mi"}, "set at least 256Mi"),
    ("spec.storage.retention", {"maxAge": "0d"}, "set for example 7d"),
    (
        "spec",
        {
            "source": {**SOURCE, "serverId": 7},
            "access": {"usersSecretRef": {"name": "orders-replicas"}, "serverId": 7},
            "storage": {"size": "50Gi"},
        },
        "source.serverId and access.serverId must differ",
    ),
    ("spec.access.tls", {"secretRef": {"name": "a"}, "issuerRef": {"name": "b"}}, "exclude each other"),
    ("spec.storage.retention", {"maxBytes": "50Gi"}, "storage.retention.maxBytes must be less than storage.size"),
    ("spec.storage.retention", {"maxBytes": "60G"}, "80% of the size is a good value"),
    ("spec.storage.size", "512Mi", "set at least 1Gi"),
    ("spec.archive", {"url": "s3://binlogs/a", "interval": "0s"}, "between 1s and 24h"),
    ("spec.archive", {"url": "s3://binlogs/a", "interval": "2d"}, "between 1s and 24h"),
    ("spec.archive", {"url": "https://minio:9000/binlogs"}, "spec.archive.url"),
    ("spec.bootstrap", {"archive": {}}, "bootstrap.archive needs spec.archive"),
    ("spec.podLabels", {"kingbus.io/role": "leader"}, "use names of your own"),
    ("spec.podLabels", {"app.kubernetes.io/name": "other"}, "use names of your own"),
    ("spec.networkPolicy", {"from": [{"podSelector": {}}]}, "from applies only to mode Restricted"),
    ("spec.monitoring.labels", {"app.kubernetes.io/instance": "other"}, "let Prometheus select by another label"),
    ("metadata.name", "a" * 41, "metadata.name must be at most 40"),
    ("metadata.name", "1st", "metadata.name must be at most 40"),
    ("spec.source.tls", {"mode": "Sometimes"}, 'supported values: "Disabled", "Preferred"'),
    ("spec.storage.retention", {"maxAge": "a week"}, "spec.storage.retention.maxAge"),
    ("spec.storage.size", "big", "spec.storage.size"),
    ("spec.source.endpoints", [{"host": "a:3306"}], "spec.source.endpoints[0].host"),
    ("spec.source.endpoints", [{"host": "a", "port": 0}], "spec.source.endpoints[0].port"),
    ("spec.source.credentialsSecretRef", None, "spec.source.credentialsSecretRef"),
    ("spec.storage", None, "spec.storage"),
]
INVALID_UPDATES: list[tuple[str, object, str]] = [
    ("spec.storage.storageClassName", "slow", "storageClassName cannot change"),
    ("spec.storage.storageClassName", None, "storageClassName cannot change"),
    ("spec.storage.size", "40Gi", "storage.size cannot shrink"),
    ("spec.source.start", {"from": "Current"}, "create a new BinlogCluster to start from another position"),
    ("spec.source.flavor", "MariaDB", "source.flavor cannot change between MySQL and MariaDB"),
    ("spec.replicas", 4, "replicas must be 1, 3, 5 or 7"),
]
