"""Reads a cluster's binlogs for ``kingbus binlogs search`` and ``undo``. The node only sends files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import dropwhile
from typing import Final

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient, binlog_path
from kingbus_node.api.connection import AdminError, NoResponseError
from kingbus_node.binlog.commit_time import SECOND
from kingbus_node.binlog.constants import BINLOG_MAGIC, FIRST_POSITION
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import CHUNK
from kingbus_node.cli.output import field, items, text
from kingbus_node.jobs.recovery.search.model import Gap, IncompleteError, Run

_MAX_FAILURES: Final = 3  # of consecutive files; more suggest that the node or its object store is down


class ClusterBinlogs:
    """The binlogs that a node serves, also those that have left its disk. Raises ClickException."""

    def __init__(self, client: AdminClient) -> None:
        self._client = client
        self.starts_at_oldest = False
        self._error = ""

    def read(self, since: int | None) -> Iterator[Run | Gap]:
        """Yield the binlogs from `since` (Unix microseconds), or a little earlier, to the last committed event."""
        found = None if since is None else self._find(since // SECOND)
        listed = items(self._client.get("/v1/binlogs", COMMAND_TIMEOUT))  # second, so that it has the found file
        files = list(dropwhile(lambda file: field(file, "name") != field(found, "file"), listed))
        position = field(found, "position")
        if not files or not isinstance(position, int):
            files, position = (
                list(dropwhile(lambda file: _is_before(field(file, "last_time"), since), listed)),
                FIRST_POSITION,
            )
        begins = field(listed[0], "first_time") if listed else None
        self.starts_at_oldest = len(files) == len(listed) and not (
            since is not None and isinstance(begins, int) and begins * SECOND <= since
        )
        yield from self._read_files(files, position, since)

    def read_from(self, start: FilePosition, since: int) -> Iterator[Run | Gap]:
        """Yield the binlogs from the transaction at `start`, which was committed at `since` or later."""
        listed = items(self._client.get("/v1/binlogs", COMMAND_TIMEOUT))
        files = list(dropwhile(lambda file: field(file, "name") != start.file, listed))
        if not files:
            yield Gap(f"{start.file} has been purged")
        yield from self._read_files(files, start.offset, since)

    def _read_files(self, files: Sequence[object], position: int, since: int | None) -> Iterator[Run | Gap]:
        failures = 0
        for file in files:
            name = text(field(file, "name"))
            if field(file, "gap") and not _is_before(field(file, "gap_time"), since):
                yield Gap(f"before or in {name}, {field(file, 'gap')}", is_placed=False)
            self._error = ""
            yield Run(name, position, self._download(name, position))
            position, failures = FIRST_POSITION, failures + 1 if self._error else 0
            if failures == _MAX_FAILURES:
                raise click.ClickException(
                    f"cannot read {name} or the files before it, so the search stopped there: {self._error}"
                )
            if self._error:
                yield Gap(f"cannot read all of {name}: {self._error}", is_temporary=True)

    def _find(self, second: int) -> object:
        """Return the first transaction from `second` on; None if that is before or after all binlogs."""
        try:
            return self._client.get(f"/v1/binlogs/find?time={second}", COMMAND_TIMEOUT)
        except NoResponseError:
            raise
        except (click.ClickException, AdminError):
            return None  # any other reason, such as a wrong token, stops the next request too

    def _download(self, name: str, position: int) -> Iterator[bytes]:
        try:
            with self._client.stream(binlog_path(name, position), COMMAND_TIMEOUT) as read:
                if read(len(BINLOG_MAGIC)) != BINLOG_MAGIC:
                    raise click.ClickException(f"{self._client.url} sent something else than a binlog file")
                while chunk := read(CHUNK):
                    yield chunk
        except (click.ClickException, AdminError) as error:
            self._error = str(error)
            raise IncompleteError from error


def _is_before(second: object, since: int | None) -> bool:
    return since is not None and isinstance(second, int) and second < since // SECOND
