"""Decide whether a filtered user gets a statement, by the objects that it changes.

A statement is sent only in a form that needs nothing that the user was not sent, so that a replica can apply it. What
holds no rows is withheld if it has no such form. Anything else then stops the dump.
"""

import re
from collections.abc import Iterable
from typing import Final

from kingbus_node.binlog.changed_tables import MAX_STATEMENT, ChangeParser, Statement
from kingbus_node.binlog.collations import codec_of
from kingbus_node.binlog.errors import UnfilterableError
from kingbus_node.binlog.filtering.references import merged_tables, named_tables, without_tablespace
from kingbus_node.binlog.filtering.statement_format import judge_change
from kingbus_node.binlog.filtering.tables import AllowedTables
from kingbus_node.binlog.filtering.withheld import Earlier, Withheld, may_send, may_send_trigger, other_trigger
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.binlog.tokens import NotUnderstoodError

type Verdict = bool | str | bytes
"""True to send a statement, False to hide it, or the text to send in its place: see `events.with_text`."""

_MAINTENANCE: Final = ("OPTIMIZE", "REPAIR", "ANALYZE")
_TRANSACTION_CONTROL: Final = ("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA")
_ALTER_VIEW: Final = re.compile(rb"ALTER (?:ALGORITHM=UNDEFINED )?")  # as the server writes it; the default makes room


def judge_statement(statement: Statement, allowed: AllowedTables, earlier: Earlier | None = None) -> Verdict:
    """Judge any statement but the server's own BEGIN, COMMIT, SAVEPOINT and XA. Raises `UnfilterableError`.

    Without `earlier`, it is judged as if it were the first in the log.
    """
    try:
        readings = [_Reading(text, statement, allowed, earlier) for text in statement.readings]
        verdicts = [reading.judge() for reading in readings]
    except NotUnderstoodError, RecursionError:
        problem = f"is over {MAX_STATEMENT >> 20} MiB long" if statement.truncated else "is not understood"
        raise UnfilterableError(f"has a statement that {problem}, and may use hidden tables") from None
    if all(verdict == verdicts[0] for verdict in verdicts):
        return verdicts[0]
    if readings[0].defines_view_or_trigger:
        return False
    raise UnfilterableError("has a statement whose table names depend on the character set")


class _Reading:
    """One of a statement's `readings`. Methods raise `NotUnderstoodError` or `UnfilterableError`."""

    def __init__(self, text: str, statement: Statement, allowed: AllowedTables, earlier: Earlier | None) -> None:
        self._text = text
        self._statement = statement
        self._allowed = allowed
        self._earlier = earlier or (lambda: Withheld(allowed))
        self._parser = parser = ChangeParser(text, statement)
        changes = parser.changes()
        self._tables = [change.table for change in changes]
        self._changes_rows = any(change.kinds != (ChangeKind.DDL,) for change in changes)
        self.defines_view_or_trigger = parser.kind in ("VIEW", "TRIGGER") and parser.verb in ("CREATE", "ALTER")

    def judge(self) -> Verdict:
        parser = self._parser
        verb = parser.verb
        kind = parser.kind
        if verb in _TRANSACTION_CONTROL:
            raise NotUnderstoodError
        if kind in ("DATABASE", "SCHEMA"):
            return self._allowed.allows_part_of(parser.subject.database or "")
        if kind == "REFERENCE":
            return self._spatial_reference_system()
        if (verb, kind) == ("DROP", "TRIGGER"):
            return self._drop_trigger()
        if not self._tables:  # accounts, routines, scheduled events, tablespaces and FLUSH
            return False
        if self.defines_view_or_trigger:
            return self._view() if kind == "VIEW" else self._trigger()
        if verb == "RENAME" or (verb == "ALTER" and len(self._tables) > 1):
            return self._rename()
        if verb in _MAINTENANCE or (verb == "DROP" and kind != "INDEX"):
            return self._list()
        if self._changes_rows:
            send = judge_change(self._tables, self._text, self._statement, self._allowed)
            return self._definition() if send and verb == "CREATE" else send
        return self._definition()

    def _spatial_reference_system(self) -> Verdict:
        """Send it to everyone: it holds no table's content, and a column cannot do without it."""
        parser = self._parser
        if parser.verb != "DROP":
            return True
        parser.skip("SYSTEM", "IF", "EXISTS")
        return f"DROP SPATIAL REFERENCE SYSTEM IF EXISTS {parser.identifier()}"

    def _drop_trigger(self) -> Verdict:
        """DROP TRIGGER does not name its table, so the user may not have the trigger."""
        allowed = self._allowed
        trigger = self._parser.subject
        has_triggers = allowed.views_and_triggers or allowed.all_triggers
        visible = has_triggers and allowed.allows_part_of(trigger.database or "")
        return visible and f"DROP TRIGGER IF EXISTS {self._sql([trigger])}"

    def _trigger(self) -> Verdict:
        parser = self._parser
        table = self._tables[0]
        if may_send_trigger(table, self._text, self._statement, self._allowed):
            other = other_trigger(parser, table)
            if other is None or not self._earlier().blocks_trigger(other):
                return True
        return parser.replaces and self._allowed.allows(table) and self._drop_trigger()

    def _view(self) -> Verdict:
        parser = self._parser
        allowed = self._allowed
        view = self._tables[0]
        if may_send(view, self._text, self._statement, allowed):
            withheld = self._earlier()
            if not withheld.blocks_view(self._text, self._statement):
                alter = _ALTER_VIEW.match(self._statement.data)
                if alter and withheld.lacks_view(view):
                    return b"CREATE OR REPLACE " + self._statement.data[alter.end() :]
                return True
        # The former definition must not stay on a replica, where it would give other rows than the source's.
        had_one = (parser.verb == "ALTER" or parser.replaces) and allowed.views_and_triggers and allowed.allows(view)
        return had_one and f"DROP VIEW IF EXISTS {self._sql([view])}"

    def _list(self) -> Verdict:
        """Judge a statement that does the same to each of its tables."""
        parser = self._parser
        allowed = self._allowed
        kind = parser.kind if parser.kind in ("VIEW", "SEQUENCE") else "TABLE"
        drops = parser.verb == "DROP"
        # A replica may have an excluded shadow table, under which `_rename` has left the old rows.
        kept = list(filter(allowed.allows_or_shadows if drops and kind == "TABLE" else allowed.allows, self._tables))
        may_lack = kind == "VIEW" or not all(map(allowed.allows, kept))
        if not kept or (kept == self._tables and not may_lack):
            return bool(kept)
        temporary = " TEMPORARY" if parser.temporary else ""
        if_exists = " IF EXISTS" if drops and (parser.if_exists or may_lack or self._statement.error) else ""
        return f"{parser.verb}{temporary} {kind}{if_exists} {self._sql(kept)}"

    def _rename(self) -> Verdict:
        """Judge RENAME, and ALTER TABLE with a new name or another table's partition."""
        parser = self._parser
        tables = self._tables
        # The swap of an online schema change is sent even to a user whose filter excludes the shadow tables.
        visible = list(map(self._allowed.allows_or_shadows, tables))
        if any(visible) and parser.verb == "RENAME":
            lacking = self._earlier().renames_lacking(tables)
            visible = [keep and not lacking[number // 2] for number, keep in enumerate(visible)]
        if not any(visible):
            return False
        if all(visible):
            return parser.verb == "RENAME" or self._without_tablespace()
        if parser.verb != "RENAME" or visible[::2] != visible[1::2]:
            raise UnfilterableError("moves rows between an allowed and a hidden table, by a rename or an exchange")
        names = [self._sql([table]) for table, keep in zip(tables, visible, strict=True) if keep]
        pairs = ",".join(f"{old} TO {new}" for old, new in zip(names[::2], names[1::2], strict=True))
        return f"RENAME TABLE{' IF EXISTS' if parser.if_exists else ''} {pairs}"

    def _definition(self) -> Verdict:
        """Judge a statement that creates, alters or truncates one table."""
        parser = self._parser
        allows = self._allowed.allows
        send = allows(self._tables[0])
        if parser.kind != "TABLE":
            return send
        parts = [] if self._changes_rows else merged_tables(self._text, self._statement)  # or UNION joins queries
        if any(allows(part) != send for part in parts):
            raise UnfilterableError("joins allowed and hidden tables in a MERGE table. Allow all of them or none")
        if not send:
            return False
        read = named_tables(self._text, self._statement) if parser.verb == "CREATE" else ()
        if not all(map(allows, (*read, *filter(None, [parser.like])))):
            raise UnfilterableError("creates an allowed table from a hidden one")
        return self._without_tablespace()

    def _without_tablespace(self) -> Verdict:
        """Tablespaces are withheld: their files and names are the source's own, and a replica may lack older ones."""
        codec = codec_of(self._statement.collation)
        text = self._statement.data.decode(codec, "surrogateescape")
        edited = without_tablespace(text, self._statement)
        return edited == text or edited.encode(codec, "surrogateescape")

    def _sql(self, tables: Iterable[TableName]) -> str:
        """Return the names for a statement with the same default database, as short as they can safely be."""
        parts = ((table[1:] if table.database == self._statement.database else table) for table in tables)
        return ",".join(".".join(f"`{(part or '').replace('`', '``')}`" for part in name) for name in parts)
