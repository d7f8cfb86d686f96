"""Refuses a server whose clone would be incomplete or unsafe, and bounds the GTIDs of a clone."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import prepared_xa
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job, check_privileges
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.dump_source import read_data_position
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import wait_until

MAX_BUFFER: Final = 8 << 20  # of clone_buffer_size, which bounds a packet, and so a part
_CONCURRENT_DDL: Final = (8, 0, 27)
_XA_WAIT: Final = 2.0  # seconds in which an application commits what it has prepared
_CATALOG_TIMEOUT: Final = 600.0
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def check_donor(server: ServerConnection, address: Address, *, archive_is_encrypted: bool) -> bool:
    """Raise OperationError unless a clone of the server is a full and safe backup. Return whether it has encrypted
    data. Raises ServerError.
    """

    def refusal(problem: Text) -> OperationError:
        return OperationError(
            f"cannot clone {address}",
            Reason.UNSUPPORTED,
            cause=problem,
            advice="To take a dump instead, use --method dump",
        )

    if server.dialect.is_mariadb:
        raise refusal("MariaDB has no clone plugin")
    if server.dialect.version < _CONCURRENT_DDL:
        raise refusal("a clone that does not block DDL needs MySQL 8.0.27 or newer")
    check_privileges(read_grants(server), server.dialect, Job.RECORD_CLONE, server.user, address)
    server.set_timeout(_CATALOG_TIMEOUT)
    variables = read_variables(server)
    problems = [*_setting_problems(variables, address), *_data_problems(server)]
    encrypted = _names(server, "SELECT NAME FROM information_schema.INNODB_TABLESPACES WHERE ENCRYPTION = 'Y'")
    encrypted += [f"the {log} log" for log in ("redo", "undo") if variables[f"innodb_{log}_log_encrypt"] == "ON"]
    needs = {"a connection with TLS": server.tls, "archive.encryption.key_file": archive_is_encrypted}
    # The donor sends its keys with encrypted data, so both the connection and the archive must protect them.
    if encrypted and (missing := " and ".join(need for need, is_met in needs.items() if not is_met)):
        problems.append(
            f"a clone has the encryption keys of {list_some(encrypted)} in the clear, so it needs {missing}"
        )
    if problems:
        raise refusal(Message.join("; ", problems))
    return bool(encrypted)


def _setting_problems(variables: Mapping[str, str], address: Address) -> Iterator[Text]:
    """Yield each reason why the clone plugin, as it is set up, cannot take a backup."""
    # The plugin's variables exist only while it is loaded.
    if "clone_buffer_size" not in variables:
        command = suggest("source install-plugin", address, "clone")
        yield Message(
            "the clone plugin is not loaded (run ", command, " with an administrator's login, also for each candidate)"
        )
        return
    if int(variables["clone_buffer_size"]) > MAX_BUFFER:
        yield f"clone_buffer_size is more than {MAX_BUFFER}"
    if variables["clone_block_ddl"] == "ON":
        yield "clone_block_ddl is ON, so DDL would wait for the whole backup"


def _data_problems(server: Queries) -> Iterator[str]:
    """Yield each reason why a clone would lack some of the server's data, or could not be restored safely."""
    if tables := _names(
        server,
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') FROM information_schema.TABLES "
        "WHERE ENGINE NOT IN ('InnoDB', 'BLACKHOLE', 'PERFORMANCE_SCHEMA') "
        "AND NOT (TABLE_SCHEMA = 'mysql' AND TABLE_NAME IN ('general_log', 'slow_log'))",
    ):
        yield f"a clone has only InnoDB tables, so it would lack the rows of {list_some(tables)}"
    if outside := _names(
        server,
        "SELECT TABLESPACE_NAME FROM information_schema.FILES "
        "WHERE FILE_NAME LIKE '%.ibd' AND (FILE_NAME NOT LIKE './%' OR FILE_NAME LIKE './../%')",
    ):
        yield f"a restore would write outside its data directory, for the tablespaces {list_some(outside)}"
    prepared = set(prepared_xa(server))
    if prepared and not wait_until(lambda: prepared.isdisjoint(prepared_xa(server)), _XA_WAIT, 0.05):
        yield "an XA transaction stays prepared, and would hold its locks on a restored server (see XA RECOVER)"
    if not read_data_position(server):
        yield "it has no GTIDs yet, by which a restore tells a finished clone from a failed one"


def _names(server: Queries, query: str) -> list[str]:
    return sorted(str(name) for (name,) in server.query(query))


def read_upper_bound(server: Queries) -> ExecutedSet:
    """Return GTIDs that include all that InnoDB has committed. A GTID enters gtid_executed only after the commit, and
    is in gtid_owned until then. Raises ServerError.
    """
    owned = server.value("SELECT @@GLOBAL.gtid_owned")  # UUID:NUMBER#THREAD..., with nothing before the next UUID
    sets = re.sub(r"#\d+", "", _UUID.sub(r",\g<0>", owned)).split(",")
    sets.append(read_data_position(server).to_json())
    return executed_from_json(server.dialect.flavor, ",".join(filter(str.strip, sets)))
