"""The mark of a drained server: a comment in front of the DBA's own ``init_replica``.

Only an administrator can set that variable, no client's session runs it, and a restart resets it. The shutdown hook
sets the same mark, so its text must not change.
"""

from collections.abc import Mapping
from typing import Final

from kingbus_node.dbserver.dialect import Dialect, old_variable
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

DRAIN_VARIABLE: Final = "init_replica"
DRAIN_MARK: Final = "/* kingbus: drained */"


def is_drained(variables: Mapping[str, str]) -> bool:
    """Interpret global variables that include `DRAIN_VARIABLE`."""
    return variables.get(DRAIN_VARIABLE, "").startswith(DRAIN_MARK)


def read_drained(server: Queries) -> bool:
    """Return whether the server has been drained since it started."""
    return is_drained(read_variables(server, [DRAIN_VARIABLE]))


def read_shutdown_hook(server: Queries) -> bool:
    """Return whether the shutdown hook has announced itself since the server started.

    It names a key cache, which takes no memory, affects nothing, and is not logged. One that was not named has a 0.
    """
    return server.value("SELECT @@GLOBAL.kingbus_hook.key_cache_age_threshold") != "0"


def describe_drained(server: object) -> Message:
    """Return the phrase that follows the address of a drained server."""
    return Message("is drained: ", undrain_advice(server))


def undrain_advice(server: object) -> Message:
    return Message("restart it, or run ", suggest("source drain", server, "--undo"))


def drained_sql(dialect: Dialect) -> str:
    """Return the condition that holds on a drained server."""
    return f"LEFT({_value(dialect)}, {len(DRAIN_MARK)}) = '{DRAIN_MARK}'"


def mark_sql(dialect: Dialect, *, drained: bool) -> str:
    """Return the statement that adds or removes the mark. It can be repeated."""
    value = _value(dialect)
    marked = value if drained else f"SUBSTRING({value}, {len(DRAIN_MARK) + 1})"
    unmarked = f"CONCAT('{DRAIN_MARK}', {value})" if drained else value
    return f"SET GLOBAL {_name(dialect)} = IF({drained_sql(dialect)}, {marked}, {unmarked})"


def _name(dialect: Dialect) -> str:
    return DRAIN_VARIABLE if dialect.has_replica_variables else old_variable(DRAIN_VARIABLE)


def _value(dialect: Dialect) -> str:
    return f"CAST(IFNULL(@@GLOBAL.{_name(dialect)}, '') AS BINARY)"  # as text, it would lose what utf8mb3 lacks
