"""Sections of a BinlogCluster's spec that several tests use."""

ARCHIVE = {
    "url": "gs://binlogs/orders",
    "credentialsSecretRef": {"name": "account"},
    "encryption": {"keySecretRef": {"name": "keys"}},
}
BACKUPS = {"schedule": "@daily", "credentialsSecretRef": {"name": "dump"}}


def source(endpoint="db", others=None, **failover):
    failover = {"mode": "Manual", "candidates": [{"host": "db2"}], **failover}
    fields = {"endpoints": [{"host": endpoint}], "credentialsSecretRef": {"name": "s"}, "failover": failover}
    return fields | (others or {})
