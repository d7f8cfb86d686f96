"""The request and the result of ``kingbus binlogs search``, whose job is in `jobs.recovery.undo.source_search`."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_map import TableMap
from kingbus_node.binlog.values import Value
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.search.archive import ArchivedBinlogs
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.model import Change, Criteria, Gap, Match, Note
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.search.spool import Spool
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class SearchRequest:
    """The options of ``kingbus binlogs search``."""

    criteria: Criteria
    from_archive: bool = False  # instead of the running cluster
    spool: Spool | None = None  # gets the events of each match
    source: Address | None = None  # where this machine reaches the source, for what the binlog lacks


@dataclass(frozen=True, slots=True)
class SearchResult:
    """A search that runs as `found` is read, since there may be more matches than memory holds. Afterwards, the other
    fields tell how much it has covered.
    """

    found: Iterator[Match | Gap | Note]
    search: Search
    binlogs: ServedBinlogs | ArchivedBinlogs
    describe: Callable[[TableMap, FilePosition], TableMap]  # completes a table map that is logged at that place

    def rows(self, spool: Spool, match: Match, change: Change) -> Iterator[dict[str, Value]]:
        """Return the rows of one change of the latest match."""
        place = FilePosition(match.file, match.position)
        return spool.rows(change.kept, change.columns, lambda table: self.describe(table, place))


def open_binlogs(context: JobContext, request: SearchRequest) -> ServedBinlogs | ArchivedBinlogs:
    """Return the binlogs to search: those of the archive, or those that the nodes serve."""
    return ArchivedBinlogs(context.open_archive()) if request.from_archive else ServedBinlogs(context.client)
