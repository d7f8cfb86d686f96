"""The job of ``kingbus binlogs search``."""

from collections.abc import Iterator
from dataclasses import dataclass

from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.search.archive import ArchivedBinlogs
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Match, Note
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.search.spool import Spool
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class SearchRequest:
    """The options of ``kingbus binlogs search``."""

    criteria: Criteria
    from_archive: bool = False  # instead of the running cluster
    spool: Spool | None = None  # gets the events of each match
    source: Address | None = None  # where this machine reaches the source, for the names of columns


@dataclass(frozen=True, slots=True)
class SearchResult:
    """A search that runs as `found` is read, since there may be more matches than memory holds. Afterwards, the other
    fields tell how much it has covered.
    """

    found: Iterator[Match | Gap | Note]
    search: Search
    binlogs: ServedBinlogs | ArchivedBinlogs


def search_binlogs(context: JobContext, request: SearchRequest) -> SearchResult:
    """Begin a search. This and the reading raise OperationError, AdminError, ConfigError, StoreError and OSError."""
    binlogs = open_binlogs(context, request)
    search = Search(request.criteria, request.spool)
    return SearchResult(search.run(binlogs.read(request.criteria.since)), search, binlogs)


def open_binlogs(context: JobContext, request: SearchRequest) -> ServedBinlogs | ArchivedBinlogs:
    """Return the binlogs to search: those of the archive, or those that the nodes serve."""
    return ArchivedBinlogs(context.open_archive()) if request.from_archive else ServedBinlogs(context.client)
