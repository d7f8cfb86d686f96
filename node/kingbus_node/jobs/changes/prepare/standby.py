"""Tells whether a cluster is, or will be, a standby, and refuses servers that a standby cannot use.

Only a running cluster knows that for sure, because its files keep ``source.standby`` after the takeover.
"""

import contextlib
from collections.abc import Sequence

from kingbus_node.api.client import AdminClient
from kingbus_node.api.cluster import Status
from kingbus_node.api.connection import DEFAULT_URL, AdminError
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.databases import is_empty, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files import kubernetes
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles
from kingbus_node.util.listing import list_some
from kingbus_node.util.suggestions import shell_words


def refuse_options(files: ClusterFiles, request: PrepareRequest) -> None:
    """Raise OperationError for options that do not go with ``--standby-of``."""
    if request.kubernetes or kubernetes.has_manifests(files.directory):
        raise OperationError(
            "--standby-of is for a cluster on hosts",
            Reason.REQUEST,
            advice="On Kubernetes, name the source in spec.source.standby, or in the chart's values",
        )
    own = {request.source, *request.candidates, *(files.config.source.servers if files.exists else ())}
    if shared := [str(address) for address in request.standby_of if address in own]:
        raise OperationError(
            f"--standby-of names {', '.join(shared)}, which is one of the cluster's own servers. Nothing was changed",
            Reason.IN_USE,
            advice="Name only new, empty servers as SOURCE and with --candidate",
        )


def is_standby(
    client: AdminClient, files: ClusterFiles, request: PrepareRequest, servers: Sequence[ServerPlan]
) -> bool:
    """Return whether none of the `servers` is the cluster's source. Raises OperationError and ServerError."""
    if request.only_candidates:
        return True
    if not files.exists:
        return bool(request.standby_of)
    settings = files.config.source
    if not request.standby_of and not settings.standby.endpoints:
        return False
    reader = read_user(settings)
    if any(reader in server.readers() for server in servers):
        return False
    if (status := _own_status(client, request)) is not None:
        return status.is_standby
    # If these nodes have never run, the new section would make them a standby, although they have a source.
    if files.hosts and not settings.standby.endpoints:
        raise OperationError(
            f"the cluster of {files.home / CONFIGURATION} has its own source, and is not running. Nothing was changed",
            Reason.BUSY,
            advice=f"Start it, and run `. {shell_words(files.directory / 'env')}`. For a new standby, choose another "
            "directory with --to",
        )
    return True


def _own_status(client: AdminClient, request: PrepareRequest) -> Status | None:
    """Return the status of the cluster at ``--admin``, unless the user has named none, or another one."""
    if client.url != DEFAULT_URL:
        with contextlib.suppress(AdminError):
            status = client.status()
            if status.config is not None and str(request.source) in status.config.servers:
                return status
    return None


def refuse_used(server: ServerPlan) -> None:
    """Raise OperationError unless a standby's new server is empty, and part of no replication. Raises ServerError."""
    if server.channels:
        why = f"replicates from {server.channels[0].address}"
    elif not is_empty(server.session):
        why = f"has data, in {list_some(list_databases(server.session), 3)}"
    elif readers := server.readers():
        why = f"has replicas ({', '.join(readers)})"
    else:
        return
    raise OperationError(
        f"{server.address} {why}, but a standby's servers must be empty at first. Nothing was changed",
        Reason.NOT_EMPTY,
        advice="Check its address. The server that has the data goes after --standby-of",
    )
