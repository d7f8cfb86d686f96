"""Downloads the transactions with certain GTIDs into one binlog file. Needs the ``node`` extra.

The file has the form in which a rewind saves errant transactions: whole transactions, each file's after its
FORMAT_DESCRIPTION. Each binlog that has one of them is read from its start, since GTIDs need not be in order there.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, Final

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient
from kingbus_node.binlog.constants import BINLOG_MAGIC, FIRST_POSITION, GTID_EVENTS, ChecksumAlgorithm, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import format_checksum
from kingbus_node.binlog.stream import EventBlock, LargeEvent
from kingbus_node.binlog.wanted import WantedGtids, WantedRanges, WantedSet
from kingbus_node.cli.output import field, items
from kingbus_node.jobs.copies.cluster_binlogs import ApiBinlogs
from kingbus_node.jobs.recovery.inversion.transactions import BETWEEN_TRANSACTIONS, single_events
from kingbus_node.util.files import whole_file
from kingbus_node.util.gtid_text import normalize_gtids

_DEFAULT_NAME: Final = "transactions.binlog"


def to_file(client: AdminClient, gtids: str, target: Path, *, overwrite: bool) -> tuple[Path, int]:
    """Write a private file, which appears only if it has all the transactions. Return its path and their number."""
    path = target / _DEFAULT_NAME if target.is_dir() else target
    if path.exists() and not overwrite:
        raise click.ClickException(f"{path} already exists: give --overwrite to replace it")
    try:
        with whole_file(path, temporary=f"{path.name}.part") as out:
            return path, to_stream(client, gtids, out)
    except OSError as error:
        raise click.ClickException(f"cannot write to {path}: {error}") from error


def to_stream(client: AdminClient, gtids: str, out: BinaryIO) -> int:
    """Write the binlog file to `out`, and return the number of its transactions."""
    wanted, binlogs, count = _checked(client, gtids), ApiBinlogs(client), 0
    out.write(BINLOG_MAGIC)
    for file in items(client.get("/v1/binlogs", COMMAND_TIMEOUT)):
        name, listed = str(field(file, "name")), field(file, "gtids")
        try:
            if str(wanted) and (listed is None or wanted.may_be_in(str(listed))):
                with closing(binlogs.read(FilePosition(name, FIRST_POSITION))) as chunks:
                    count += _copy(chunks, wanted, out)
        except BinlogError as error:
            raise click.ClickException(f"cannot read {name}: {error}") from error
    if str(wanted):
        raise _not_found(wanted)
    out.flush()
    return count


def _checked(client: AdminClient, gtids: str) -> WantedGtids:
    """Parse the GTIDs, and refuse at once those that the cluster cannot have."""
    wanted: WantedGtids
    known = field(client.get("/v1/status"), "gtid")
    executed, purged = (str(field(known, name) or "") for name in ("executed", "purged"))
    if not executed:
        raise click.ClickException("the cluster has no transactions with GTIDs: export whole files instead")
    try:
        wanted = (WantedSet if ":" in executed else WantedRanges)(normalize_gtids(gtids))
    except BinlogError as error:
        raise click.BadParameter(str(error), param_hint="--gtids") from error
    if not str(wanted):
        raise click.BadParameter("expected at least one GTID", param_hint="--gtids")
    if wanted.are_outside(executed, purged):
        raise _not_found(wanted)
    return wanted


def _not_found(wanted: WantedGtids) -> click.ClickException:
    return click.ClickException(
        f"the cluster's binlogs do not have all of {wanted}. `kingbus binlogs list` shows what they have: name a part "
        "of that with --gtids"
    )


def _copy(chunks: Iterable[bytes | EventBlock], wanted: WantedGtids, out: BinaryIO) -> int:
    """Copy the wanted transactions of one file, and return their number. A node serves only whole transactions."""
    count, description, has_checksum, is_copying = 0, b"", False, False
    for event in single_events(chunks):
        if isinstance(event, LargeEvent):
            out.writelines(event.reader.chunks(event.size) if is_copying else ())
            continue
        if event[4] == EventType.FORMAT_DESCRIPTION:
            description, has_checksum = event, format_checksum(event) is ChecksumAlgorithm.CRC32
        elif event[4] in BETWEEN_TRANSACTIONS:
            is_copying = False
        elif event[4] in GTID_EVENTS:
            is_copying = wanted.take(event, has_checksum)
            if is_copying and not count:
                out.write(description)
            count += is_copying
        if is_copying:
            out.write(event)
    return count
