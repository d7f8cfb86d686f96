"""The interface that the executed GTID sets of both flavours share.

`GtidSet` and `MariadbState` both have `flavor`, `copy()`, `apply_delta(bytes)`, `encode()`, `to_json()`,
`parse(str)`, `str()`, `bool()` and `==`. Code that needs only these takes an `ExecutedSet`. They also share:

`a.covers(b)`         whether `a` has every transaction of `b`
`a.beyond(b)`         the transactions of `a` that `b` lacks; for MariaDB, the last of each domain and server
`a.count_beyond(b)`   their number; for MariaDB, an estimate from the sequence numbers
`a.first_beyond(b)`   for each of their writers, its name and the lowest GTID that it can have used
`a.common(b)`         the GTIDs of `a` that `b` has; for MariaDB, only whole entries of the state
`a.union(b)`          the transactions of either
`a.written_by(name)`  the transactions of the server with that server_uuid (MySQL) or server_id (MariaDB)
`a.writers()`         the names of the servers that wrote them

`b` may be None, for no transactions. GTIDs of the other flavor raise BinlogError. MariaDB's `covers` and `beyond` need
the whole binlog state of the side that is asked. For a server or a mere position, use `dbserver.comparison`.
"""

from collections.abc import Callable

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.util.gtid_text import normalize_gtids

type ExecutedSet = GtidSet | MariadbState


def executed_set(flavor: Flavor) -> ExecutedSet:
    """Return an empty executed set."""
    return MariadbState() if flavor is Flavor.MARIADB else GtidSet()


def parse_single_gtid(flavor: Flavor, text: str) -> tuple[str, Callable[[ExecutedSet], bool]]:
    """Parse one GTID. Return its canonical text and a test for whether a set contains it. Raises BinlogError."""
    text = normalize_gtids(text)
    try:
        if flavor is Flavor.MARIADB:
            gtid = MariadbGtid.parse(text)
            return str(gtid), lambda executed: isinstance(executed, MariadbState) and executed.has(gtid)
        single = GtidSet.parse(text)
        if single.count == 1:
            return str(single), lambda executed: isinstance(executed, GtidSet) and executed >= single
    except BinlogError:
        pass
    example = "0-1-5" if flavor is Flavor.MARIADB else "3e11fa47-71ca-11e1-9e33-c80aa9429562:5"
    raise BinlogError(f"{text[:100]}: expected a single {flavor.value} GTID, such as {example}")


def executed_from_json(flavor: Flavor, value: str) -> ExecutedSet:
    return MariadbState.parse(value) if flavor is Flavor.MARIADB else GtidSet.parse(value)
