"""Record what Kingbus has put on a server, so that a later load deletes nothing that somebody else has added.

GTIDs cannot tell: a write may be unlogged, and on MariaDB it may carry the source's server_id. So a load records each
database before it creates it, and a restore that leaves its journal behind records each table, view, routine and event.
Functions raise ServerError and OperationError.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Self

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.databases import has_table, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.loading.pieces import DumpPiece, PieceKind
from kingbus_node.util.listing import list_some
from kingbus_node.util.typed_json import decode

UNDO_SCHEMA: Final = "kingbus_undo"
"""The database in which ``binlogs undo --spare`` compares rows."""


@dataclass(frozen=True, slots=True)
class Inventory:
    """Kingbus's own data on a server. It is kept with the journal, and its field names are stored."""

    databases: Sequence[str]
    objects: Sequence[TableName] | None = None  # None while a load or a replay may be creating more
    foreign: Sequence[TableName] = ()  # the objects that an earlier run has found to be somebody else's

    @classmethod
    def read(cls, session: DbaSession) -> Self | None:
        """Return the server's inventory. Releases before 0.4.0 kept none, and a clone deletes it."""
        found: Self | None = journal.read_attachment(session, journal.Attachment.INVENTORY, partial(decode, cls | None))
        return found

    def find_foreign(self, session: DbaSession) -> list[TableName]:
        """Return the server's objects that this inventory does not cover."""
        databases = list_databases(session)
        # A restore has recorded every object, so anything else is foreign.
        if self.objects is not None:
            return sorted(list_objects(session, databases).difference(self.objects))
        # Only the databases are recorded, so anything inside them counts as Kingbus's own, unless it is known not to.
        ignores_case = read_variable(session, "lower_case_table_names") != "0"

        def fold(name: str) -> str:
            return name.lower() if ignores_case else name

        own = set(map(fold, self.databases))
        other_databases = [name for name in databases if fold(name) not in own]
        known = list_objects(session, {str(name.database) for name in self.foreign}).intersection(self.foreign)
        return sorted(known | list_objects(session, other_databases))


def record_databases(session: DbaSession, foreign: Sequence[TableName] = ()) -> None:
    """Record that the present databases are Kingbus's own, except for some objects, and are about to change."""
    _save(session, Inventory(list_databases(session), foreign=foreign))


def record_objects(session: DbaSession) -> None:
    """Complete the inventory of `record_databases`, once nothing creates objects any more."""
    # There is none if the load has met a part of the dump that it did not understand.
    if (begun := Inventory.read(session)) is not None and begun.objects is None:
        databases = list_databases(session)
        _save(session, Inventory(databases, sorted(list_objects(session, databases).difference(begun.foreign))))


class LoadRecorder:
    """Keeps the inventory during the load of a dump. Create it once the server has been emptied."""

    def __init__(self, session: DbaSession) -> None:
        self._session = session
        self._databases = set(list_databases(session))
        self._is_understood = True
        record_databases(session)

    def watch(self, piece: DumpPiece) -> None:
        """Record what a piece of the dump will create."""
        # From an UNREAD piece on, the dump is not parsed, and may create any database. So the inventory is given up.
        if piece.kind is PieceKind.UNREAD and self._is_understood:
            self._is_understood = False
            _save(self._session, None)
        elif piece.kind in (PieceKind.DATABASE, PieceKind.USE) and piece.database not in self._databases:
            self._databases.add(piece.database)
            _save(self._session, Inventory(sorted(self._databases)))


def refuse_foreign(session: DbaSession, foreign: Collection[TableName]) -> None:
    """Refuse to empty a server that has some `foreign` objects."""
    if foreign:
        raise OperationError(
            f"{session.address} has data that Kingbus did not load, and that this command would delete: "
            f"{list_some(list(map(str, foreign)))}",
            Reason.NOT_EMPTY,
            advice="Use an empty server, or drop that data yourself if nobody needs it",
        )


def _save(session: DbaSession, inventory: Inventory | None) -> None:
    session.run(journal.attach(journal.Attachment.INVENTORY, inventory))


def list_objects(session: DbaSession, databases: Iterable[str]) -> set[TableName]:
    """Return the tables, views, routines and events in some databases."""
    # The database of ``binlogs undo --spare`` is Kingbus's own, and never counts as foreign.
    names = ", ".join(quote(name) for name in databases if name != UNDO_SCHEMA)
    if not names:
        return set()
    # Without a data dictionary, a dump drops and creates these tables, so an interrupted load may lack them.
    stores = {"ROUTINE": "mysql.proc", "EVENT": "mysql.event"}
    programs = [kind for kind in stores if session.dialect.has_data_dictionary or has_table(session, stores[kind])]
    return {
        TableName(*row)
        for kind in ("TABLE", *programs)
        for row in session.query(
            f"SELECT {kind}_SCHEMA, {kind}_NAME FROM information_schema.{kind}S WHERE {kind}_SCHEMA IN ({names})"
        )
    }
