"""Deletes the archived binlogs that no backup and no reader needs, for ``kingbus backup prune --binlogs``.

The cluster first stops serving the files that only the archive has. Then the objects go in batches, oldest first, as
they would by a bucket's lifecycle rule. So nodes of every release see expiry and no gap. Only a batch that fails in
part leaves gaps. Those precede everything that is needed, and the next run deletes the objects between them.
"""

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final, NamedTuple

from kingbus_node.api.binlogs import Binlog
from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError
from kingbus_node.api.replicas import Replica
from kingbus_node.archive.catalog import ArchiveCatalog, Part
from kingbus_node.archive.format import ObjectMetadata, object_name
from kingbus_node.archive.positions import file_position, has_position
from kingbus_node.archive.ranges import end_state, restorable_ranges
from kingbus_node.archive.usable_backups import BackupState, ListedBackup, position_of, roll_forward
from kingbus_node.archive.verify import Point, Range
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.backup.schedule import find_archive
from kingbus_node.retention.disconnected_replicas import MARGIN
from kingbus_node.store.errors import StoreError
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

_GONE_AFTER: Final = 86_400.0  # seconds without an upload, after which a cluster that was replaced counts as gone


@dataclass(frozen=True, slots=True)
class Expiry:
    """The objects that were deleted, or in a dry run would be. The field names are those of ``-o json``."""

    objects: int = 0
    before: str | None = None  # the oldest binlog file that is needed
    kept_for: str | None = None  # who needs it
    problem: Text | None = None  # why that is unknown, so that nothing was deleted
    advice: Text | None = None  # how to release the binlogs, if they are kept for longer than --keep suggests

    def to_json(self) -> dict[str, object]:
        return {
            "objects": self.objects,
            "before": self.before,
            "kept_for": self.kept_for,
            "problem": None if self.problem is None else str(self.problem),
            "advice": None if self.advice is None else str(self.advice),
        }


class _Need(NamedTuple):
    """The start of the oldest binlog file that a backup or a reader needs. Without a file, all are needed."""

    who: str
    file: str | None = None
    start: int = 0  # its first entry
    advice: Text | None = None


def expire_binlogs(
    context: JobContext,
    catalog: ArchiveCatalog,
    kept: Sequence[ListedBackup],
    unfinished: Collection[str],
    advice: Mapping[str, Text],
) -> Expiry:
    """Delete what precedes the `kept` backups and all readers. `advice` tells, by backup id, how to release the
    binlogs of a backup. Raises StoreError and OSError if a deletion fails.
    """
    # `unfinished` has the ids of the backups that have recent parts, but no manifest yet.
    if unfinished:  # only its manifest will tell where it is
        return Expiry(
            kept_for=f"backup {min(unfinished)}, which is being taken or was killed within a day",
            advice=Message("If it was killed, run ", suggest("backup delete", min(unfinished)), ", and prune again."),
        )
    if not any(item.state is BackupState.USABLE for item in kept):
        return Expiry(kept_for="lack of a usable backup")
    try:
        end = end_state(catalog)
        ranges = restorable_ranges(catalog)
        _check_other_archives(catalog, end)
        needs = [
            _backup_need(catalog, item, ranges)._replace(advice=advice.get(item.id))
            for item in kept
            # A backup of another archive in the same bucket needs none of these binlogs.
            if item.state is not BackupState.OTHER_ARCHIVE
        ]
        readers = _read_readers(context.client, catalog)
        served = context.client.binlogs()
        needs += (
            _reader_need(catalog, reader, served, end)._replace(advice=_reader_advice(reader)) for reader in readers
        )
        # Among equal needs, one without advice wins: following the other's advice would free nothing.
        need = min(needs, key=lambda need: (need.start, need.advice is not None))
        # The entry before the file stays too: a node reads the GTIDs that it reports as purged from there. Nothing is
        # deleted if all binlogs are needed, or if the archive has no object with that entry.
        if need.file is None or (first := catalog.lookup(need.start - 1)) is None:
            return Expiry(0, need.file, need.who, advice=need.advice)
        if not context.dry_run:
            # First make the nodes stop offering the files whose objects are about to go.
            _stop_serving(context.client, served, need.file)
    except AdminError as error:
        return Expiry(problem=Message("cannot ask the cluster which of them its readers need: ", error))
    except (OperationError, StoreError) as error:
        return Expiry(problem=Message(error))
    names = _objects_before(catalog, need.start - 1, first)
    count = sum(1 for _ in names) if context.dry_run else catalog.bucket.remove_all(names)
    return Expiry(count, need.file, need.who, advice=need.advice)


def _backup_need(catalog: ArchiveCatalog, listed: ListedBackup, ranges: Sequence[Range]) -> _Need:
    """Return the oldest binlog file that a restore from a backup reads. `ranges` are the archive's unbroken ones."""
    who = f"backup {listed.id}"
    archives = [part.name for part in catalog.parts]
    if listed.backup is None:
        raise OperationError(f"cannot tell which of them {who} needs", Reason.NEEDED, cause=listed.problem)
    least = replace(listed.backup, gtids_after=listed.backup.gtids_before)  # with the fewest GTIDs it may have
    rolled = roll_forward(least, ranges, archives)
    if rolled.state is BackupState.AHEAD:  # the archive has yet to reach it, so it needs only the newest file
        return _need_where(catalog, who, lambda _: True, 1, ranges[-1].until.state.index)
    if rolled.range is None or (end := position_of(catalog, least, rolled.range)) is None:
        return _Need(f"{who}, whose state is {listed.state}")  # its binlogs may only be in cold storage
    since, until = rolled.range

    def has_all_before(state: LogState) -> bool:
        # Its position is that of its last transaction, but a parallel replica may have lacked earlier ones.
        rest = [Range(Point(state, 0), until)]
        return _is_at_or_before(state, end) and roll_forward(least, rest, archives).range is not None

    start = since.state.index + 1  # the first entry of the unbroken range. The backup needs nothing before that
    return _need_where(
        catalog, who, lambda state: state.index < start or has_all_before(state), start, until.state.index
    )


def _reader_need(catalog: ArchiveCatalog, reader: Replica, served: Sequence[Binlog], end: LogState) -> _Need:
    """Return the oldest binlog file that a replica or a CDC tool may still ask for.

    A disconnected one may have lost the last `MARGIN` bytes that it was sent, so it needs the files that have those.
    """
    who = f"the reader {reader.id}" if reader.connected else f"the disconnected reader {reader.id}"
    if reader.file is None:  # nothing has been sent to it, as when it has just connected or was refused
        return _Need(f"{who}, whose position is unknown")
    sent = FilePosition(reader.file, reader.position or 0)
    place = sent
    bytes_to_go_back = 0 if reader.connected else MARGIN - sent.offset
    for file in reversed(served):
        if bytes_to_go_back <= 0:
            break
        if file.name != sent.file and sent.reaches(FilePosition(file.name, 0)):  # an earlier file
            place = FilePosition(file.name, file.size)
            bytes_to_go_back -= file.size
    return _need_where(catalog, who, lambda state: _is_at_or_before(state, place), 1, end.index)


def _reader_advice(reader: Replica) -> Message | None:
    if reader.connected:
        return None
    return Message("If that reader will not return, run ", suggest("replicas forget", reader.id), ", and prune again.")


def _is_at_or_before(state: LogState, position: FilePosition) -> bool:
    """Return whether the log in this `state` has not gone past `position`. That includes a log without a file yet."""
    return (reached := file_position(state)) is None or position.reaches(reached)


def _need_where(catalog: ArchiveCatalog, who: str, has: Callable[[LogState], bool], low: int, high: int) -> _Need:
    """Find the last object, among the entries `low` to `high`, before which `who` has all of the log, and return the
    binlog file in which it begins. `has` tests that for the state at an object's start.

    If there is no such object, or it precedes the log's first file, `who` needs all binlogs.
    """
    found = catalog.last_object(lambda obj: has(LogState.from_json(obj.snapshot)), low, high)
    file = None if found is None else LogState.from_json(found.snapshot).file
    return _Need(who) if file is None else _Need(who, file.name, file.start_index)


def _read_readers(client: AdminClient, catalog: ArchiveCatalog) -> list[Replica]:
    """Return the readers that may come for binlogs. Raises OperationError unless all nodes of this archive tell."""
    status = client.status(disconnected=True)
    if status.silent or not status.quorum or status.leader is None:
        cause = f"{', '.join(status.silent)} did not respond" if status.silent else "the cluster has no leader"
        raise OperationError(
            f"{cause}, so some readers may be unknown", Reason.CLUSTER, advice=Message("See ", suggest("status"))
        )
    url = catalog.bucket.url
    name = catalog.parts[-1].name
    is_there = status.archive is not None and (status.archive.url or "").rstrip("/") == url.rstrip("/")
    if not is_there or find_archive(client) != name:
        raise OperationError(
            f"the cluster at {client.url} does not upload to the archive {name} in {url}, so its readers are not the "
            "ones that count",
            Reason.CONFIGURATION,
            advice="Check --admin and archive.url",
        )
    # A disconnected reader counts if it has asked for binlogs: it was sent a `file`, or was refused with an `error`. It
    # does not count if the reason is that its binlogs are purged already.
    return [one for one in status.replicas if one.connected or ((one.file or one.error) and not one.needs_purged)]


def _check_other_archives(catalog: ArchiveCatalog, end: LogState) -> None:
    """Raise OperationError if another cluster may read or write a part of this archive.

    A cluster that continues an earlier cluster's archive adds a part, which is a directory of its own in the bucket. So
    any other directory is either an earlier part of ours, or another archive, which may have our parts as its own.
    """
    ours = [part.name for part in catalog.parts]
    others = {name: _part_alone(catalog, name) for name in catalog.bucket.directories() if name != ours[-1]}
    newest = {name: found for name, other in others.items() if (found := other.newest()) is not None}
    stored = {ours[-1], *(name for name in ours if name in newest)}  # our parts that still have objects
    for name, last in newest.items():
        theirs = end_state(others[name])
        if name in ours:
            _check_earlier_cluster(catalog, ours.index(name), last, theirs, end)
        elif theirs.metadata.archive and any(part.name in stored for part in theirs.metadata.archive.parts):
            raise OperationError(
                f"another cluster's archive, {name}, continues these binlogs",
                Reason.NEEDED,
                advice=f"If that cluster is gone, delete {catalog.bucket.url}/{name}/",
            )


def _check_earlier_cluster(
    catalog: ArchiveCatalog, part: int, newest: ObjectMetadata, theirs: LogState, end: LogState
) -> None:
    """Raise OperationError if the cluster that wrote an earlier `part` of this archive may still need its binlogs.

    `newest` is that cluster's last object, and `theirs` the state after it. `end` is the state of this archive.
    """
    name = catalog.parts[part].name
    # An object without arrival times has the time of its log's last event instead.
    uploaded = max((at for _, at in newest.times), default=0) / 1000 or theirs.timestamp  # Unix seconds
    if time.time() - uploaded < _GONE_AFTER:
        raise OperationError(
            f"the earlier cluster that wrote {name} has uploaded within a day, and may still run", Reason.NEEDED
        )
    # That cluster has stored entries beyond the one at which the next part took over.
    has_gone_on = newest.last >= catalog.parts[part + 1].first
    if has_gone_on and not _includes(end, theirs):
        raise OperationError(
            f"the earlier cluster that wrote {name} went on with transactions of its own",
            Reason.NEEDED,
            advice=f"Once it is gone and no backup needs its binlogs, delete {catalog.bucket.url}/{name}/",
        )


def _includes(ours: LogState, theirs: LogState) -> bool:
    """Return whether our log has all the transactions of another cluster's."""
    # A log without GTIDs has a file and position, or None before its first file. Any other has GTIDs.
    if isinstance(position := theirs.position, FilePosition):
        return has_position(ours, position)
    return position is None or (position.flavor is ours.flavor and not compare(position, ours).errant())


def _stop_serving(client: AdminClient, served: Sequence[Binlog], needed: str) -> None:
    """Purge the files before `needed` that only the archive has. ``storage.retention`` decides about the others."""
    start = FilePosition(needed, 0)
    oldest = next((one for one in served if not one.archived or FilePosition(one.name, 0).reaches(start)), None)
    # There is nothing to purge if the first file must stay. `held` counts the files that a connected reader needs.
    if oldest is not None and oldest is not served[0] and client.purge(oldest.name, None).held:
        raise OperationError(
            "a reader that needs them has just connected", Reason.NEEDED, advice="Run the command again"
        )


def _objects_before(catalog: ArchiveCatalog, index: int, holder: ObjectMetadata) -> Iterator[str]:
    """Yield the names of the objects before the `holder` of an entry, oldest first."""
    parts = [part for part in catalog.parts if part.first <= index]
    for part in parts:
        firsts = _part_alone(catalog, part.name).starts_after(0)
        if part is parts[-1]:  # it has the holder
            firsts = takewhile(lambda first: first < holder.first, firsts)
        for first in firsts:
            yield object_name(part.name, first)


def _part_alone(catalog: ArchiveCatalog, name: str) -> ArchiveCatalog:
    """Return a directory's objects, with those that a later part replaces."""
    return ArchiveCatalog(catalog.bucket, catalog.keys, [Part(name, 0)], [catalog])
