"""The ways back with which ``kingbus binlogs search`` ends."""

from __future__ import annotations

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.table_names import ChangeKind
from kingbus_node.cli.output import program
from kingbus_node.jobs.recovery.inversion.removals import read_removal
from kingbus_node.jobs.recovery.search.model import Match


def way_back(match: Match) -> str:
    """Return a line with the command for a transaction, or '' if there is none. In it, {} stands for the name, and
    {cluster} and {kubectl} for the typed options of those kinds.
    """
    undo = f"{program()} binlogs undo {{}}{{cluster}}"
    if all(change.rows for change in match.changes):
        return f"To take a transaction back: {undo}"
    ddl = [change.statement or "" for change in match.changes if change.kind is ChangeKind.DDL]
    if not all(read_removal(Statement(text.encode(errors="replace"))) for text in ddl):
        before = "--before-gtid" if match.gtid else "--until-position"
        restore = f"{program()} restore --into HOST:PORT --table TABLE {before} {{}}{{kubectl}}"
        return f"To get a table as it was before DDL: {restore}"
    if any(change.statement for change in match.changes):
        what = "a DROP or TRUNCATE" if ddl else "a statement"
        return f"To take {what} back, with a backup and an empty server: {undo} --spare HOST:PORT"
    return ""
