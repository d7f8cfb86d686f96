"""Names the things that a server has, but that its dump lacks. Functions raise ServerError.

None of them fails the dump, because no backup at all would be worse. Each counts as a difference when it is loaded.
"""

from collections.abc import Iterator
from typing import Final

from kingbus_node.dbserver.facts.variables import read_status_like
from kingbus_node.dbserver.gaps import Gap
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some

_OWN_DEFINER: Final = "DEFINER NOT IN ('mysql.sys@localhost', 'mariadb.sys@localhost')"
_SYS_OBJECTS: Final = (
    ("TABLES", "TABLE", "TABLE_TYPE <> 'VIEW' AND TABLE_NAME <> 'sys_config'"),
    ("VIEWS", "TABLE", _OWN_DEFINER),
    ("ROUTINES", "ROUTINE", _OWN_DEFINER),
    ("TRIGGERS", "TRIGGER", _OWN_DEFINER),
    ("EVENTS", "EVENT", _OWN_DEFINER),
)
"""The tables of information_schema, the prefix of their columns, and the condition for an object that a user made."""


def sys_gaps(server: Queries) -> Iterator[Gap]:
    """Yield a gap for users' objects in sys. A copy keeps its own sys, which belongs to its version."""
    names = []
    for table, prefix, condition in _SYS_OBJECTS:
        rows = server.query(
            f"SELECT {prefix}_SCHEMA, {prefix}_NAME FROM information_schema.{table} "
            f"WHERE {prefix}_SCHEMA = 'sys' AND {condition}"
        )
        names += [f"sys.{name}" for database, name in rows if database == "sys"]  # the query may also find Sys
    if names:
        text = f"the dump lacks {list_some(sorted(names))} (move your own objects out of the database sys)"
        yield Gap(text, "sys")


def has_replicated_temporary_tables(server: Queries) -> bool:
    """Return whether a replica's applier has temporary tables, which later statements in the binlog may use."""
    return any(int(count) for count in read_status_like(server, "%open_temp_tables").values())


def temporary_tables_gap(address: Address) -> Gap:
    return Gap(
        f"the dump lacks the temporary tables that replication had open on {address}, so the binlogs after it may "
        "change the wrong table (set binlog_format = ROW on the source, and let its clients reconnect)"
    )
