"""What clients of the source were told, and what a replica's rows say about it.

No database here: both sides are plain values, so that the comparison can be tested by itself.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

_EXAMPLES = 5


class Told(Enum):
    """What a client knows of a transaction."""

    COMMITTED = "committed"
    """Its COMMIT has returned."""
    UNKNOWN = "unknown"
    """The connection ended while it waited for that: all of it is there, or nothing."""
    REFUSED = "refused"
    """It never was: the source refused a statement, or the connection ended before the COMMIT was sent."""


class Row(NamedTuple):
    """One row, as it was written and as it is read."""

    client: int
    number: int
    """Of the transaction; each client's are in order."""
    part: int
    text: str


@dataclass(frozen=True, slots=True)
class Transaction:
    """One transaction of a client.

    :param sent: when its COMMIT was sent, by the clock `time.monotonic`
    :param told_at: when the client knew what it knows
    """

    rows: tuple[Row, ...]
    told: Told
    sent: float
    told_at: float


@dataclass(slots=True)
class Verdict:
    """Numbers of transactions. `lost`, `repeated` and `differing` have to be 0."""

    written: int = 0
    """Their COMMIT was sent."""
    acknowledged: int = 0
    unknown: int = 0
    refused: int = 0
    lost: int = 0
    """Acknowledged, and not at the replica, or not all of it."""
    repeated: int = 0
    """More than once at the replica."""
    differing: int = 0
    """Other rows than were written, half of an unknown one, or rows of a refused one or of nobody."""
    examples: list[str] = field(default_factory=list)
    """The first few that are wrong."""

    @property
    def wrong(self) -> int:
        return self.lost + self.repeated + self.differing


def compare(record: Iterable[Transaction], rows: Iterable[Row]) -> Verdict:
    """Judge the rows of a replica that has everything."""
    found: defaultdict[tuple[int, int], list[Row]] = defaultdict(list)
    for row in rows:
        found[row.client, row.number].append(row)
    verdict = Verdict()
    wrong = []
    for transaction in record:
        first = transaction.rows[0]
        there = found.pop((first.client, first.number), [])
        if what := _judge(verdict, transaction, there):
            wrong.append(f"{what}: {transaction}, at the replica: {there}")
    for (client, number), there in found.items():
        verdict.differing += 1
        wrong.append(f"nobody wrote transaction {number} of client {client}: {there[:2]}")
    verdict.examples = wrong[:_EXAMPLES]
    return verdict


def _judge(verdict: Verdict, transaction: Transaction, there: list[Row]) -> str:
    """Count it; what is wrong with it, in words."""
    told = transaction.told
    verdict.written += told is not Told.REFUSED
    verdict.acknowledged += told is Told.COMMITTED
    verdict.unknown += told is Told.UNKNOWN
    verdict.refused += told is Told.REFUSED
    written, distinct = set(transaction.rows), set(there)
    wrong = []
    if told is Told.COMMITTED and {row.part for row in there} != {row.part for row in written}:
        verdict.lost += 1
        wrong.append("lost")
    if len(there) > len(distinct):
        verdict.repeated += 1
        wrong.append("repeated")
    half = told is Told.UNKNOWN and 0 < len(distinct) < len(written)
    if distinct - written or half or (there and told is Told.REFUSED):
        verdict.differing += 1
        wrong.append("differing")
    return " and ".join(wrong)
