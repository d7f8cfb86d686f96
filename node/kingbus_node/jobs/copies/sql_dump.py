"""The input of a load, from a backup, a file or a running server."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

from kingbus_node.archive.backups import Backup
from kingbus_node.dbserver.fingerprints.model import Fingerprints
from kingbus_node.jobs.copies.external_accounts import ExternalAccounts
from kingbus_node.store.behaviour import ServerSetup


class PendingGtids:
    """Stands for the GTIDs of a streamed dump that has not ended. A dry run shows it in its statements."""

    def __str__(self) -> str:
        return "<GTIDs of the dump>"


@dataclass(frozen=True, slots=True)
class SqlDump:
    """A dump to load. `name` is a backup's id, a file's name, or the address of the server that is being dumped."""

    name: str
    size: int  # 0 if unknown
    taken: float | None  # Unix seconds
    chunks: Callable[[], Iterator[bytes]]
    version: tuple[int, ...]  # of the server whose system tables it has; () if none
    fingerprints: Callable[[], Fingerprints | None] = lambda: None
    """Returns those of the dump's snapshot, if it has any. A streamed dump has them only once it has ended."""
    outline: Callable[[], Iterable[bytes]] = tuple
    """Returns the chunks of its stored `DumpOutline`, if it has one."""
    parts: Callable[[Sequence[range]], Iterator[tuple[int, bytes]]] | None = None
    """Yields only the chunks that have these ascending byte ranges, each with its offset."""
    backup: Backup | None = None  # if it is from the archive
    setup: Callable[[], ServerSetup | None] = lambda: None
    """Returns that of the server whose backup it is."""
    ranges: Sequence[range] | None = None  # the bytes that `chunks` takes from `parts`; None if it reads everything
    external_accounts: Callable[[], ExternalAccounts] | None = None
    """For the dump of an external server, which has no grant tables: returns its accounts, once it has ended."""
