"""Reads a file that mysqldump or mariadb-dump wrote, plain or compressed with gzip or zstd."""

from __future__ import annotations

import gzip
import re
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.util.zstd import zstd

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


@dataclass(frozen=True, slots=True)
class DumpFile:
    """A complete dump. `size` is its length without compression."""

    path: Path
    gtids: ExecutedSet
    size: int
    version: tuple[int, ...]  # of the server whose database `mysql` it has; () if it has none, or does not say
    partial: str  # how it shows to have only a part of its server's tables or rows, as a phrase; '' if it does not
    omitted_options: tuple[str, ...]  # of --routines and --events, those that its comments show no sign of

    @classmethod
    def inspect(cls, path: Path, flavor: Flavor, tick: Callable[[], None]) -> Self:
        """Read the whole file, calling `tick` often. Raises OperationError unless it is complete and has its GTIDs."""
        head = b""
        tail = b""
        size = 0
        seen: set[bytes] = set()
        for chunk in _read(path):
            head = head or chunk
            tail = tail[-_CHUNK:] + chunk
            size = size + len(chunk)
            recent = tail[-len(chunk) - 100 :]
            seen.update(mark for mark in {_USES_MYSQL, _ROUTINES, _EVENTS} - seen if mark in recent)
            tick()
        if not _END.search(tail[-200:]):
            raise _refusal(path, "is cut short, or is not an SQL dump: it lacks a dump's last line. Use another backup")
        found = _POSITIONS[flavor].search(head) or _POSITIONS[flavor].search(tail)
        if found is None:
            raise _refusal(path, f"records no {flavor} GTIDs. Use a dump that was taken with {_OPTIONS[flavor]}")
        if _STARTS_REPLICATION.search(tail):
            raise _refusal(path, "starts replication from another server. Remove its START statement")
        named = _VERSION.search(head) if _USES_MYSQL in seen else None
        version = tuple(map(int, named.groups())) if named else ()
        options = {"--routines": _ROUTINES, "--events": _EVENTS} if _TOOL.search(head[:_HEADER]) else {}
        omitted = tuple(option for option, mark in options.items() if mark not in seen)
        try:
            gtids = executed_from_json(flavor, found[1].decode(errors="replace"))
            return cls(path, gtids, size, version, _partial(head, has_accounts=_USES_MYSQL in seen), omitted)
        except BinlogError as error:
            raise _refusal(path, f"has invalid GTIDs: {error}") from error

    def chunks(self) -> Iterator[bytes]:
        """Yield the SQL. It is whole only if this ends without a OperationError."""
        size = 0
        for chunk in _read(self.path):
            size += len(chunk)
            yield chunk
        if size != self.size:
            raise _refusal(self.path, "changed while it was being loaded. Run the command again")


def _partial(head: bytes, *, has_accounts: bool) -> str:
    if database := _DATABASE.search(head[:_HEADER]):
        return f"was taken without --all-databases, beginning with {database[1].decode(errors='replace')}"
    if not has_accounts:
        return "lacks the database mysql, and so was taken without --all-databases"
    return "was taken with --where" if _SOME_ROWS in head else ""


def _read(path: Path) -> Iterator[bytes]:
    if not path.is_file():  # a pipe could be read only once
        raise _refusal(path, "is neither a file nor the id of a backup: see `kingbus backup list`")
    try:
        with path.open("rb") as raw:
            magic = raw.peek(4)[:4]
            decompress = gzip.open if magic[:2] == b"\x1f\x8b" else zstd.open if magic == b"(\xb5/\xfd" else None
            file = raw if decompress is None else decompress(raw, "rb")
            yield from iter(lambda: file.read(_CHUNK), b"")
    except (OSError, EOFError, zlib.error, zstd.ZstdError) as error:
        raise _refusal(path, f"cannot be read to its end: {error}") from error


def _refusal(path: Path, problem: str) -> OperationError:
    return OperationError(f"{path} {problem}", Reason.BACKUP)
