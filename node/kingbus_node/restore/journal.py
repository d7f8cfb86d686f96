"""The record of an unfinished ``restore --into``. It is kept on the server itself, outside its binlog, so that the
command can continue from any machine.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import asdict, dataclass, field
from enum import StrEnum, auto
from typing import Final, Self

from kingbus_node.failover.server.channel import quote
from kingbus_node.provision.errors import ProvisionError
from kingbus_node.provision.session import JOURNAL_SCHEMA, Session

_TABLE: Final = f"{JOURNAL_SCHEMA}.journal"
_SKIPPED: Final = "mysql.kingbus_skipped_gtids"
"""Outlives a restore with ``--skip-gtid``, because a server's GTIDs do not tell a skipped transaction from the rest."""

CREATE: Final = (
    f"CREATE DATABASE IF NOT EXISTS {JOURNAL_SCHEMA}",
    f"CREATE TABLE IF NOT EXISTS {_TABLE} (id INT PRIMARY KEY, json LONGTEXT NOT NULL) ENGINE = InnoDB",
)
DROP: Final = f"DROP DATABASE {JOURNAL_SCHEMA}"
FORGET_SKIPPED: Final = f"DROP TABLE IF EXISTS {_SKIPPED}"


class Phase(StrEnum):
    LOADING = auto()  # the data is incomplete, whatever the GTIDs say
    LOADED = auto()  # the GTIDs describe the data, and there is no channel
    REPLAYING = auto()


@dataclass(slots=True)
class Journal:
    """A restore's changes to a server. Each change is recorded before it is made. The field names are stored."""

    phase: Phase
    start: str  # the GTIDs before the replay
    backup: str = ""  # the id or file name of the backup; '' if the server was loaded by other means
    skipped: list[str] = field(default_factory=list)
    server_id: str = ""  # the temporary one. A server that has another has restarted
    settings: dict[str, str] = field(default_factory=dict)  # the original values of those that were changed
    filters: dict[str, str] = field(default_factory=dict)  # likewise, the replication filters
    fragile: bool = False  # with its original settings and filters, the server would apply the log wrongly
    events: list[tuple[str, str, bool | None]] | None = None  # schema, name and whether enabled, before the replay
    replayed_events: list[tuple[str, str]] = field(default_factory=list)  # those that it has created or altered

    @classmethod
    def read(cls, session: Session) -> Self | None:
        """Return the server's record, if it has one. Raises SourceError and ProvisionError."""
        text = _exists(session, _TABLE) and session.value(f"SELECT json FROM {_TABLE}")
        if not text:
            return None
        try:
            values = json.loads(text)
            return cls(**values | {"phase": Phase(values["phase"])})
        except (ValueError, TypeError, KeyError) as error:
            raise ProvisionError(f"cannot read {_TABLE} on {session.address}. Restore into a new server") from error

    def statement(self) -> str:
        """Return the statement that saves this record."""
        return f"REPLACE INTO {_TABLE} VALUES (1, {quote(json.dumps(asdict(self)))})"


def skipped_earlier(session: Session) -> set[str]:
    """Return the GTIDs that finished restores have left out on this server."""
    rows = session.connection.query(f"SELECT gtid FROM {_SKIPPED}") if _exists(session, _SKIPPED) else ()
    return {str(gtid) for (gtid,) in rows}


def record_skipped(session: Session, gtids: Collection[str]) -> None:
    if gtids:
        session.run(
            f"CREATE TABLE IF NOT EXISTS {_SKIPPED} (gtid VARCHAR(100) PRIMARY KEY) ENGINE = InnoDB",
            f"REPLACE INTO {_SKIPPED} VALUES {', '.join(f'({quote(gtid)})' for gtid in gtids)}",
        )


def _exists(session: Session, table: str) -> bool:
    schema, name = map(quote, table.split("."))
    query = f"SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {name}"
    return bool(session.value(query))
