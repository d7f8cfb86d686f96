"""Downloads the transactions with certain GTIDs into one binlog file.

The file has the form in which a rewind saves errant transactions: whole transactions, each file's after its
FORMAT_DESCRIPTION. Each binlog that has one of them is read from its start, since GTIDs need not be in order there.
"""

from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from kingbus_node.api.client import AdminClient
from kingbus_node.api.cluster import Gtid
from kingbus_node.api.source import Source
from kingbus_node.binlog.constants import BINLOG_MAGIC, FIRST_POSITION, GTID_EVENTS, ChecksumAlgorithm, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import format_checksum
from kingbus_node.binlog.stream import EventBlock, LargeEvent
from kingbus_node.binlog.wanted import WantedGtids, WantedRanges, WantedSet
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster_binlogs import ApiBinlogs
from kingbus_node.jobs.recovery.inversion.transactions import BETWEEN_TRANSACTIONS, single_events
from kingbus_node.util.files import exists, is_dir, whole_file
from kingbus_node.util.gtid_text import normalize_gtids
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_DEFAULT_NAME: Final = "transactions.binlog"


class InvalidGtidsError(ValueError):
    """The requested GTIDs are malformed, or of the other flavor."""


@dataclass(frozen=True, slots=True)
class ExportRequest:
    """Says which transactions to download, and where to write them."""

    gtids: str | None  # None: those that the source lacks
    target: Path | BinaryIO  # a path may name a directory
    overwrite: bool = False


@dataclass(frozen=True, slots=True)
class ExportResult:
    """Says which file was written, with which GTIDs and how many transactions."""

    file: str | None  # None for a stream
    gtids: str
    transactions: int


def export_transactions(context: JobContext, request: ExportRequest) -> ExportResult:
    """Write the binlog. A file is private, and appears only if it has all the transactions.

    Raises InvalidGtidsError, OperationError and AdminError.
    """
    status = context.client.status()
    target = request.target
    gtids = _missing_gtids(status.source) if request.gtids is None else request.gtids
    wanted = _checked(gtids, status.gtid)
    if not isinstance(target, Path):
        return ExportResult(None, gtids, _download(context.client, wanted, target))
    path = target / _DEFAULT_NAME if is_dir(target) else target
    if exists(path) and not request.overwrite:
        raise OperationError(f"{path} already exists", Reason.FILE, advice="give --overwrite to replace it")
    try:
        with whole_file(path, temporary=f"{path.name}.part") as out:
            return ExportResult(str(path), gtids, _download(context.client, wanted, out))
    except OSError as error:
        raise OperationError(f"cannot write to {path}", Reason.FILE, cause=error) from error


def _missing_gtids(source: Source) -> str:
    """Return the GTIDs that the cluster has and the source lacks, as status reports them."""
    if source.missing_transactions and source.missing_transactions.gtids:
        return source.missing_transactions.gtids
    raise OperationError(
        f"status lists no transactions that the source lacks (its state is {source.state})",
        Reason.REQUEST,
        advice="To export certain transactions anyway, name them with --gtids",
    )


def _download(client: AdminClient, wanted: WantedGtids, out: BinaryIO) -> int:
    """Write the binlog file to `out`, and return the number of its transactions."""
    binlogs = ApiBinlogs(client)
    count = 0
    out.write(BINLOG_MAGIC)
    for file in client.binlogs_from(gtids=str(wanted)):
        if not str(wanted):  # `_copy` takes each GTID out of it, so all have been found
            break
        try:
            # A file whose GTIDs are unknown has to be read.
            if file.gtids is None or wanted.may_be_in(file.gtids):
                with closing(binlogs.read(FilePosition(file.name, FIRST_POSITION))) as chunks:
                    count += _copy(chunks, wanted, out)
        except BinlogError as error:
            raise OperationError(f"cannot read {file.name}", Reason.BINLOGS, cause=error) from error
    if str(wanted):  # these GTIDs were in none of the files
        raise _not_found(wanted)
    out.flush()
    return count


def _checked(gtids: str, known: Gtid) -> WantedGtids:
    """Parse the GTIDs, and refuse at once those that the cluster cannot have."""
    wanted: WantedGtids
    if not known.executed:
        raise OperationError(
            "the cluster has no transactions with GTIDs", Reason.NO_GTIDS, advice="export whole files instead"
        )
    try:
        if ":" in known.executed:  # MySQL's GTIDs have colons, and MariaDB's have none
            wanted = WantedSet(normalize_gtids(gtids))
        else:
            wanted = WantedRanges(normalize_gtids(gtids))
    except BinlogError as error:
        raise InvalidGtidsError(str(error)) from error
    if not str(wanted):
        raise InvalidGtidsError("expected at least one GTID")
    if wanted.are_outside(known.executed, known.purged):
        raise _not_found(wanted)
    return wanted


def _not_found(wanted: WantedGtids) -> OperationError:
    return OperationError(
        f"the cluster's binlogs do not have all of {wanted}",
        Reason.BINLOGS,
        advice=Message(suggest("binlogs list"), " shows what they have: name a part of that with --gtids"),
    )


def _copy(chunks: Iterable[bytes | EventBlock], wanted: WantedGtids, out: BinaryIO) -> int:
    """Copy the wanted transactions of one file, and return their number. A node serves only whole transactions."""
    count = 0
    description = b""
    has_checksum = False
    is_copying = False
    for event in single_events(chunks):
        # A large event is copied in chunks, so that it need not fit in memory.
        if isinstance(event, LargeEvent):
            if is_copying:
                out.writelines(event.reader.chunks(event.size))
            continue
        event_type = event[4]
        if event_type == EventType.FORMAT_DESCRIPTION:
            description = event
            has_checksum = format_checksum(event) is ChecksumAlgorithm.CRC32
        elif event_type in BETWEEN_TRANSACTIONS:
            is_copying = False
        elif event_type in GTID_EVENTS:
            is_copying = wanted.take(event, has_checksum)
            if is_copying:
                if not count:  # the file's FORMAT_DESCRIPTION goes before its first transaction
                    out.write(description)
                count += 1
        if is_copying:
            out.write(event)
    return count
