"""The record in a copy of a provider's server: what it lacks, and which of the provider's tables it cannot
replicate. The dump itself writes it, as a system table, so it stays with the data through backups and further copies.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, Self

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.listing import list_some

_TABLE: Final = "mysql.kingbus_managed_copy"
_LEFT_OUT, _IGNORED = "left out", "ignored"  # stored
FORGET_MANAGED_COPY: Final = f"DROP TABLE IF EXISTS {_TABLE}"


@dataclass(slots=True)
class ManagedCopy:
    left_out: set[str] = field(default_factory=set)  # such as "procedure mysql.rds_kill"
    ignored: set[str] = field(default_factory=set)  # patterns of the tables whose rows may not be those of the position

    @classmethod
    def read(cls, server: Queries) -> Self | None:
        """Return None for a server that is no such copy. Raises ServerError."""
        if not has_table(server, _TABLE):
            return None
        rows = server.query(f"SELECT kind, name FROM {_TABLE}")
        return cls(*({str(name) for kind, name in rows if kind == wanted} for wanted in (_LEFT_OUT, _IGNORED)))

    def statements(self) -> Iterator[str]:
        """Yield the SQL that adds this record to a server."""
        yield (
            f"CREATE TABLE IF NOT EXISTS {_TABLE} (kind VARCHAR(16), name VARCHAR(170), PRIMARY KEY (kind, name)) "
            "ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
        )
        for kind, names in ((_LEFT_OUT, self.left_out), (_IGNORED, self.ignored)):
            yield from (f"REPLACE INTO {_TABLE} VALUES ({quote(kind)}, {quote(name)})" for name in sorted(names))

    def notes(self) -> Iterator[str]:
        """Yield the sentences that tell the user what the copy lacks."""
        if self.left_out:
            yield f"The copy leaves out these objects of the provider: {list_some(sorted(self.left_out))}."
        if self.ignored:
            names = list_some(sorted(pattern.replace("\\", "") for pattern in self.ignored))
            yield f"These tables of the provider have no exact copy, so their changes are not applied: {names}."
