"""The record of the transactions that ``restore --skip-gtid`` has left out on a server, whose GTIDs do not tell them
from the rest. It is no `Mark`, because such a server is often meant to become the source. Functions raise ServerError.
"""

from collections.abc import Collection
from typing import Final

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.queries import Queries
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some

_SKIPPED: Final = "mysql.kingbus_skipped_gtids"

FORGET_SKIPPED: Final = f"DROP TABLE IF EXISTS {_SKIPPED}"


def skipped_earlier(server: Queries) -> set[str]:
    """Return the GTIDs that finished restores have left out on this server."""
    rows = server.query(f"SELECT gtid FROM {_SKIPPED}") if has_table(server, _SKIPPED) else ()
    return {str(gtid) for (gtid,) in rows}


def record_skipped(session: DbaSession, gtids: Collection[str]) -> None:
    """Add GTIDs to those that restores have left out on this server."""
    if gtids:
        session.run(
            f"CREATE TABLE IF NOT EXISTS {_SKIPPED} (gtid VARCHAR(100) PRIMARY KEY) ENGINE = InnoDB",
            f"REPLACE INTO {_SKIPPED} VALUES {', '.join(f'({quote(gtid)})' for gtid in gtids)}",
        )


def refuse_if_skipped(server: Queries, address: Address, log: LogState) -> None:
    """Raise OperationError for a server that has left transactions out, unless it has become the source of `log`."""
    if (gtids := skipped_earlier(server)) and read_identity(server).key != source_identity(log):
        raise OperationError(
            f"{address} was restored without {list_some(sorted(gtids))}, so it has the source's GTIDs but other rows, "
            "and must not be copied",
            Reason.DIFFERS,
            advice="Use another server. If the source comes from the same restore, run on the source: "
            f"{FORGET_SKIPPED};",
        )
