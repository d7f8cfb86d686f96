"""A position in a source's history: the GTIDs up to it or, where transactions have none, a file and an offset.

Code that asks how far a log, a backup or a server has come takes a `Position`, and does not look at gtid_mode. GTID
sets alone would not do: without GTIDs they are all empty, and every comparison of two passes.
"""

import re
from typing import Final, NamedTuple

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.util.gtid_text import FILE_POSITION

GTIDS_ON: Final = "ON"
"""The gtid_mode in which every new transaction has a GTID. MariaDB counts as always in it."""
HOW_TO_TURN_GTIDS_ON: Final = "To turn GTIDs on while the source runs, see docs/tasks/turn-gtids-on.md"

_NUMBER: Final = re.compile(r"\.(\d{1,18})\Z")


class FilePosition(NamedTuple):
    """An offset in a binlog file. It has a meaning only within one history of one server."""

    file: str
    offset: int

    @classmethod
    def match(cls, text: str) -> FilePosition | None:
        """Return the position if `text` is FILE:POSITION."""
        match = FILE_POSITION.fullmatch(text)
        return None if match is None else cls(match[1], int(match[2]))

    def __str__(self) -> str:
        return f"{self.file}:{self.offset}"

    def reaches(self, other: FilePosition) -> bool:
        """Return whether this position is at or after `other`, in the same history."""
        return self.order >= other.order

    @property
    def order(self) -> tuple[int, int]:
        """The key that sorts the positions of one history."""
        number = _NUMBER.search(self.file)
        return 0 if number is None else int(number[1]), self.offset


type Position = ExecutedSet | FilePosition
