"""Reads what a server's time zone tables mean: each zone's offsets from UTC between 1970 and 2038.

The rows themselves cannot be compared, because the ids follow the order in which the zones were loaded.
"""

from typing import Final

from kingbus_node.dbserver.fingerprints.model import digest
from kingbus_node.dbserver.queries import Queries, read_pages

_TRANSITIONS: Final = (
    "mysql.time_zone_transition JOIN mysql.time_zone_transition_type USING (Time_zone_id, Transition_type_id)"
)
_OF_THE_ZONE: Final = "Time_zone_id = zone.Time_zone_id"
_ZONES: Final = f"""
    SELECT Name AS name, Use_leap_seconds AS leap_seconds,
        COALESCE(
            (SELECT `Offset` FROM {_TRANSITIONS} WHERE {_OF_THE_ZONE} AND Transition_time <= 0
                ORDER BY Transition_time DESC LIMIT 1),
            (SELECT `Offset` FROM mysql.time_zone_transition_type WHERE {_OF_THE_ZONE}
                ORDER BY Is_DST, Transition_type_id LIMIT 1)
        ) AS first_offset,
        (SELECT SUM(CRC32(CRC32(CONCAT(Transition_time, ',', `Offset`)))) FROM {_TRANSITIONS}
            WHERE {_OF_THE_ZONE} AND Transition_time BETWEEN 1 AND 2147483646) AS transitions
    FROM mysql.time_zone_name zone JOIN mysql.time_zone USING (Time_zone_id)
"""


def read_time_zones(server: Queries) -> dict[str, str]:
    """Return a digest of each named zone. Raises ServerError."""
    return {
        str(row["name"]): digest([row["leap_seconds"], row["first_offset"], row["transitions"]])
        for row in read_pages(server, _ZONES.strip())
    }
