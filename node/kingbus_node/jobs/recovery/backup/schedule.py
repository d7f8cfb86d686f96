"""Decides whether a scheduled backup is due, which host takes it, and into which archive."""

import json
import time
from typing import Final

from kingbus_node.admin.status import admin_url
from kingbus_node.api.client import AdminClient
from kingbus_node.archive.backups import Backup, BackupStore, new_backup_id
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.usable_backups import BackupState, list_backups
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.recovery.backup.create import BackupRequest
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

_ELECTION_WAIT: Final = 60.0
_EARLY: Final = 0.05  # of a period. Without it, a nightly job would find last week's dump a few seconds too young


def recent_backup(catalog: ArchiveCatalog, request: BackupRequest, period: float) -> Backup | None:
    """Return the newest usable backup of the requested kind from the last `period` seconds. Raises StoreError."""
    oldest = new_backup_id(max(0.0, time.time() - period * (1 - _EARLY)))  # ids sort by time
    ids = [key for key in BackupStore(catalog.bucket, catalog.keys).ids() if key > oldest]
    usable = (item.backup for item in reversed(list_backups(catalog, ids=ids)) if item.state is BackupState.USABLE)
    return next((backup for backup in usable if backup is not None and backup.kind is request.kind), None)


def own_client(config: Config) -> AdminClient:
    """Return a client for the node with this configuration, on its own host."""
    admin = config.admin
    # An admin API that listens on loopback has no URL for other machines, but this host can reach it.
    url = admin_url(config, admin.listen) or f"{'http' if admin.tls.cert is None else 'https'}://{admin.listen}"
    return AdminClient([url], admin.token_file, admin.tls.ca)


def find_archive(client: AdminClient) -> str | None:
    """Return the name of the archive to which a cluster uploads, if there is one. Raises AdminError."""
    stored = LogState.from_json(json.loads(client.serving().log)).metadata.archive
    # `foreign` means that the cluster has found another history at its archive's URL, and stores nothing there.
    return None if stored is None or stored.foreign else stored.parts[-1].name


def find_leader(client: AdminClient) -> str:
    """Return the leader's name, after an election if need be. Raises OperationError and AdminError."""
    for _ in polling(_ELECTION_WAIT, 1.0):
        status = client.status(local=True)
        if status.quorum and status.leader is not None:
            return status.leader
    raise OperationError(
        "this host's node knows no leader, so it takes no backup",
        Reason.CLUSTER,
        advice=Message("See ", suggest("status")),
    )
