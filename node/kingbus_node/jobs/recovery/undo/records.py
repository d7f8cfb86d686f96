"""The names of the savepoints in which an undo records its progress. Later releases must recognise them. No I/O.

A part is the changes of one transaction to one table, and is named by a digest of both.

``kingbus_undo_PART_LEFT`` says that only the first LEFT changes of a part have yet to be undone or skipped.
``kingbus_undo_PART_LEFT_WORD_BITS``, all in hex, says that only for a scope. A scope is a set of bits: one for inserts,
one for deletes, and one for the updates of each column, by its position when it was logged. A wide scope takes several
names. If the changes are from a spare server, 10**18 is added to LEFT.

``kingbus_undo_range_WORDS_START_LAST`` says which range of time a search has covered.
"""

import re
from collections.abc import Iterator
from enum import IntEnum
from typing import Final, NamedTuple

INSERTS: Final = 1
DELETES: Final = 2
WHOLE: Final = -1  # all bits

ANY_RECORD: Final = re.compile(rb"SAVEPOINT [`\"]?kingbus_undo_")

_NUMBERING_UNIT: Final = 10**18  # a name has LEFT plus this many times its `Numbering`
_WORD: Final = 28  # bits, so that a name has at most 64 characters
_RECORD: Final = re.compile(
    ANY_RECORD.pattern + rb"([0-9a-f]{24})_(?:(\d{1,19})|([0-9a-f]{1,16})_([0-9a-f]{1,2})_([0-9a-f]{1,7}))[`\"]?"
)
_RANGE: Final = re.compile(ANY_RECORD.pattern + rb"range_([0-9a-f]{12})_([0-9a-f]{1,14})_([0-9a-f]{16})[`\"]?")


def column_scope(position: int) -> int:
    """Return the scope that has only the updates of one column. Its bit follows those of `INSERTS` and `DELETES`."""
    return 4 << position


class Numbering(IntEnum):
    """The list in which a savepoint counts changes. The values are stored.

    For the same transaction, a spare server finds other changes than the binlog has, and in another order. So a run can
    continue from a savepoint only if it has its changes from the same place.
    """

    BINLOG = 0
    SPARE = 1
    UNKNOWN = 2  # stands for any higher value in a savepoint; this release never writes it


class ProgressRecord(NamedTuple):
    """The progress of an undo in one part: within `scope`, only its first `rows_left` changes are still to be done."""

    digest: str  # of the part
    rows_left: int
    scope: int
    numbering: Numbering

    @classmethod
    def parse(cls, statement: bytes) -> ProgressRecord | None:
        """Return the record in a logged SAVEPOINT, or None for any other statement."""
        found = _RECORD.fullmatch(statement)
        if found is None:
            return None
        digest, decimal_number, hex_number, word, bits = found.groups()
        # Only the name of a record for the whole part has LEFT in decimal.
        if decimal_number:
            number = int(decimal_number)
            scope = WHOLE
        else:
            number = int(hex_number, 16)
            scope = int(bits, 16) << (_WORD * int(word, 16))
        numbering, rows_left = divmod(number, _NUMBERING_UNIT)
        return cls(digest.decode(), rows_left, scope, Numbering(min(numbering, Numbering.UNKNOWN)))

    def names(self) -> Iterator[str]:
        """Yield the names of the savepoints that store this record: one for each word of its scope that has a bit."""
        number = self.rows_left + self.numbering * _NUMBERING_UNIT
        if self.scope == WHOLE:
            yield f"kingbus_undo_{self.digest}_{number}"
            return
        mask = (1 << _WORD) - 1
        for word, shift in enumerate(range(0, self.scope.bit_length(), _WORD)):
            if bits := (self.scope >> shift) & mask:
                yield f"kingbus_undo_{self.digest}_{number:x}_{word:x}_{bits:x}"


class RangeRecord(NamedTuple):
    """The time range that the first run of an undo by search has covered, so that later runs keep to it."""

    words: str  # the digest of the search's options
    since: int  # microseconds
    last: str  # the digest of the last match

    @classmethod
    def parse(cls, statement: bytes) -> RangeRecord | None:
        """Return the record in a logged SAVEPOINT, or None for any other statement."""
        found = _RANGE.fullmatch(statement)
        return None if found is None else cls(found[1].decode(), int(found[2], 16), found[3].decode())

    def name(self) -> str:
        return f"kingbus_undo_range_{self.words}_{self.since:x}_{self.last}"
