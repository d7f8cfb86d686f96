"""The records of ``restore --into`` on a server: its unfinished work, and the transactions that it has left out."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.jobs.copies.fill import FillJournal

_SKIPPED: Final = "mysql.kingbus_skipped_gtids"
"""Outlives a restore with ``--skip-gtid``, because a server's GTIDs do not tell a skipped transaction from the rest."""

FORGET_SKIPPED: Final = f"DROP TABLE IF EXISTS {_SKIPPED}"


@dataclass(slots=True)
class RestoreJournal(FillJournal):
    """A restore's changes to a server. The field names are stored."""

    start: str = ""  # the GTIDs before the replay
    skipped: list[str] = field(default_factory=list)
    filters: dict[str, str] = field(default_factory=dict)  # the original replication filters
    fragile: bool = False  # with its original settings and filters, the server would apply the log wrongly
    events: list[tuple[str, str, bool | None]] | None = None  # schema, name and whether enabled, before the replay
    replayed_events: list[tuple[str, str]] = field(default_factory=list)  # those that it has created or altered
    spare: bool = field(default=False, metadata={"sparse": True})  # see `RestoreRequest.spare`
    tables: str = field(default="", metadata={"sparse": True})  # the `TableSelection.key`; '' for a whole server


def skipped_earlier(session: DbaSession) -> set[str]:
    """Return the GTIDs that finished restores have left out on this server."""
    rows = session.query(f"SELECT gtid FROM {_SKIPPED}") if has_table(session, _SKIPPED) else ()
    return {str(gtid) for (gtid,) in rows}


def record_skipped(session: DbaSession, gtids: Collection[str]) -> None:
    if gtids:
        session.run(
            f"CREATE TABLE IF NOT EXISTS {_SKIPPED} (gtid VARCHAR(100) PRIMARY KEY) ENGINE = InnoDB",
            f"REPLACE INTO {_SKIPPED} VALUES {', '.join(f'({quote(gtid)})' for gtid in gtids)}",
        )
