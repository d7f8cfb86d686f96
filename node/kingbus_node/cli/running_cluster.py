"""Reads a running cluster through the admin API, for the commands that prepare servers. Needs the ``node`` extra."""

from __future__ import annotations

from collections.abc import Sequence

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import DEFAULT_URL, AdminError
from kingbus_node.cli.output import field, items
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.jobs.changes.prepare.running_cluster import ClusterReader, RunningCluster
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.util.addresses import Address


class ApiLookup:
    """The `ClusterLookup` of the command line."""

    def __init__(self, client: AdminClient) -> None:
        self._client = client

    @property
    def is_named(self) -> bool:
        return self._client.url != DEFAULT_URL

    def read(self) -> RunningCluster:
        client = self._client
        try:
            view, serving = read_cluster(client), client.get("/v1/serving")
            status = client.get("/v1/status?all=true")
        except (click.ClickException, AdminError) as error:
            raise OperationError(str(error)) from error
        silent = [str(name) for name in items(field(status, "silent"))]
        return RunningCluster(view, _readers(status), silent, knows_rejoin=field(serving, "knows_rejoin") is True)


def _readers(status: object) -> Sequence[ClusterReader]:
    return [
        ClusterReader(
            id=str(field(replica, "id")),
            uuid=str(field(replica, "uuid") or "").lower(),
            user=str(field(replica, "user")),
            host=Address.parse(str(field(replica, "host"))).host,
            port=port if isinstance(port := field(replica, "report_port"), int) else None,
            is_connected=field(replica, "connected") is not False,
        )
        for replica in items(field(status, "replicas"))
    ]
