"""The cluster's whole log for an undo: the files that the nodes serve, and before them those that only the archive has.

Nodes purge whole files, oldest first, and the archive has the same names and positions. So the two parts join at the
start of the nodes' oldest file.

A `Run` is consecutive events of one file, and a `Gap` a place at which events are missing or cannot be read. The
archive stores the entries of the cluster's log, each of which can have several transactions.
"""

from collections.abc import Generator, Iterable, Iterator
from contextlib import suppress
from functools import cached_property

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.commit_time import SECOND
from kingbus_node.binlog.constants import FIRST_POSITION, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import EventBlock, LargeEvent, end_position
from kingbus_node.binlog.wanted import WantedRanges, WantedSet
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import head_and_size, single_events
from kingbus_node.jobs.recovery.restore.target import RestoreTarget, TargetResolver
from kingbus_node.jobs.recovery.search.archive import ArchivedBinlogs
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.model import Gap, IncompleteError, Run
from kingbus_node.store.errors import RestoreError
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


class ClusterLog(ServedBinlogs):
    """Reads the cluster's binlogs from the nodes, and opens the archive only for the files that they have purged.

    Methods also raise CannotUndoError, ConfigError and StoreError.
    """

    def __init__(self, context: JobContext, cluster: ClusterView) -> None:
        super().__init__(context.client)
        self._context = context
        self._cluster = cluster
        self._file: _ArchivedFile | None = None  # the one that was read last
        self._is_served: dict[str, bool] = {}  # by file

    @cached_property
    def archive(self) -> ArchiveCatalog:
        """The archive that this cluster writes."""
        own = self._cluster.state.metadata.archive
        # No archive is set up, or the nodes have not begun to write one.
        if not own or not own.parts:
            raise OperationError(
                "the cluster has no archive", Reason.BACKUP, advice="see docs/tasks/set-up-the-archive.md"
            )
        name = own.parts[-1].name
        if self._context.archive_name not in (None, name):
            raise OperationError(f"the cluster's archive is {name}", Reason.BACKUP, advice="Leave out --archive")
        # The nodes have found another history's binlogs at this URL, and store nothing there any more.
        if own.foreign is not None:
            advice = Message("see ", suggest("archive status"))
            raise OperationError(f"{own.foreign} has another history", Reason.BACKUP, advice=advice)
        return open_archive(self._context.archive_config.archive, name)

    def find(self, gtid: str) -> FilePosition | None:
        """Return where a transaction starts, or None if the cluster has never had it."""
        cluster = self._cluster
        if (start := cluster.binlogs.find(gtid)) is not None:
            return start
        wanted = WantedRanges(gtid) if cluster.flavor is Flavor.MARIADB else WantedSet(gtid)
        executed = str(cluster.executed)
        purged = str(cluster.state.purged or "")
        # Leave the archive alone if the GTID is not among the purged ones, so that the nodes would have found it, or if
        # the cluster has never had it at all.
        if not wanted.are_outside(executed, purged) or wanted.are_outside(executed, ""):
            return None
        first = next(self._read_archive(RestoreTarget(gtid=gtid, before=True)), None)
        # The archive may have a gap at that place, or end there.
        return FilePosition(first.file, first.position) if isinstance(first, Run) else None

    def can_start(self, place: FilePosition) -> bool:
        """Return whether `read_file` may be tried with a position that the user has typed.

        The nodes refuse a position at which no download can start. One in a purged file is judged only when it is read.
        """
        return self._is_purged(place) or self._cluster.binlogs.read_created(place) is not None

    def read_file(self, start: FilePosition) -> Generator[bytes | EventBlock]:
        """Yield a file's first event, and its events from `start` on. Ascending starts are cheapest."""
        if not self._is_purged(start):
            yield from self._cluster.binlogs.read(start)
            return
        # The open file can only be read forwards.
        if self._file is None or not self._file.is_before(start):
            runs = self._read_archive(RestoreTarget(position=start))
            head = self._read_archive(RestoreTarget(position=start._replace(offset=FIRST_POSITION)))
            self._file = _ArchivedFile(start.file, head, runs)
        yield from self._file.read(start.offset)

    def read(self, since: int | None) -> Iterator[Run | Gap]:
        """Yield the binlogs from `since` (Unix microseconds) on. Begin in the archive if the nodes lack that time.

        Without `since`, begin with the oldest binlog.
        """
        if not self._has_archived_files or self._serves_all(since):
            yield from super().read(since)
            return
        archived = ArchivedBinlogs(self._open("binlogs of that time"))
        for part in self._join(archived.read(since), since):
            self.starts_at_oldest = archived.starts_at_oldest
            yield part

    def read_from(self, start: FilePosition, since: int | None) -> Iterator[Run | Gap]:
        """Yield the binlogs from the transaction at `start` on, beginning in the archive if its file is purged."""
        self._is_served.clear()  # the nodes may have purged more
        if self._is_purged(start):
            return self._join(self._read_archive(RestoreTarget(position=start)), since)
        return super().read_from(start, since)

    @property
    def _has_archived_files(self) -> bool:
        """Whether the nodes have purged some files, and there is an archive that may have them."""
        state = self._cluster.state
        # Files are numbered from 1, so a higher number means that some were purged.
        return state.oldest_file > 1 and bool(state.metadata.archive)

    def _serves_all(self, since: int | None) -> bool:
        """Return whether the nodes have a file that began before the second of `since`."""
        second = (since or 0) // SECOND
        first = next(self._client.binlogs_from(time=max(0, second - 1)), None)
        return first is not None and first.first_time is not None and first.first_time < second

    def _is_purged(self, place: FilePosition) -> bool:
        """Return whether a position is in an old file that the nodes no longer serve."""
        file = place.file
        state = self._cluster.state
        # Nothing is purged while the oldest file is the first, or the log is empty. The current file never is.
        if state.oldest_file == 1 or state.file is None or place.reaches(FilePosition(state.file.name, 0)):
            return False
        if file not in self._is_served:
            self._is_served[file] = next(self._client.binlogs_from(file), None) is not None
        return not self._is_served[file]

    def _open(self, needed: object) -> ArchiveCatalog:
        """Return the archive, or raise a CannotUndoError that says what was `needed` from it."""
        if not self._has_archived_files:
            raise CannotUndoError(
                f"the cluster has purged {needed}, or began to read after it, and has not archived it",
                Obstacle.NOT_IN_BINLOG,
            )
        try:
            return self.archive
        except (OperationError, RestoreError) as error:
            problem = f"the cluster has purged {needed}, and its archive cannot be read"
            raise CannotUndoError(problem, Obstacle.NOT_IN_BINLOG, cause=error) from error

    def _read_archive(self, target: RestoreTarget) -> Iterator[Run | Gap]:
        """Return the archive from exactly where a restore to `target` would stop."""
        needed = target.position or target.gtid
        cluster = self._cluster
        catalog = self._open(needed)
        try:
            resolver = TargetResolver(catalog, cluster.flavor, self._archive_end(), cluster.state.metadata.reset_file)
            stop = resolver.find(target)
        except RestoreError as error:
            problem = Message(f"the nodes do not have {needed}, and ", error)
            raise CannotUndoError(problem, Obstacle.NOT_IN_BINLOG) from error
        assert stop is not None
        # The caller wants the start of a file. A restore to that position stops only after the file's header. That is
        # in the entry before the stop, unless the stop is within an entry.
        if target.position is not None and target.position.offset == FIRST_POSITION:
            header_entry = stop.entry_index - 1 if stop.rest is None else stop.entry_index
            return ArchivedBinlogs(catalog).read_entries(header_entry)
        runs = ArchivedBinlogs(catalog).read_entries(stop.entry_index)
        # `rest` is set if the target is within a log entry, and not at its start.
        return runs if stop.rest is None else _begin_at(stop.rest.end_pos, runs)

    def _archive_end(self) -> int:
        """Return the index of the last log entry in the archive, or 0 if it is empty."""
        newest = self.archive.newest()
        return 0 if newest is None else newest.last

    def _join(self, archived: Iterable[Run | Gap], since: int | None) -> Iterator[Run | Gap]:
        """Yield `archived` up to the nodes' oldest file, and then the nodes' files."""
        if (name := next(self._cluster.binlogs.files(), None)) is None:
            yield Gap("the nodes have no binlogs", is_temporary=True)
            return
        oldest = FilePosition(name, FIRST_POSITION)
        end = self._archive_end()
        for part in archived:
            if isinstance(part, Run) and FilePosition(part.file, FIRST_POSITION).reaches(oldest):
                break
            yield part
        else:  # the archive has ended before it reached the nodes' files
            # Nothing is missing if the nodes' first log entry directly follows the archive's last one.
            if end + 1 < self._cluster.read_state().first_index:
                yield Gap(f"the archive ends before {name}, which is the oldest file on the nodes")
        yield from super().read_from(oldest, since)


class _ArchivedFile:
    """One file, which is read once for many transactions: each new start in the archive would download objects."""

    def __init__(self, name: str, head: Iterator[Run | Gap], runs: Iterator[Run | Gap]) -> None:
        """Read the file's FORMAT_DESCRIPTION from `head`. `runs` has its events from the first wanted one on."""
        self._name = name
        self._offset = 0  # the events before it have been read
        _, _, first = next(self._split(head), (0, 0, None))
        # There is no event at all, or the first one that the archive has of this file is not its header.
        if not isinstance(first, bytes) or first[4] != EventType.FORMAT_DESCRIPTION:
            raise CannotUndoError(f"the archive lacks the start of {name}", Obstacle.NOT_IN_BINLOG)
        self._format = first
        self._events = self._split(runs)

    def is_before(self, place: FilePosition) -> bool:
        """Return whether `read` can still reach a position: it is in this file, and has not been passed."""
        return place.file == self._name and self._offset <= place.offset

    def read(self, offset: int) -> Iterator[bytes | EventBlock]:
        """Yield the file's FORMAT_DESCRIPTION, and its events from `offset` on."""
        # From the first position on, the FORMAT_DESCRIPTION is among the events anyway.
        if offset != FIRST_POSITION:
            yield EventBlock(self._format, [0, len(self._format)])
        self._offset = offset
        for start, end, event in self._events:
            # Skip the events before the wanted position. The archive may also repeat events that were already yielded,
            # if a transaction was interrupted and the source has sent it again.
            if start < self._offset:
                continue
            self._offset = end
            try:
                if isinstance(event, LargeEvent):
                    # The event is too large for memory, so it is passed on in chunks.
                    yield from event.reader.rest()
                else:
                    yield EventBlock(event, [0, len(event)])
            except IncompleteError:
                raise BinlogError(f"expected a whole event at {self._name}:{start} in the archive") from None

    def _split(self, runs: Iterator[Run | Gap]) -> Iterator[tuple[int, int, bytes | LargeEvent]]:
        """Yield the start position, the end position and the content of each event, until the file ends."""
        for run in runs:
            if isinstance(run, Gap):
                problem = f"the archive has a gap in {self._name}"
                raise CannotUndoError(problem, Obstacle.NOT_IN_BINLOG, cause=run.reason)
            if run.file != self._name:
                return
            end = run.position
            # A run may end within a transaction. If that is a fault, a gap follows.
            with suppress(IncompleteError):
                for event in single_events(run.chunks):
                    head, size = head_and_size(event)
                    end = end_position(head, end + size)
                    yield end - size, end, event


def _begin_at(offset: int, runs: Iterator[Run | Gap]) -> Iterator[Run | Gap]:
    """Leave out the transactions before `offset`, which is in the first log entry."""
    first = next(runs, None)
    if isinstance(first, Run):
        yield Run(first.file, offset, _skip(offset - first.position, first.chunks))
    elif first is not None:
        yield first
    yield from runs


def _skip(count: int, chunks: Iterable[bytes | EventBlock]) -> Iterator[bytes | EventBlock]:
    """Yield the chunks without their first `count` bytes."""
    for chunk in chunks:
        if count <= 0:
            yield chunk
            continue
        data = chunk.data if isinstance(chunk, EventBlock) else chunk
        if count < len(data):
            yield data[count:]
        count -= len(data)
