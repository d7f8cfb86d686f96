"""The ways back with which ``kingbus binlogs search`` ends."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.table_names import ChangeKind
from kingbus_node.cli.typed import spelling
from kingbus_node.jobs.recovery.inversion.removals import read_removal
from kingbus_node.jobs.recovery.search.model import Match
from kingbus_node.util.suggestions import suggest


class RecoveryHint(NamedTuple):
    """A command that recovers from one kind of transaction. The transaction's name goes between the two parts."""

    purpose: str
    before: str
    after: tuple[str, ...] = ()

    def line(self, selection: Sequence[str]) -> str:
        return f"{self.purpose}: {spelling().command(suggest(self.before, *selection, *self.after))}"


def recovery_hint(match: Match) -> RecoveryHint | None:
    """Return the command that recovers from a transaction, if there is one."""
    if all(change.rows for change in match.changes):
        return RecoveryHint("To take a transaction back", "binlogs undo")
    ddl = [change.statement or "" for change in match.changes if change.kind is ChangeKind.DDL]
    if not all(read_removal(Statement(text.encode(errors="replace"))) for text in ddl):
        before = "--before-gtid" if match.gtid else "--until-position"
        return RecoveryHint("To get a table as it was before DDL", f"restore --into HOST:PORT --table TABLE {before}")
    if any(change.statement for change in match.changes):
        purpose = f"To take {'a DROP or TRUNCATE' if ddl else 'a statement'} back, with a backup and an empty server"
        return RecoveryHint(purpose, "binlogs undo", ("--spare", "HOST:PORT"))
    return None
