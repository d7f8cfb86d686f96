"""The numbers of statements that change definitions, which tell whether one was started between two readings."""

import re
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.queries import Queries

_TABLES: Final = re.compile(r"Com_((alter|drop|rename)_(table|sequence|db)|(create|drop)_index)")
"""Not CREATE TABLE, which MySQL also counts for temporary tables, and which cannot take an earlier change back."""
_PROGRAMS: Final = re.compile(r"Com_(create|alter|drop)_(db|view|trigger|procedure|function|event|package.*)")
_ACCOUNTS: Final = re.compile(r"Com_((create|alter|drop|rename)_(user|role).*|grant.*|revoke.*|set_password)")


@dataclass(frozen=True, slots=True)
class DdlCounters:
    tables: int
    programs: int  # also databases, views and triggers
    accounts: int


def read_ddl_counters(server: Queries) -> DdlCounters:
    rows = server.query("SHOW GLOBAL STATUS LIKE 'Com%'")

    def total(pattern: re.Pattern[str]) -> int:
        return sum(int(count or 0) for name, count in rows if pattern.fullmatch(str(name)))

    return DdlCounters(total(_TABLES), total(_PROGRAMS), total(_ACCOUNTS))
