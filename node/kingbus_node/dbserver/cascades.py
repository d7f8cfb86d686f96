"""Keeps MySQL 8 from skipping the cascades of foreign keys after a restart.

When a table is first opened, InnoDB adds it to its cache, and only then loads the foreign keys that refer to it. A
second thread that changes the table in between runs no CASCADE or SET NULL, and gets no error. The binlog does not
contain cascades, so that server then differs from the others. Parallel workers with a backlog often meet in that
moment, also MySQL's default four (seen on 8.0.33 and 8.4.2).

Tables with foreign keys never leave the cache. So it is enough to open them once, before anything writes.
"""

import contextlib
from typing import Final

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util import runtime
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

INIT_REPLICA: Final = "init_replica"

# The four low bits stand for CASCADE and SET NULL, on DELETE and on UPDATE.
_HAS_CASCADES: Final = "EXISTS (SELECT 1 FROM information_schema.INNODB_FOREIGN WHERE TYPE & 15)"
# InnoDB opens each table to list it. That needs PROCESS, but no privilege on the tables.
_OPEN_TABLES: Final = "(SELECT COUNT(*) FROM information_schema.INNODB_TABLES)"
# An error in init_replica stops the applier, and a PRIVILEGE_CHECKS_USER may lack PROCESS. These two never fail.
_SEES_CASCADES: Final = (
    "EXISTS (SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS "
    "WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL'))"
)
_MAY_OPEN_TABLES: Final = "EXISTS (SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE = 'PROCESS')"

LOAD_CASCADES: Final = f"DO IF({_HAS_CASCADES}, {_OPEN_TABLES}, 0)"
LOAD_CASCADES_IN_APPLIER: Final = f"DO IF({_SEES_CASCADES} AND {_MAY_OPEN_TABLES}, {_OPEN_TABLES}, 0)"
"""The value for init_replica, which also covers an applier that starts with its server. Servers persist this text, and
Kingbus recognizes it there, so it must not change.
"""
LOAD_CASCADES_IN_FILTERED_APPLIER: Final = LOAD_CASCADES_IN_APPLIER.replace("DO ", "SET @kingbus_cascades = ", 1)
"""The same for an applier with a filter on tables, which fails at any statement that only reads tables, except SET."""
CASCADE_LOADERS: Final = (LOAD_CASCADES_IN_APPLIER, LOAD_CASCADES_IN_FILTERED_APPLIER)

_SEARCH_INTERVAL: Final = 60.0  # seconds


def lacks_cascade_loading(dialect: Dialect, variables: Variables) -> bool:
    """Return whether the release has the fault, and its applier starts without `LOAD_CASCADES_IN_APPLIER`."""
    return dialect.may_skip_cascades and not any(one in variables.get(INIT_REPLICA, "") for one in CASCADE_LOADERS)


class CascadeReader:
    """Tells from poll to poll whether one server is at risk. It rarely searches the foreign keys, which can be many."""

    def __init__(self) -> None:
        self._has_cascades = False
        self._next_search = float("-inf")

    def is_at_risk(self, server: Queries, variables: Variables) -> bool:
        """Return whether the server's applier could skip a cascade after a restart. Raises ServerError."""
        if not lacks_cascade_loading(server.dialect, variables):
            return False
        if runtime.monotonic() >= self._next_search:
            with contextlib.suppress(QueryError, Refused):  # the poll itself reports a missing privilege
                self._has_cascades = server.value(f"SELECT {_HAS_CASCADES}") == "1"
            self._next_search = runtime.monotonic() + _SEARCH_INTERVAL
        return self._has_cascades


def describe_cascade_risk(server: object) -> Message:
    """Return the phrase that follows the address of a replica that is at risk."""
    return Message("can skip cascades of foreign keys after its next restart: run ", suggest("candidates tune", server))
