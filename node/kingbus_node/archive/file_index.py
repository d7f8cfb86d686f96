"""Finds single binlog files in the archive by bisection. Listing them all would take a request for each."""

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, headers_in
from kingbus_node.archive.verify import replay
from kingbus_node.binlog.position import FilePosition
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import Flag, Kind
from kingbus_node.store.errors import RetryLaterError, StoreError
from kingbus_node.store.state import LogState


class FileIndex:
    """The binlog files that have ended by the archive's entry `last`. A `FileFinder`. Thread-safe."""

    def __init__(self, catalog: ArchiveCatalog, last: int) -> None:
        self._catalog = catalog
        self._last = last
        self._known: dict[int | str, FileInfo] = {}  # by id and by name

    def find_file(self, wanted: int | str, /) -> FileInfo | None:
        if wanted not in self._known:
            try:
                self._read(self._end_of(wanted))
            except (StoreError, OSError) as error:
                raise RetryLaterError("cannot read binlogs from the archive", cause=error) from error
        return self._known.get(wanted)

    def _end_of(self, wanted: int | str) -> int:
        """Return an entry of the object that lists a file, which is the one in which the next file starts."""

        def is_later(state: LogState) -> bool:
            if isinstance(wanted, int):
                return state.file_id > wanted
            return state.file is not None and not FilePosition(wanted, 0).reaches(FilePosition(state.file.name, 0))

        if isinstance(wanted, int) and (following := self._known.get(wanted + 1)) is not None:
            return following.start_index
        return self._catalog.bisect(is_later, 1, self._last) - 1

    def _read(self, index: int) -> None:
        if (obj := self._catalog.lookup(index)) is None:
            raise ObjectError(f"no object holds entry {index}")
        for file in obj.files:
            self._known[file.id] = self._known[file.name] = file


def state_before_files(catalog: ArchiveCatalog, file_id: int, first: int, last: int) -> LogState | None:
    """Return the log's state before the oldest file from `file_id` on that starts in the readable part of the entries
    `first` to `last`. If that part begins within a file, the state is one of that file. Raises BucketError.
    """
    index = catalog.first_from(first)
    while index is not None and index <= last:
        obj = catalog.readable(index)
        if obj is None or LogState.from_json(obj.snapshot).file_id < file_id:
            is_near = obj is not None and file_id == 1
            later = catalog.bisect(lambda state: state.file_id >= file_id, index, last, near_low=is_near)
            index = later if catalog.readable(later - 1) is None else later - 1
        if index <= last and (state := _state_before_file(catalog, index, file_id)) is not None:
            return state
        index = catalog.first_from(index + 1)
    return None


def _state_before_file(catalog: ArchiveCatalog, index: int, file_id: int) -> LogState | None:
    """Return the state before the first file from `file_id` on in the object with entry `index`, or else at its end."""
    try:
        found = catalog.entries(index)
        if found is None:
            return None
        obj, entries = found
        starts = (
            header.index
            for _, header in headers_in(entries)
            if header.kind == Kind.DATA and header.flags & Flag.FILE_START and header.file_id >= file_id
        )
        return replay(obj.up_to(min([obj.last + 1, *starts]) - 1), entries)[0]
    except ObjectError:
        return None
