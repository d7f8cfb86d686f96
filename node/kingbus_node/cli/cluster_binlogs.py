"""Reads a cluster's binlogs through the admin API, for the commands that fill a server. Needs the ``node`` extra."""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from urllib.parse import urlencode

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient, binlog_path
from kingbus_node.api.connection import AdminError, NoResponseError
from kingbus_node.binlog.constants import BINLOG_MAGIC
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import CHUNK, EventBlock
from kingbus_node.cli.output import field, items
from kingbus_node.jobs.copies.cluster_binlogs import ClusterBinlogs


class ApiBinlogs(ClusterBinlogs):
    """Methods raise ClickException."""

    def __init__(self, client: AdminClient) -> None:
        self._client = client

    def files(self) -> list[str]:
        return [str(field(file, "name")) for file in items(self._client.get("/v1/binlogs", COMMAND_TIMEOUT))]

    def find(self, gtid: str) -> FilePosition | None:
        try:
            found = self._client.get(f"/v1/binlogs/find?{urlencode({'gtid': gtid})}", COMMAND_TIMEOUT)
        except NoResponseError:
            raise
        except (click.ClickException, AdminError):
            return None
        return FilePosition(str(field(found, "file")), int(str(field(found, "position"))))

    def read(self, start: FilePosition) -> Generator[bytes | EventBlock]:
        with self._client.stream(binlog_path(*start), COMMAND_TIMEOUT) as read:
            read(len(BINLOG_MAGIC))
            yield from iter(partial(read, CHUNK), b"")
