"""The job of ``kingbus binlogs search``. It asks the source for what the binlog lacks, and follows migrations as an
undo does.

Only ``--column`` cannot do without the source. Otherwise a search that cannot log in says what it has left open.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from functools import cache, lru_cache
from typing import Final

from kingbus_node.api.connection import AdminError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_map import TableMap
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.values import lacks_metadata
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.foreign_keys import CascadingKey, CascadingParents, read_cascading_keys
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.logins import ServerLogins
from kingbus_node.jobs.recovery.search.cascades import CascadeFinder
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.search.job import SearchRequest, SearchResult, open_binlogs
from kingbus_node.jobs.recovery.search.model import Gap, Match, Note
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.undo.column_names import SourceColumns
from kingbus_node.util.problems import Message, Text

_CACHED_TABLES: Final = 4096
_FAILURES: Final = (ServerError, OperationError, AdminError)


def search_binlogs(context: JobContext, request: SearchRequest) -> SearchResult:
    """Begin a search. This and the reading raise OperationError, AdminError, ConfigError, ServerError, StoreError and
    OSError.
    """
    binlogs = open_binlogs(context, request)
    criteria = request.criteria
    source = _Source(context, request)
    columns = ColumnFilter(criteria.columns, source.columns) if criteria.columns else None
    # Without a choice of tables, the parent's own change is listed.
    cascades = CascadeFinder(criteria, source) if criteria.tables else None
    search = Search(criteria, request.spool, columns=columns, cascades=cascades)

    def run() -> Iterator[Match | Gap | Note]:
        with source.connections:
            if columns is not None:
                source.read_ddl()
            yield from search.run(binlogs.read(criteria.since))
        if columns is not None:
            columns.check_names()
        if why := source.why_no_keys:
            yield Note(Message("rows that a foreign key's cascade has changed are not searched: ", why))

    return SearchResult(run(), search, binlogs, source.describe)


class _Source:
    """The source's present tables. It logs in when they are first needed. Implements `search.cascades.ForeignKeys`."""

    def __init__(self, context: JobContext, request: SearchRequest) -> None:
        self._context = context
        self._request = request
        self.connections = ExitStack()
        self.columns = SourceColumns(request.criteria, self._log_in_for_columns)
        self.why_no_keys: Text = ""
        # A node at the default address may have nothing to do with an archive. --column cannot do without one.
        self._has_cluster = not request.from_archive or context.knows_cluster or bool(request.criteria.columns)
        self._can_describe = self._has_cluster
        self._connection = cache(self._log_in)
        self._parents = cache(lambda: CascadingParents(self._connection()))
        self.read_ddl = cache(self._read_ddl)
        self._keys = lru_cache(_CACHED_TABLES)(self._read_keys)
        self._names = lru_cache(_CACHED_TABLES)(self._read_names)

    def referring_to(self, parent: TableName) -> Sequence[CascadingKey]:
        return () if self.why_no_keys else self._keys(parent)

    def column_names(self, table: TableName) -> Sequence[str]:
        return self._names(table)

    def describe(self, table: TableMap, place: FilePosition) -> TableMap:
        """Add the signs, character sets and members that a table map lacks, as far as they are certain."""
        if not (self._can_describe and any(map(lacks_metadata, table.columns))):
            return table
        try:
            self._connection()  # before the DDL is read, which takes longer
            self.read_ddl()
            return self.columns.described(table, place)
        except _FAILURES:  # the values are then shown as uncertain
            self._can_describe = False
            return table

    def _read_keys(self, parent: TableName) -> Sequence[CascadingKey]:
        try:
            server = self._connection()
            if not self._parents().may_include(parent):
                return ()
            if not (server.dialect.has_data_dictionary or server.dialect.is_mariadb):
                self.why_no_keys = "MySQL 5.7 does not list the keys that refer to a table"
                return ()
            return read_cascading_keys(server, parent) or ()  # None for a table that is not InnoDB's, or is gone
        except _FAILURES as error:
            self.why_no_keys = Message("cannot read the source's foreign keys: ", error)
            return ()

    def _read_names(self, table: TableName) -> Sequence[str]:
        definition = read_table(self._connection(), table)
        return () if definition is None else [column.name for column in definition.columns]

    def _read_ddl(self) -> None:
        self.columns.read_ddl(open_binlogs(self._context, self._request).read(self._request.criteria.since))

    def _log_in_for_columns(self) -> Queries:
        # The source's columns can only be traced back through all DDL up to now. The archive lacks the newest.
        if self._request.from_archive:
            self.columns.read_ddl(ServedBinlogs(self._context.client).read(self._request.criteria.since))
        try:
            return self._connection()
        except ServerError as error:
            raise OperationError(
                "--column needs the names of columns from the source",
                Reason.LOGIN,
                cause=error,
                advice="Check --defaults-file and --source",
            ) from error

    def _log_in(self) -> Queries:
        context = self._context
        login = context.login
        address = self._request.source
        if address is None:
            if not self._has_cluster:
                raise OperationError("the archive does not have them", Reason.LOGIN, advice="Give --source")
            cluster = read_cluster(context.client)
            login, address, _ = ServerLogins(context, cluster, login, FillOptions()).endpoint(cluster.source)
        return self.connections.enter_context(closing(login.connect(address)))
