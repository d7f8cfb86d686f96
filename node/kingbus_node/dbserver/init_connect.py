"""MariaDB's fence: a failing statement in front of the DBA's own ``init_connect``, which then does not run.

The variable holds both, so the DBA's statements outlast any restart or change of leader without being stored elsewhere.
Every release takes a value that begins with SIGNAL for a fence.
"""

import re
from typing import Final

from kingbus_node.dbserver.dialect import quote

FENCE_INIT_CONNECT: Final = (
    "SIGNAL SQLSTATE '08004' SET MESSAGE_TEXT = 'closed: Kingbus opens this server when it is the source'"
)
_SIGNAL: Final = "SIGNAL"
_SEPARATOR: Final = "; "
_WITH_SCHEDULER: Final = f"{_SIGNAL} /* event_scheduler=ON */"
"""The start of a fence in a my.cnf that also keeps the scheduler off, which the DBA wants on."""
_FENCES: Final = f"^({_SIGNAL}('[^']*'|[^';])*(; ?|$))+"
_BYTES: Final = "CAST(@@GLOBAL.init_connect AS BINARY)"  # as text, it would lose the characters that utf8mb3 lacks

IS_FENCED_SQL: Final = f"LEFT({_BYTES}, {len(_SIGNAL)}) = '{_SIGNAL}'"
FENCED_SQL: Final = (
    f"IF({IS_FENCED_SQL}, {_BYTES}, CONCAT_WS('{_SEPARATOR}', {quote(FENCE_INIT_CONNECT)}, NULLIF({_BYTES}, '')))"
)
UNFENCED_SQL: Final = f"REGEXP_REPLACE({_BYTES}, {quote(f'(?-imxU){_FENCES}')}, '')"  # whatever default_regex_flags is


def behind_fence_sql(statements: str) -> str:
    """Return an expression for the value with other statements of the DBA, and with the fence if it has one now."""
    fence = f"REGEXP_REPLACE(REGEXP_SUBSTR({_BYTES}, {quote(f'(?-imxU){_FENCES}')}), '(?-imxU); ?$', '')"
    return f"CONCAT_WS('{_SEPARATOR}', NULLIF({fence}, ''), NULLIF(CAST({quote(statements)} AS BINARY), ''))"


def is_fenced(init_connect: str) -> bool:
    return init_connect.startswith(_SIGNAL)


def wants_scheduler(init_connect: str) -> bool:
    """Return whether the server is to get its event scheduler back when it becomes writable."""
    return init_connect.startswith(_WITH_SCHEDULER)


def own_statements(init_connect: str) -> str:
    """Return the value without its fence, as `UNFENCED_SQL` does."""
    return re.sub(_FENCES, "", init_connect)


def fenced(init_connect: str, *, scheduler: bool) -> str:
    """Return the value for my.cnf. `scheduler`: the DBA wants the event scheduler on."""
    fence = FENCE_INIT_CONNECT.replace(_SIGNAL, _WITH_SCHEDULER) if scheduler else FENCE_INIT_CONNECT
    return _SEPARATOR.join(filter(None, (fence, own_statements(init_connect))))
