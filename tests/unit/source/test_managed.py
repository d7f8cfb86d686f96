from __future__ import annotations

import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.source.managed import Door, Look, owned

A = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
B = "082d8abb-ffc3-11f1-9b29-02fc00000001"


@pytest.mark.parametrize(
    ("told", "meant"),
    [
        ("", ""),
        (f"{A}:7#12", f"{A}:7"),
        (f"{A}:7#12:8#130", f"{A}:7-8"),
        (f"{A}:7#12{B}:9#3", f"{A}:7,{B}:9"),  # so a replica tells whose workers have two sources' transactions
        (f"{B}:9#3,\n{A}:7#12", f"{A}:7,{B}:9"),
    ],
)
def test_what_sessions_are_about_to_commit(told: str, meant: str) -> None:
    assert str(owned(told)) == ",".join(sorted(meant.split(",")))


def test_a_commit_that_waits_at_the_source_is_not_lost_there() -> None:
    """The log has it before the source has its acknowledgement, and long before if a big one is in its group."""
    executed, waiting = GtidSet.parse(f"{A}:1-8"), owned(f"{A}:10#31:9#30")
    look = Look(Flavor.MYSQL, "9.7.4", "1", f"uuid:{A}", Door.OPEN, executed, committing=waiting)
    assert look.lost(GtidSet.parse(f"{A}:1-9")) == ""
    assert look.lost(GtidSet.parse(f"{A}:1-11")) == f"{A}:11"
