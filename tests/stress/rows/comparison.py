"""Compares all rows and definitions of servers byte by byte. It reads them directly, and not through Kingbus."""

from collections.abc import Collection, Mapping

from support.random_data.oracle import Aspect, Contents, differences, read_contents

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import ReplicationBroken, status, wait_caught_up

_CATCH_UP = 300.0
_SHOWN = 6


class RowsDiffer(AssertionError):
    """The message names the tables, and some of their values."""


def check_appliers(servers: Mapping[str, Server]) -> None:
    """Raise ReplicationBroken if the applier of a running server has stopped with an error."""
    for name, server in servers.items():
        if server.running and (found := status(server)) and found.sql_error:
            raise ReplicationBroken(f"{name}: {found.broken}")


def compare_servers(source: Server, candidates: Mapping[str, Server], when: str) -> Contents:
    """Wait for the candidates, and return the contents that all have. Raises RowsDiffer or ReplicationBroken.

    No client may write meanwhile.
    """
    expected = _read(source)
    for name, candidate in candidates.items():
        wait_caught_up(source, candidate, _CATCH_UP)
        _require_equal(expected, _read(candidate), f"{when}, {name} differs from the source")
    return expected


def require_unchanged(before: Contents, after: Contents, databases: Collection[str]) -> None:
    """Raise RowsDiffer if these databases have changed, as they would if all servers had copied a damaged one."""
    sides = ({key: rows for key, rows in side.items() if key.database in databases} for side in (before, after))
    _require_equal(*sides, "all servers differ from the source before the fault")


def count_rows(contents: Contents) -> int:
    return sum(rows.total() for subject, rows in contents.items() if subject.aspect is Aspect.ROWS)


def _read(server: Server) -> Contents:
    """Leave out the next AUTO_INCREMENT values, since an insert that fails uses one up only on the source."""
    return {subject: rows for subject, rows in read_contents(server).items() if subject.aspect is not Aspect.COUNTER}


def _require_equal(expected: Contents, found: Contents, what: str) -> None:
    lines = [
        f"{subject.database}.{subject.name!r} ({subject.aspect}): {text}"
        for subject, text in differences(expected, found).items()
    ]
    if lines:
        raise RowsDiffer("\n        ".join([f"{what} in {len(lines)} places:", *lines[:_SHOWN]]))
