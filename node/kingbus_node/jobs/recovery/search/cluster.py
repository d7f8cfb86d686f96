"""Reads a cluster's binlogs for a search or an undo. The node only sends files."""

from collections.abc import Iterable, Iterator
from itertools import chain, dropwhile
from typing import Final

from kingbus_node.api.binlogs import Binlog, BinlogPosition
from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AccessDeniedError, AdminError, NoResponseError
from kingbus_node.binlog.commit_time import SECOND
from kingbus_node.binlog.constants import BINLOG_MAGIC, FIRST_POSITION
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import CHUNK
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.recovery.search.model import Gap, IncompleteError, Run
from kingbus_node.util.problems import Message, Text

_MAX_FAILURES: Final = 3  # of consecutive files; more suggest that the node or its object store is down


class ServedBinlogs:
    """The binlogs that a node serves, also those that have left its disk. Raises AdminError and OperationError.

    :ivar starts_at_oldest: the last `read` has begun with the oldest file, because it was asked for an earlier time or
        for all
    """

    def __init__(self, client: AdminClient) -> None:
        self._client = client
        self.starts_at_oldest = False
        self._error: Text = ""  # why the download of the current file has failed

    def read(self, since: int | None) -> Iterator[Run | Gap]:
        """Yield the binlogs from `since` (Unix microseconds), or a little earlier, to the last committed event."""
        found = None if since is None else self._find(since // SECOND)
        files = self._client.binlogs_from(time=None if since is None else max(0, since // SECOND))
        if (first := next(files, None)) is None:  # the cluster has no binlogs yet
            return
        # Only the oldest file can be listed first although it begins after `since`.
        begins_after_since = since is None or first.first_time is None or since < first.first_time * SECOND
        self.starts_at_oldest = begins_after_since and (found is None or found.file == first.name)
        # Nothing is found without a time, or for one before or after all binlogs. Whole files are then read.
        if found is not None:
            yield from self.read_from(FilePosition(found.file, found.position), since)
        else:
            files = dropwhile(lambda file: _is_before(file.last_time, since), chain([first], files))
            yield from self._read_files(files, FIRST_POSITION, since)

    def read_from(self, start: FilePosition, since: int | None) -> Iterator[Run | Gap]:
        """Yield the binlogs from the transaction at `start`, which was committed at `since` or later."""
        files = self._client.binlogs_from(start.file)
        if (first := next(files, None)) is None:
            yield Gap(f"{start.file} has been purged")
        else:
            yield from self._read_files(chain([first], files), start.offset, since)

    def _read_files(self, files: Iterable[Binlog], position: int, since: int | None) -> Iterator[Run | Gap]:
        """Yield a run for each file, the first from `position` on. Yield a gap for a recorded one, or a failed
        download.
        """
        failures = 0
        for file in files:
            # The cluster has recorded that transactions are missing there. That matters unless it was before `since`.
            if file.gap and not _is_before(file.gap_time, since):
                yield Gap(f"before or in {file.name}, {file.gap}", is_placed=False)
            self._error = ""
            yield Run(file.name, position, self._download(file.name, position))
            position = FIRST_POSITION
            failures = failures + 1 if self._error else 0
            if failures == _MAX_FAILURES:
                raise OperationError(
                    f"cannot read {file.name} or the files before it, so the search stopped there",
                    Reason.BINLOGS,
                    cause=self._error,
                )
            if self._error:
                yield Gap(Message(f"cannot read all of {file.name}: ", self._error), is_temporary=True)

    def _find(self, second: int) -> BinlogPosition | None:
        """Return the first transaction from `second` on; None if that is before or after all binlogs."""
        try:
            return self._client.find_time(second)
        except NoResponseError, AccessDeniedError:  # these are failures of the request, and no answer about the time
            raise
        except AdminError:  # the node has answered, and has no position for that time
            return None

    def _download(self, name: str, position: int) -> Iterator[bytes]:
        """Yield a file's events from `position` on, in chunks. If that fails, note why and raise IncompleteError."""
        try:
            with self._client.download_binlog(name, position) as read:
                if read(len(BINLOG_MAGIC)) != BINLOG_MAGIC:
                    raise AdminError(f"{self._client.url} sent something else than a binlog file")
                while chunk := read(CHUNK):
                    yield chunk
        except AccessDeniedError:  # the next file would be denied too, so this is no gap
            raise
        except AdminError as error:
            self._error = Message(error)
            raise IncompleteError from error


def _is_before(second: int | None, since: int | None) -> bool:
    """Return whether a Unix second is known to end before `since`, which is in microseconds."""
    return since is not None and second is not None and second < since // SECOND
