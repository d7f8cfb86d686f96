"""Names the data that only one server has before a command deletes it, and protects data that is in no binlog.

There are two signs of unlogged data. A MySQL dump leaves another server's GTIDs in gtid_purged. A load with only
``sql_log_bin = 0`` leaves no GTID, so it shows only as tables of a former source that no binlog accounts for.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import closing

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbRange, MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.databases import list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.binlog_files import read_gtid_purged
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.table_lists import read_table_names
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.logins import ServerLogins
from kingbus_node.jobs.recovery.inversion.removals import read_removal
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.model import Criteria
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import is_file
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import shell_words

type _Contents = Mapping[str, Collection[TableName]]  # the tables and views of each database


def _imported_gtids(server: Queries, cluster: ClusterView) -> GtidSet:
    """Return the GTIDs of other servers that this one has in no binlog, and that the source lacks. MariaDB has none.

    Its own purged GTIDs do not count: those are ordinary errant transactions, which were logged once.
    """
    if not (purged := read_gtid_purged(server)):  # all its GTIDs are in its binlogs, or it is a MariaDB
        return GtidSet()
    errant = GtidSet.expect(compare(purged, cluster.state).errant())
    return errant - errant.written_by(read_identity(server).name)


class DiscardedData:
    """The databases of a server that is about to be emptied, compared by name with the source's. Nothing is changed.
    Methods raise OperationError, ServerError and AdminError.
    """

    def __init__(self, context: JobContext, session: DbaSession, cluster: ClusterView, options: FillOptions) -> None:
        self._context = context
        self._session = session
        self._cluster = cluster
        self._options = options
        self._logins = ServerLogins(context, cluster, session.login, options)
        # In this order, a table that the source drops meanwhile is dropped by a transaction beyond these GTIDs.
        self._gtids = read_gtids(session)
        self._own = _read_contents(session)
        on_source, self._source_error = self._read_source()
        cluster.refresh()
        # The databases and the tables that only this server has:
        self._databases = [name for name in self._own if name not in on_source]
        self._tables = sorted(
            table for name, tables in self._own.items() for table in tables if table not in on_source.get(name, ())
        )

    def _read_source(self) -> tuple[_Contents, Text]:
        """Return the contents of the source, or else of the donor. If neither can be read, return none, and why."""
        problems = []
        for address in dict.fromkeys(filter(None, (self._cluster.source, self._options.donor))):
            try:
                with closing(self._logins.endpoint(address).log_in(Job.INSPECT)) as other:
                    # From this machine, the source's address may lead to another server than it does from the nodes.
                    if address == self._cluster.source:
                        check_identity(other.connection, self._cluster.source_identity.key)
                    return _read_contents(other), ""
            except (ServerError, OperationError) as error:
                problems.append(Message(error))
        return {}, problems[0]

    def announce(self) -> None:
        """Name the databases and tables that the source lacks."""
        note = self._session.observer.note
        address = self._session.address
        if not (self._databases or self._tables):
            return
        if self._source_error:  # then everything on the server counts as missing from the source
            note(
                Message("The source cannot be read (", self._source_error, f"), so these may exist only on {address}:")
            )
        else:
            note(f"The source lacks these, which will be deleted from {address}:")
        for name in self._databases:
            tables = list_some(sorted(str(table.table) for table in self._own[name]))
            note(f"  the database {name} ({tables or 'no tables'})")
        for table in self._tables:
            if table.database not in self._databases:  # the others were listed with their database
                note(f"  the table {table}")

    def refuse_if_unlogged(self, saved: Iterable[Transaction] = ()) -> None:
        """Refuse a server of this cluster that may hold unlogged data, unless the user has given that data up. `saved`
        are the errant transactions that the command saves.
        """
        if self._options.discard_unlogged:
            return
        imported = _imported_gtids(self._session, self._cluster)
        # Neither of the two signs that the top of this file describes can apply.
        if not imported and not self._was_source():
            return
        unexplained = self._unexplained_tables(saved)
        if imported:
            sign = f"it has the GTIDs {imported} of an imported dump, and the source lacks them"
        elif not unexplained:  # a former source, but binlogs account for every table that only it has
            return
        elif self._source_error:
            sign = "it was a source, and its tables cannot be checked until the present source can be read"
        else:
            sign = f"it was a source, and no binlog explains why only it has {list_some(list(map(str, unexplained)))}"
        raise OperationError(
            f"{self._session.address} may hold data that is in no binlog",
            Reason.NOT_EMPTY,
            cause=sign,
            advice=self._advise_saving({table.database for table in unexplained}),
        )

    def _was_source(self) -> bool:
        """Return whether the server, or another at its address, was once the source.

        The address counts too, because ``candidates add`` asks the user to give a former source another identity.
        """
        addresses = {known.address for known in self._cluster.state.metadata.known_sources.values()}
        return self._cluster.was_source(read_identity(self._session)) or str(self._session.address) in addresses

    def _unexplained_tables(self, saved: Iterable[Transaction]) -> list[TableName]:
        """Return the tables that the source lacks, except those that a saved transaction has created, and those that
        the source has dropped or renamed since.
        """
        ignores_case = read_variable(self._session, "lower_case_table_names") != "0"

        def key(name: TableName) -> str:
            return str(name).lower() if ignores_case else str(name)

        def without(tables: Iterable[TableName], explained: Iterable[TableName]) -> list[TableName]:
            """Leave out each table that is `explained`, or whose whole database is."""
            keys = set(map(key, explained))
            return [table for table in tables if keys.isdisjoint((key(table), key(table._replace(table=None))))]

        # A name without a table stands for a whole database. That must not explain all the tables in it.
        creating = (one for one in saved if one.creates_tables)
        left = without(self._tables, (table for one in creating for table in one.tables if table.table))
        # If the source cannot be read, every table seems to be missing there, and the log cannot explain that.
        if not left or self._source_error:
            return left
        return without(left, _changed_since(self._gtids, self._cluster, self._session))

    def _advise_saving(self, suspects: Collection[str | None]) -> str:
        """Return the commands that save the data. `suspects` are the databases that have unexplained tables."""
        address = self._session.address
        name = re.sub(r"[^\w.]+", "-", str(address), flags=re.ASCII)
        lines = ["Nothing was deleted."]
        if self._own:
            lines += ["To save all its databases, run:", f"  {self._dump(list(self._own))} > saved-{name}.sql"]
        # Only a database that the source is known to lack can be loaded there without replacing any of its tables.
        missing = [one for one in self._databases if one in suspects]
        if missing and not (self._source_error or self._cluster.has_external_source):
            program = self._session.dialect.client_programs[0]
            client = self._client(program, self._logins.for_copies, self._cluster.source)
            lines += [
                f"To copy {list_some(missing)} to the source and its replicas, run:",
                f"  {self._dump(missing)} > missing-{name}.sql && {client} < missing-{name}.sql",
            ]
        return "\n".join([*lines, "To delete its data, run this command again with --discard-unlogged."])

    def _dump(self, databases: Sequence[str]) -> str:
        """Return the shell command for a dump whose load enters the binlog."""
        session = self._session
        if session.dialect.is_mariadb:
            program = "mariadb-dump"
            options = []
        else:
            program = "mysqldump"
            options = ["--set-gtid-purged=OFF"]
        options += ["--single-transaction", "--routines", "--events", "--hex-blob", "--databases", "--", *databases]
        return f"{self._client(program, session.login, session.address)} {shell_words(*options)}"

    def _client(self, program: str, login: Login, server: Address) -> str:
        """Return the start of a shell command that runs a client program with a login, on the user's machine."""
        # A remote job runs in a pod, whose files the user's machine does not have. A login has no `file` unless an
        # option file gives every client program that login, and even then the file need not exist.
        if self._context.is_remote or login.file is None or not is_file(login.file):
            account = [f"--user={login.user}"]
            if login.password:
                account.append("--password")  # which makes the program ask for it
        else:
            account = [f"--defaults-file={login.file}"]
        return shell_words(program, *account, "--protocol=tcp", f"--host={server.host}", f"--port={server.port}")


def _read_contents(server: Queries) -> _Contents:
    return {name: set(read_table_names(server, name)) for name in list_databases(server)}


def _changed_since(gtids: ServerGtids, cluster: ClusterView, session: DbaSession) -> set[TableName]:
    """Return the tables that a statement in the log has changed beyond a server's `gtids`, and the dropped databases.
    A part of the log that cannot be read adds nothing.
    """
    changed: set[TableName] = set()

    def watch(statement: Statement, name: str, start: FilePosition) -> None:
        has_gtid = name != str(start)  # a transaction without a GTID is named by its position
        # Statements that the server has executed itself cannot explain why its tables differ from the source's.
        if has_gtid and gtids.lacks(executed_from_json(cluster.flavor, name)):
            changed.update(change.table for change in changed_tables(statement) if change.table.table)
            if removal := read_removal(statement):
                changed.update(removal.tables)

    lacking = _lacking_ranges(gtids, cluster)
    # There is nothing to search if the server lacks no transaction, or no served binlog has any that it lacks.
    if lacking and (first := next(cluster.client.binlogs_from(gtids=lacking), None)):
        session.observer.step("Look in the cluster's binlogs for statements that have dropped or renamed them")
        runs = ServedBinlogs(cluster.client).read_from(FilePosition(first.name, FIRST_POSITION), None)
        for _ in Search(Criteria(kinds=frozenset()), watch=watch, tick=session.tick).run(runs):
            pass
    return changed


def _lacking_ranges(gtids: ServerGtids, cluster: ClusterView) -> str:
    """Return the log's transactions that a server lacks, written as in `Binlog.gtids`."""
    lacking = gtids.lacks(cluster.executed)
    # MySQL's GTID sets are ranges already. MariaDB's state has only the last GTID of each domain and server.
    if not isinstance(lacking, MariadbState):
        return str(lacking)
    own = MariadbState.expect(gtids.executed)
    return ",".join(
        str(MariadbRange(domain, server, (own.last_sequence(domain, server) or 0) + 1, last))
        for domain, server, last in lacking
    )
