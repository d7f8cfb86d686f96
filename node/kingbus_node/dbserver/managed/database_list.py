"""Lists a managed server's databases. The admin account may read no table, but it sees every database."""

from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.markers import JOURNAL_SCHEMA, Mark
from kingbus_node.dbserver.queries import Queries

CREATIONS_STATUS: Final = "com_create_db"
_MOST_DATABASES: Final = 1000  # a poll runs every second
_IGNORED: Final = ("mysql", "sys", "information_schema", "performance_schema", "ndbinfo", "test", JOURNAL_SCHEMA, *Mark)
_DIRECTORY_PREFIX: Final = "#mysql50#"  # how MariaDB lists a directory such as lost+found


@dataclass(frozen=True, slots=True)
class DatabaseList:
    """A server's databases, without Kingbus's marks and those that come with its installation."""

    names: frozenset[str]  # in lower case, because servers may differ in lower_case_table_names
    creations: int  # the CREATE DATABASE statements since its start, which reveal one that was dropped and recreated


def read_database_list(server: Queries, status: Variables) -> DatabaseList | None:
    """Return the list, or None if it would be incomplete. `status` has `CREATIONS_STATUS`. Raises ServerError."""
    names = read_database_names(server)
    sees_all = "mysql" in names
    if not sees_all or len(names) > _MOST_DATABASES:
        return None
    own = frozenset(name for name in names if name not in _IGNORED and not name.startswith(_DIRECTORY_PREFIX))
    return DatabaseList(own, int(status[CREATIONS_STATUS]))


def read_database_names(server: Queries) -> list[str]:
    """Return the names in lower case, but only one more than `read_database_list` accepts."""
    rows = server.query(f"SELECT SCHEMA_NAME FROM information_schema.SCHEMATA LIMIT {_MOST_DATABASES + 1}")
    return [str(name).lower() for (name,) in rows]
