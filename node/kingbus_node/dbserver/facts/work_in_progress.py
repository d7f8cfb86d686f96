"""The work that a server has begun, and that its position does not yet describe. The global read lock waits for it, so
only a reader without that lock has to look.
"""

from typing import Final

from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.binlog.statement_kind import DEFINING
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.sessions import read_statement_kinds
from kingbus_node.dbserver.facts.variables import read_status, read_variable
from kingbus_node.dbserver.queries import Queries

_ANONYMOUS: Final = "ongoing_anonymous_transaction_count"
_FILE, _OFFSET = "binlog_snapshot_file", "binlog_snapshot_position"


def may_be_committing(server: Queries) -> bool:
    """Return False only if the server's position and the data of a new snapshot had the same transactions at some
    moment during this call. A transaction is logged before its commit, and on MySQL gets its GTID in between.

    On MariaDB, the account needs BINLOG MONITOR, and this hangs while commits wait for an acknowledgement.
    """
    if not server.dialect.is_mariadb:
        if read_gtids(server).committing:
            return True
        count = read_status(server, [_ANONYMOUS]).get(_ANONYMOUS)
        return read_variable(server, "gtid_mode") != GTIDS_ON if count is None else count != "0"
    logged = read_binlog_status(server)
    logs_applied = logged is not None and read_variable(server, "log_slave_updates") == "1"
    if not logs_applied and any(channel.applying for channel in read_channels(server)):
        return True  # gtid_slave_pos changes only some time after the commit
    if logged is None:
        return False
    committed = read_status(server, [_FILE, _OFFSET])  # outside a snapshot, these are of the last commit
    return logged.end != (committed[_FILE], int(committed[_OFFSET]))


def read_ddl_sessions(server: Queries) -> list[int]:
    """Return the ids of the sessions that are running DDL, or waiting to. The account needs PROCESS."""
    kinds = read_statement_kinds(server).items()
    return [number for number, kind in kinds if kind.verb in (*DEFINING, "TRUNCATE") and not kind.is_temporary]
