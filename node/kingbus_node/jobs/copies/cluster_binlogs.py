"""Reads the binlogs of a running cluster through the admin API."""

from collections.abc import Generator, Iterator
from functools import partial

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AccessDeniedError, RefusedError
from kingbus_node.binlog.constants import BINLOG_MAGIC, HEADER_LENGTH
from kingbus_node.binlog.event import EventHeader
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import CHUNK, EventBlock


class ApiBinlogs:
    """The files that the nodes serve. Methods raise AdminError."""

    def __init__(self, client: AdminClient) -> None:
        self._client = client

    def files(self, first: str | None = None) -> Iterator[str]:
        """Yield their names in order, from `first` on or else from the oldest."""
        return (file.name for file in self._client.binlogs_from(first))

    def find(self, gtid: str) -> FilePosition | None:
        """Return where a transaction starts, or None if no file has it."""
        try:
            found = self._client.find_gtid(gtid)
        except AccessDeniedError:
            # This kind of RefusedError is about the admin token, and says nothing about the transaction.
            raise
        except RefusedError:
            return None
        return FilePosition(found.file, found.position)

    def read(self, start: FilePosition) -> Generator[bytes | EventBlock]:
        """Yield a file's first event, and its events from `start` on."""
        with self._client.download_binlog(*start) as read:
            read(len(BINLOG_MAGIC))
            yield from iter(partial(read, CHUNK), b"")

    def read_from_gtid(self, gtid: MariadbGtid) -> Generator[bytes | EventBlock]:
        """Yield the events from a MariaDB transaction to the end of its file, or none if no file has it."""
        if (start := self.find(str(gtid))) is not None:
            yield from self.read(start)

    def read_created(self, position: FilePosition) -> int | None:
        """Return the Unix time at which a position's file was created, or None if the nodes do not serve that place."""
        try:
            with self._client.download_binlog(*position) as read:
                header = read(len(BINLOG_MAGIC) + HEADER_LENGTH).removeprefix(BINLOG_MAGIC)
        except AccessDeniedError:
            # This kind of RefusedError is about the admin token, and says nothing about the file.
            raise
        except RefusedError:
            return None
        return EventHeader.parse(header).timestamp if len(header) == HEADER_LENGTH else None
