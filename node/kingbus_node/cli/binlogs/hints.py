"""The commands with which ``kingbus binlogs search`` tells the user how to recover from the transactions it lists."""

from collections.abc import Sequence
from enum import Enum, auto
from typing import assert_never

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.table_names import ChangeKind
from kingbus_node.cli.typed import spelling
from kingbus_node.jobs.recovery.inversion.removals import read_removal
from kingbus_node.jobs.recovery.search.model import Match
from kingbus_node.util.suggestions import suggest


class RecoveryHint(Enum):
    """The ways to recover from a transaction, which depend on what the binlog has of it."""

    UNDO = auto()  # the binlog has its rows
    UNDO_REMOVAL_WITH_SPARE = auto()  # a DROP or a TRUNCATE
    UNDO_STATEMENT_WITH_SPARE = auto()  # rows were changed in statement format
    UNDO_CASCADE_WITH_SPARE = auto()  # a foreign key may have changed rows
    RESTORE_BEFORE_GTID = auto()  # other DDL, which no undo takes back
    RESTORE_UNTIL_POSITION = auto()  # such DDL without a GTID

    def line(self, selection: Sequence[str]) -> str:
        """Return the hint for this user. `selection` is the transaction's name, and any options that narrow it."""
        match self:
            case RecoveryHint.UNDO:
                purpose = "To take a transaction back"
                command = suggest("binlogs undo", *selection)
            case RecoveryHint.UNDO_REMOVAL_WITH_SPARE:
                purpose = "To take a DROP or TRUNCATE back, with a backup and an empty server"
                command = suggest("binlogs undo", *selection, "--spare", "HOST:PORT")
            case RecoveryHint.UNDO_STATEMENT_WITH_SPARE:
                purpose = "To take a statement back, with a backup and an empty server"
                command = suggest("binlogs undo", *selection, "--spare", "HOST:PORT")
            case RecoveryHint.UNDO_CASCADE_WITH_SPARE:
                purpose = "To take a cascade back, with a backup and an empty server"
                command = suggest("binlogs undo", *selection, "--spare", "HOST:PORT")
            case RecoveryHint.RESTORE_BEFORE_GTID:
                purpose = "To get a table as it was before DDL"
                command = suggest("restore", "--into", "HOST:PORT", "--table", "TABLE", "--before-gtid", *selection)
            case RecoveryHint.RESTORE_UNTIL_POSITION:
                purpose = "To get a table as it was before DDL"
                command = suggest("restore", "--into", "HOST:PORT", "--table", "TABLE", "--until-position", *selection)
            case _:
                assert_never(self)
        return f"{purpose}: {spelling().command(command)}"


def recovery_hint(match: Match) -> RecoveryHint | None:
    """Return the way to recover from a transaction, if one is known."""
    if any(change.parent for change in match.changes):
        return RecoveryHint.UNDO_CASCADE_WITH_SPARE
    if all(change.rows for change in match.changes):
        return RecoveryHint.UNDO
    ddl = [change.statement or "" for change in match.changes if change.kind is ChangeKind.DDL]
    if not all(read_removal(Statement(text.encode(errors="replace"))) for text in ddl):
        return RecoveryHint.RESTORE_BEFORE_GTID if match.gtid else RecoveryHint.RESTORE_UNTIL_POSITION
    if not any(change.statement for change in match.changes):
        return None
    return RecoveryHint.UNDO_REMOVAL_WITH_SPARE if ddl else RecoveryHint.UNDO_STATEMENT_WITH_SPARE
