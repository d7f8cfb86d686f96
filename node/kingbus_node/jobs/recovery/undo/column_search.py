"""The job of ``kingbus binlogs search --column``, which follows migrations as an undo does."""

from collections.abc import Iterator
from contextlib import ExitStack, closing

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.logins import ServerLogins
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.search.job import SearchRequest, SearchResult, open_binlogs
from kingbus_node.jobs.recovery.search.model import Gap, Match, Note
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.undo.column_names import SourceColumns


def search_columns(context: JobContext, request: SearchRequest) -> SearchResult:
    """Like `search_binlogs`, for criteria with columns. Also raises ServerError."""
    binlogs = open_binlogs(context, request)
    criteria = request.criteria
    connections = ExitStack()

    def log_in() -> Queries:
        # The source's columns can only be traced back through all DDL up to now. The archive lacks the newest.
        if request.from_archive:
            names.read_ddl(ServedBinlogs(context.client).read(criteria.since))
        try:
            login = context.login
            address = request.source
            if address is None:
                cluster = read_cluster(context.client)
                login, address, _ = ServerLogins(context, cluster, login, FillOptions()).endpoint(cluster.source)
            return connections.enter_context(closing(login.connect(address)))
        except ServerError as error:
            raise OperationError(
                "--column needs the names of columns from the source",
                Reason.LOGIN,
                cause=error,
                advice="Check --defaults-file and --source",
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
