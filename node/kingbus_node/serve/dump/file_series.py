"""Lets tools find a time in a log whose files come from several sources.

The files of one source form a series: their numbers are consecutive, and the times in their headers rise. Tools that
start at a time rely on both. But a new source may have created its file long before the switch, and its numbers begin
after a gap (decision 0026). Both are corrected while a dump is served, so stored logs need no change.
"""

import time
from bisect import bisect_left
from contextlib import suppress
from typing import Final

from kingbus_node.serve.dump.client_kind import ClientKind
from kingbus_node.source import names
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import Kind
from kingbus_node.store.errors import PurgedError, RetryLaterError
from kingbus_node.store.reader import LogReader

# These bound the look back from a file, which may have to fetch from the archive.
_RECENT_FILES: Final = 32
_RECENT_ENTRIES: Final = 1024
_RECENT_READS: Final = 8
_MAX_CLOCK_SKEW: Final = 86_400  # seconds; a time further in the future comes from SET TIMESTAMP


def continues_series(previous: FileInfo, file: FileInfo) -> bool:
    """Return whether `file` is the next file of the source that wrote `previous`."""
    return (
        file.name in names.next_file_names(previous.name, 1)
        and file.source_name in names.next_file_names(previous.source_name, 1)
        and not file.skipped  # early releases left no gap in the numbers
    )


def header_time(reader: LogReader, file: FileInfo, created: int, client: ClientKind) -> int:
    """Return the Unix time that a client gets in the header of a file that its source has `created` at that time."""
    if client is ClientKind.REPLICA:
        return created
    first = recent_series_start(reader, file)
    if first is None:
        return created
    # The files that follow soon count too, because they may begin in the same second, or the new clock may be slow.
    try:
        earlier = _latest_time_before(reader, first)
    except PurgedError, RetryLaterError:
        return created
    if client in (ClientKind.MYSQLBINLOG, ClientKind.CANAL_SEARCH):
        # They stop at the first event that has reached a time, so the header must not be newer than the next rows.
        return max(created, earlier)
    # Flink CDC starts in a file whose header has the wanted second, and would miss that second's earlier rows.
    return max(created, earlier + 1)


def recent_series_start(reader: LogReader, file: FileInfo) -> FileInfo | None:
    """Return the first file of a new source, if `file` is that file or begins soon after it."""
    first = file
    with suppress(PurgedError, RetryLaterError):  # no reader can go back to a file that is not listed
        while first.id > 1 and file.id - first.id < _RECENT_FILES:
            previous = reader.file(first.id - 1)
            if not continues_series(previous, first):
                return first
            if file.start_index - previous.start_index > _RECENT_ENTRIES:
                break
            first = previous
    return None


def _latest_time_before(reader: LogReader, file: FileInfo) -> int:
    """Return the latest time in the entries shortly before `file`.

    The last entry alone does not tell. It may be a long statement, which has the time at which it began, or the old
    header of a source that never committed anything.
    """
    before_segment, _ = reader.states_around(file.start_index)
    times = [before_segment.timestamp]
    last = file.start_index - 1
    with suppress(PurgedError, RetryLaterError):  # an archive that is down must not stop a reader of newer files
        for _ in range(_RECENT_READS):
            if last < 1 or len(times) > _RECENT_ENTRIES:
                break
            first = max(reader.segment_start(last), last - _RECENT_ENTRIES + 1)
            for records in reader.records(first, last):
                times += records["timestamp"][records["kind"] == Kind.DATA].tolist()
            last = first - 1
    plausible = time.time() + _MAX_CLOCK_SKEW
    return max((found for found in times if found <= plausible), default=0)


def name_counted_back(reader: LogReader, name: str) -> str:
    """Return the name of the file that a client means if it has counted down to `name`.

    Between two series, the number just below a file stands for the file before it, and so on. Any other name is
    returned unchanged.
    """
    base, number = names.split(name)
    if number is None:
        return name
    state = reader.state()
    ids = range(state.oldest_file, state.file_id + 1)
    following = bisect_left(ids, number, key=lambda file_id: names.split(reader.file(file_id).name)[1] or 0)
    if following == len(ids):
        return name
    following_base, following_number = names.split(reader.file(ids[following]).name)
    if following_base != base or following_number is None:
        return name
    meant = following - (following_number - number)
    return reader.file(ids[meant]).name if meant >= 0 else name
