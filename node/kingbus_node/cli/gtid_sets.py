"""Operations on GTID sets in text form. This module needs numpy, so commands import it only when they run."""

import click

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.util.gtid_text import normalize_gtids


def subtract(a: str, b: str) -> str:
    """Return `a` minus `b`; for MariaDB, the GTIDs of `a` that are ahead of `b`. Raises UsageError."""
    left = _parse(a)
    right = _parse(b)
    if left and right and left.flavor is not right.flavor:
        mysql = a if left.flavor is Flavor.MYSQL else b
        raise click.UsageError(f"{mysql!r} is a MySQL GTID set, and cannot be compared with a MariaDB one")
    if isinstance(left, GtidSet):
        return str(left.beyond(right)) if left else ""
    # These may be mere positions. With gtid_strict_mode, a domain's numbers increase across servers.
    other = MariadbState.expect(right)
    return ",".join(str(gtid) for gtid in left.position().values() if not other.reaches(gtid))


def _parse(text: str) -> GtidSet | MariadbState:
    """Parse a set of either flavor, also with the escaped newlines of ``mysql -N``. An empty set is MySQL's."""
    text = normalize_gtids(text)
    try:
        return GtidSet.parse(text)
    except BinlogError as not_mysql:
        try:
            return MariadbState.parse(text)
        except BinlogError:
            raise click.UsageError(
                f"{text!r} is not a GTID set: expected uuid:1-5,... (MySQL) or 0-1-5,... (MariaDB): {not_mysql}"
            ) from None
