"""Operations on GTID sets in text form. This module needs numpy, so commands import it only when they run."""

from __future__ import annotations

import click

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.util.gtid_text import normalize_gtids


def subtract(a: str, b: str) -> str:
    """Return `a` minus `b`; for MariaDB, the GTIDs of `a` that are ahead of `b`. Raises UsageError."""
    left, right = _parse(a), _parse(b)
    if isinstance(left, GtidSet) and isinstance(right, GtidSet):
        return str(left - right)
    state, other = _as_state(left, a), _as_state(right, b)
    return ",".join(str(gtid) for gtid in state.position().values() if not _reaches(other, gtid))


def contains(a: str, b: str) -> bool:
    """Return whether `a` contains all of `b`. Raises UsageError."""
    left, right = _parse(a), _parse(b)
    if isinstance(left, GtidSet) and isinstance(right, GtidSet):
        return left >= right
    state, other = _as_state(left, a), _as_state(right, b)
    return all(_reaches(state, gtid) for gtid in other.position().values())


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


def _as_state(found: GtidSet | MariadbState, text: str) -> MariadbState:
    if isinstance(found, MariadbState):
        return found
    if not found:
        return MariadbState()
    raise click.UsageError(f"{text!r} is a MySQL GTID set, and cannot be compared with a MariaDB one")


def _reaches(state: MariadbState, gtid: MariadbGtid) -> bool:
    """Return whether `state` includes `gtid`. With gtid_strict_mode, a domain's numbers increase across servers."""
    newest = state.newest(gtid.domain)
    return newest is not None and newest.sequence >= gtid.sequence
