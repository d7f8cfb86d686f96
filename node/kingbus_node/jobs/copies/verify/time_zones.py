"""Finds the named time zones that a copy lacks, or has with other rules. Further zones do no harm."""

import time
from collections.abc import Iterator
from typing import Final

from kingbus_node.dbserver.fingerprints.model import Difference, DifferenceKind, ObjectName
from kingbus_node.dbserver.fingerprints.time_zones import read_time_zones
from kingbus_node.jobs.copies.verify.servers import Servers
from kingbus_node.jobs.copies.verify.verdict import Finding, Uncompared
from kingbus_node.util.listing import list_some

_NAME: Final = ObjectName.of_table("mysql", "time_zone_name")
_PAUSE: Final = 0.5  # seconds between two readings


def compare_time_zones(servers: Servers) -> Iterator[Finding]:
    """Yield a difference that two readings in a row show. Raises ServerError and OperationError."""
    deadline = time.monotonic() + servers.timeout
    earlier = None
    while True:
        expected, actual = reading = [read_time_zones(side.snapshot) for side in servers.sides]
        unequal = sorted(name for name, rules in expected.items() if actual.get(name) != rules)
        if not unequal:
            return
        if reading == earlier:
            detail = (
                f"lacks time zones, or has other rules for them: {list_some(unequal)}. Load the time zone tables on "
                f"{servers.source.address} again, with its binlog on"
            )
            yield Difference(_NAME, DifferenceKind.TIME_ZONES, detail=detail)
            return
        if earlier is not None and time.monotonic() > deadline:
            yield Uncompared(_NAME, "the time zone tables kept changing")
            return
        earlier = reading
        servers.pause(_PAUSE)
        servers.begin()
