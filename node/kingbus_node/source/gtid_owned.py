"""Parses MySQL's ``@@GLOBAL.gtid_owned``: the transactions that sessions are about to commit."""

from __future__ import annotations

import re
from typing import Final

from kingbus_node.binlog.gtid import GtidSet

# Each GTID is followed by '#' and a thread id. The server writes no separator between that id and the next UUID, so
# the id ends where exactly eight hex digits and a dash remain.
_THREAD_ID: Final = re.compile(r"#\d+?(?=[:,\s]|$|([0-9a-f]{8}-))")


def parse_gtid_owned(text: str) -> GtidSet:
    """Return the GTIDs without their owners. Raises BinlogError."""
    return GtidSet.parse(_THREAD_ID.sub(lambda found: "," if found[1] else "", text))
