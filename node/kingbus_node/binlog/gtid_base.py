"""The base of the two flavors' GTID sets."""

from typing import Self

from kingbus_node.binlog.errors import BinlogError


class Gtids:
    """A `GtidSet` or a `MariadbState`. Not an ABC, which would slow down `isinstance` for each commit."""

    __slots__ = ()

    @classmethod
    def expect(cls, gtids: Gtids | None) -> Self:
        """Return `gtids` as this flavor. None and empty sets fit either. Raises BinlogError for the other flavor."""
        if isinstance(gtids, cls):
            return gtids
        if gtids:
            raise BinlogError(f"MySQL's and MariaDB's GTIDs cannot be mixed, found {str(gtids)[:100]}")
        return cls()
