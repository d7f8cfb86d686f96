"""The job of ``kingbus binlogs search``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.recovery.search.archive import ArchivedBinlogs
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Match, Note
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.search.spool import Spool
from kingbus_node.jobs.recovery.undo.column_names import SourceColumns
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class SearchRequest:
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
    binlogs = ArchivedBinlogs(context.open_archive()) if request.from_archive else ServedBinlogs(context.client)
    if request.criteria.columns:
        return _search_columns(context, request, binlogs)
    search = Search(request.criteria, request.spool)
    return SearchResult(search.run(binlogs.read(request.criteria.since)), search, binlogs)


def _search_columns(
    context: JobContext, request: SearchRequest, binlogs: ServedBinlogs | ArchivedBinlogs
) -> SearchResult:
    criteria, connections = request.criteria, ExitStack()

    def log_in() -> Queries:
        if request.from_archive:  # which lacks the newest DDL
            names.read_ddl(ServedBinlogs(context.client).read(criteria.since))
        try:
            address = request.source or read_cluster(context.client).source
            return connections.enter_context(closing(context.login.connect(address)))
        except ServerError as error:
            raise OperationError(
                f"--column needs the names of columns from the source. Check --defaults-file and --source: {error}",
                Reason.LOGIN,
            ) from error

    def run() -> Iterator[Match | Gap | Note]:
        with connections:
            names.read_ddl(binlogs.read(criteria.since))
            yield from search.run(binlogs.read(criteria.since))
        columns.check_names()

    names = SourceColumns(criteria, log_in)
    columns = ColumnFilter(criteria.columns, names)
    search = Search(criteria, request.spool, columns=columns)
    return SearchResult(run(), search, binlogs)
