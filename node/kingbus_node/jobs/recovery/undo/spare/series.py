"""A series of transactions whose binlog lacks only cascades, and all row events from its first to its last.

The spare compares the tables once for the whole series, and `tracing` divides that difference between the transactions.

The spare is the server on which a backup is restored, to get the rows that the binlog lacks.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple

from kingbus_node.binlog.constants import GTID_EVENTS
from kingbus_node.binlog.invert import RowRun
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.foreign_keys import read_foreign_keys
from kingbus_node.dbserver.facts.tables import TableDefinition, read_table
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import Transaction, TransactionReader, single_events
from kingbus_node.jobs.recovery.search.model import Gap, IncompleteError
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.mistake import MAX_EVENT_BYTES


class NotTraceableError(Exception):
    """The transactions have to be compared one by one. The text is a clause that says why."""


class Reference(NamedTuple):
    """A cascading foreign key. Columns are named by their positions, and rules as in information_schema."""

    parent: TableName
    referenced: Sequence[int]
    child: TableName
    columns: Sequence[int]
    on_delete: str
    on_update: str


@dataclass(frozen=True, slots=True)
class Series:
    """Transactions that the spare compares together. The field names are stored on the spare.

    A transaction is named by its `event_digest`. `start` is where the first one begins, and `last` names the last one.
    """

    start: FilePosition
    committed: int  # Unix microseconds of the first transaction
    last: str
    tables: Sequence[TableName]  # that are compared
    members: Mapping[str, Sequence[int]]  # for each transaction, the positions in `tables` of those that it reaches
    references: Sequence[Reference] = ()

    def read(
        self,
        log: ClusterLog,
        parents: Collection[TableName],
        keep: Callable[[str, RowRun], None],
        tick: Callable[[], None],
    ) -> None:
        """Give `keep` each change to `tables` and their `parents`, whoever has made it, with its transaction. Raises
        NotTraceableError, OperationError and BinlogError.
        """
        reader = _RowReader(self.tables, parents, keep)
        with closing(log.read_file(self.start)) as chunks:
            reader.add(next(single_events(chunks)))  # the FORMAT_DESCRIPTION
        for run in log.read_from(self.start, self.committed):
            if isinstance(run, Gap):
                advice = "Run the command again" if run.is_temporary else ""
                problem = "cannot read the binlogs between the transactions"
                raise OperationError(problem, Reason.BINLOGS, cause=run.reason, advice=advice)
            with suppress(IncompleteError):  # a gap follows
                for event in single_events(run.chunks):
                    # A transaction begins. An event that is not bytes is too large for memory, and no GTID event.
                    if isinstance(event, bytes) and event[4] in GTID_EVENTS:
                        reader.current = event_digest(event)
                        reader.transactions.clear()
                        tick()
                    reader.add(event)
                    if reader.current == self.last and not reader.is_open:
                        return
        raise NotTraceableError("the binlogs end before the last of them")


def event_digest(event: bytes) -> str:
    """Name a transaction by its whole GTID event, because a GTID can be missing or recur."""
    return sha256(event).hexdigest()[:24]


def read_references(spare: DbaSession, children: Mapping[TableName, TableDefinition]) -> Iterator[Reference]:
    """Yield the foreign keys that cascade to the tables `children`.

    A key whose parent the spare lacks is left out, because that parent cannot have cascaded during the replay.
    """

    def positions(table: TableDefinition, names: Sequence[str]) -> list[int]:
        return list(map([column.name.lower() for column in table.columns].index, names))

    for key in read_foreign_keys(spare, children, may_list=spare.grants.has("PROCESS")):
        if key.child in children and (key.on_delete or key.on_update) and (parent := read_table(spare, key.parent)):
            database, table, name = (quote(str(part)) for part in (*key.child, key.name))
            for on_delete, on_update in spare.query(
                "SELECT DELETE_RULE, UPDATE_RULE FROM information_schema.REFERENTIAL_CONSTRAINTS "
                f"WHERE CONSTRAINT_SCHEMA = {database} AND TABLE_NAME = {table} AND CONSTRAINT_NAME = {name}"
            ):
                referenced = positions(parent, key.referenced)
                columns = positions(children[key.child], key.columns)
                yield Reference(key.parent, referenced, key.child, columns, str(on_delete), str(on_update))


class _RowReader(TransactionReader):
    """Passes the row changes of some tables to `keep`, and raises NotTraceableError if they cannot be followed."""

    def __init__(
        self, compared: Collection[TableName], parents: Collection[TableName], keep: Callable[[str, RowRun], None]
    ) -> None:
        super().__init__(MAX_EVENT_BYTES)
        self.current = ""  # the `event_digest` of the open transaction, which the caller sets
        self._compared = set(compared)
        self._wanted = {*compared, *parents}
        self._take = keep
        self._unrelated_xa: set[bytes] = set()

    def _wants(self, table: TableName) -> bool:
        return table in self._wanted

    def _keep(self, transaction: Transaction, run: RowRun) -> None:
        # The rows of a compared table are needed whole. Those of a mere parent only start cascades.
        if run.table.absent and run.table.map.name in self._compared:
            self._refuse(transaction, Obstacle.ROW_IMAGE, f"has logged only some columns of {run.table.map.name}")
        self._take(self.current, run)

    def _add_xa(self, transaction: Transaction, statement: bytes) -> None:
        """Refuse an XA transaction that has changed a wanted table, or that was prepared before the series."""
        _, verb, xid = statement.split(b" ", 2)
        # `transaction.tables` has only the wanted tables. XA COMMIT has its own GTID and no rows, so it is harmless
        # only if its XA END was seen without a change to a wanted table.
        if transaction.tables or (verb == b"COMMIT" and xid not in self._unrelated_xa):
            self._refuse(transaction, Obstacle.XA, "is an XA transaction")
        if verb == b"END":
            self._unrelated_xa.add(xid)

    @staticmethod
    def _refuse(transaction: Transaction, obstacle: Obstacle, reason: str) -> None:
        """Raise NotTraceableError for an obstacle in a transaction, unless it cannot affect the wanted tables."""
        # This obstacle is a logged ROLLBACK. It is harmless before any change to a wanted table.
        is_unrelated = obstacle is Obstacle.NON_TRANSACTIONAL and not transaction.tables
        # `AffectedTableFinder` has already refused the DDL and the other statements that can reach a wanted table.
        if obstacle not in (Obstacle.STATEMENT, Obstacle.DDL) and not is_unrelated:
            raise NotTraceableError(str(transaction.cannot_undo(obstacle, reason)))
