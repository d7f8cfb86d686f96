"""The names of the savepoints in which an undo records its progress. Later releases must recognise them. No I/O.

``kingbus_undo_PART_LEFT`` says that only the first LEFT changes of a part have yet to be undone or skipped.
``kingbus_undo_PART_LEFT_WORD_BITS``, all in hex, says that only for a scope. A scope is a set of bits: one for inserts,
one for deletes, and one for the updates of each column, by its position when it was logged. A wide scope takes several
names.

``kingbus_undo_range_WORDS_START_LAST`` says which range of time a search has covered.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

INSERTS: Final = 1
DELETES: Final = 2
WHOLE: Final = -1  # all bits

ANY_RECORD: Final = re.compile(rb"SAVEPOINT [`\"]?kingbus_undo_")

_WORD: Final = 28  # bits, so that a name has at most 64 characters
_RECORD: Final = re.compile(
    ANY_RECORD.pattern + rb"([0-9a-f]{24})_(?:(\d{1,19})|([0-9a-f]{1,16})_([0-9a-f]{1,2})_([0-9a-f]{1,7}))[`\"]?"
)
_RANGE: Final = re.compile(ANY_RECORD.pattern + rb"range_([0-9a-f]{12})_([0-9a-f]{1,14})_([0-9a-f]{16})[`\"]?")


def column_scope(position: int) -> int:
    return 4 << position


class ProgressRecord(NamedTuple):
    digest: str  # of a part
    rows_left: int
    scope: int

    @classmethod
    def parse(cls, statement: bytes) -> ProgressRecord | None:
        found = _RECORD.fullmatch(statement)
        if found is None:
            return None
        if found[2]:
            return cls(found[1].decode(), int(found[2]), WHOLE)
        return cls(found[1].decode(), int(found[3], 16), int(found[5], 16) << _WORD * int(found[4], 16))

    def names(self) -> Iterator[str]:
        if self.scope == WHOLE:
            yield f"kingbus_undo_{self.digest}_{self.rows_left}"
            return
        for word, shift in enumerate(range(0, self.scope.bit_length(), _WORD)):
            if bits := self.scope >> shift & (1 << _WORD) - 1:
                yield f"kingbus_undo_{self.digest}_{self.rows_left:x}_{word:x}_{bits:x}"


class RangeRecord(NamedTuple):
    words: str  # the digest of the search's options
    since: int  # microseconds
    last: str  # the digest of the last match

    @classmethod
    def parse(cls, statement: bytes) -> RangeRecord | None:
        found = _RANGE.fullmatch(statement)
        return None if found is None else cls(found[1].decode(), int(found[2], 16), found[3].decode())

    def name(self) -> str:
        return f"kingbus_undo_range_{self.words}_{self.since:x}_{self.last}"
