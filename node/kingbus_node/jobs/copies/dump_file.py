"""Reads a file that mysqldump or mariadb-dump wrote, plain or compressed with gzip or zstd."""

import gzip
import io
import re
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple, Self

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.util.files import is_file
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_CHUNK: Final = 4 << 20  # also how much of each end is searched: the GTIDs are near one of them
_POSITIONS: Final = {
    Flavor.MYSQL: re.compile(rb"^(?:/\* )?SET @@GLOBAL\.GTID_PURGED=(?:/\*!80000 '\+'\*/ )?'\+?([^']*)'", re.MULTILINE),
    Flavor.MARIADB: re.compile(rb"^(?:-- )?SET GLOBAL gtid_slave_pos='([^']*)'", re.MULTILINE),
}
_OPTIONS: Final = {Flavor.MYSQL: "mysqldump --set-gtid-purged=ON", Flavor.MARIADB: "mariadb-dump --master-data --gtid"}
_END: Final = re.compile(rb"^(-- Dump completed.*|/\*M?!\d+ SET (SQL_NOTES|NOTE_VERBOSITY)=@OLD_\w+ \*/;)\s*\Z", re.M)
"""The last line of a dump, with comments and without."""
_USES_MYSQL: Final = b"\nUSE `mysql`;"
_VERSION: Final = re.compile(rb"^-- Server version\t(\d{1,3})\.(\d{1,3})\.", re.MULTILINE)
_STARTS_REPLICATION: Final = re.compile(rb"^START (SLAVE|REPLICA)\b", re.MULTILINE)
_DATABASE: Final = re.compile(rb"^-- Host: .*    Database: (.+)$", re.MULTILINE)
"""The header names a database unless the tool was run with --all-databases."""
_TOOL: Final = re.compile(rb"^-- (MySQL|MariaDB) dump ", re.MULTILINE)
_HEADER: Final = 2048  # bytes
_ROUTINES: Final = b"\n-- Dumping routines for database "
_EVENTS: Final = b"\n-- Dumping events for database "
_SOME_ROWS: Final = b"\n-- WHERE:  "
_GZIP_MAGIC: Final = b"\x1f\x8b"
_ZSTD_MAGIC: Final = b"(\xb5/\xfd"


@dataclass(frozen=True, slots=True)
class DumpFile:
    """A complete dump. `size` is its length without compression."""

    path: Path
    gtids: ExecutedSet
    size: int
    version: tuple[int, ...]  # of the server whose database `mysql` it has; () if it has none, or does not say
    partial: str  # a phrase that says why it has only a part of its server's tables or rows; '' if it seems whole
    omitted_options: tuple[str, ...]  # of --routines and --events, those that its comments show no sign of

    @classmethod
    def inspect(cls, path: Path, flavor: Flavor, tick: Callable[[], None]) -> Self:
        """Read the whole file, calling `tick` often. Raises OperationError unless it is complete and has its GTIDs."""
        head, tail, size, seen = _scan(path, tick)
        if not _END.search(tail[-200:]):
            raise OperationError(
                f"{path} is cut short, or is not an SQL dump",
                Reason.BACKUP,
                cause="it lacks a dump's last line",
                advice="Use another backup",
            )
        found = _POSITIONS[flavor].search(head) or _POSITIONS[flavor].search(tail)
        if found is None:
            raise OperationError(
                f"{path} records no {flavor} GTIDs",
                Reason.BACKUP,
                advice=f"Use a dump that was taken with {_OPTIONS[flavor]}",
            )
        if _STARTS_REPLICATION.search(tail):
            raise OperationError(
                f"{path} starts replication from another server", Reason.BACKUP, advice="Remove its START statement"
            )
        try:
            gtids = executed_from_json(flavor, found[1].decode(errors="replace"))
        except BinlogError as error:
            raise OperationError(f"{path} has invalid GTIDs", Reason.BACKUP, cause=error) from error
        has_accounts = _USES_MYSQL in seen
        return cls(
            path,
            gtids,
            size,
            version=_server_version(head) if has_accounts else (),
            partial=_partial(head, has_accounts=has_accounts),
            omitted_options=_omitted_options(head, seen),
        )

    def chunks(self) -> Iterator[bytes]:
        """Yield the SQL. It is whole only if this ends without an OperationError."""
        size = 0
        for chunk in _read(self.path):
            size += len(chunk)
            yield chunk
        if size != self.size:
            raise OperationError(
                f"{self.path} changed while it was being loaded", Reason.BACKUP, advice="Run the command again"
            )


class _Scan(NamedTuple):
    """The parts of a file that `DumpFile.inspect` looks at."""

    head: bytes
    tail: bytes
    size: int
    seen: set[bytes]  # those of `_USES_MYSQL`, `_ROUTINES` and `_EVENTS` that are anywhere in it


def _scan(path: Path, tick: Callable[[], None]) -> _Scan:
    head = b""
    tail = b""
    size = 0
    seen: set[bytes] = set()
    for chunk in _read(path):
        head = head or chunk
        tail = tail[-_CHUNK:] + chunk
        size += len(chunk)
        recent = tail[-len(chunk) - 100 :]  # a line may have begun in the previous chunk
        seen.update(mark for mark in {_USES_MYSQL, _ROUTINES, _EVENTS} - seen if mark in recent)
        tick()
    return _Scan(head, tail, size, seen)


def _server_version(head: bytes) -> tuple[int, ...]:
    found = _VERSION.search(head)
    return tuple(map(int, found.groups())) if found else ()


def _omitted_options(head: bytes, seen: set[bytes]) -> tuple[str, ...]:
    """Return the options whose comments the dump lacks. A dump without any comments does not tell."""
    if not _TOOL.search(head[:_HEADER]):
        return ()
    options = {"--routines": _ROUTINES, "--events": _EVENTS}
    return tuple(option for option, mark in options.items() if mark not in seen)


def _partial(head: bytes, *, has_accounts: bool) -> str:
    """Return the phrase for `DumpFile.partial`."""
    if database := _DATABASE.search(head[:_HEADER]):
        return f"was taken without --all-databases, beginning with {database[1].decode(errors='replace')}"
    if not has_accounts:
        return "lacks the database mysql, and so was taken without --all-databases"
    return "was taken with --where" if _SOME_ROWS in head else ""


def _read(path: Path) -> Iterator[bytes]:
    """Yield the file's contents, decompressed if its first bytes are those of gzip or zstd."""
    if not is_file(path):  # a pipe could be read only once
        advice = Message("see ", suggest("backup list"))
        raise OperationError(f"{path} is neither a file nor the id of a backup", Reason.BACKUP, advice=advice)
    try:
        with path.open("rb") as raw:
            magic = raw.peek(4)
            file: io.BufferedIOBase = raw
            if magic.startswith(_GZIP_MAGIC):
                file = gzip.open(raw, "rb")  # noqa: SIM115 - closing `raw` is enough
            elif magic.startswith(_ZSTD_MAGIC):
                file = zstd.open(raw, "rb")
            yield from iter(lambda: file.read(_CHUNK), b"")
    except (OSError, EOFError, zlib.error, zstd.ZstdError) as error:
        raise OperationError(f"{path} cannot be read to its end", Reason.BACKUP, cause=error) from error
