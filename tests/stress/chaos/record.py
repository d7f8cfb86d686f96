"""Compare the commit results that clients saw with the rows at a replica.

Both sides are plain values, so the comparison can be tested without a database.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

_EXAMPLES = 5


class Outcome(Enum):
    """The outcome of a transaction, as its client saw it."""

    COMMITTED = "committed"
    """COMMIT succeeded."""
    UNKNOWN = "unknown"
    """The connection ended during COMMIT. The transaction must be complete or absent."""
    REFUSED = "refused"
    """Never committed: the source rejected a statement, or the connection ended before COMMIT was sent."""


class Row(NamedTuple):
    """One row, as written or as read back."""

    client: int
    number: int
    """The transaction's number, which increases for each client."""
    part: int
    text: str


@dataclass(frozen=True, slots=True)
class Transaction:
    """One transaction of a client.

    :param sent: when COMMIT was sent, by `time.monotonic`
    :param finished: when the client learned the outcome
    """

    rows: tuple[Row, ...]
    outcome: Outcome
    sent: float
    finished: float


@dataclass(slots=True)
class Counts:
    """Transaction counts. `lost`, `repeated` and `differing` must be 0."""

    written: int = 0
    """COMMIT was sent."""
    acknowledged: int = 0
    unknown: int = 0
    refused: int = 0
    lost: int = 0
    """Acknowledged, but missing or incomplete at the replica."""
    repeated: int = 0
    """More than once at the replica."""
    differing: int = 0
    """Altered rows, an incomplete transaction of unknown outcome, or rows that no client committed."""
    examples: list[str] = field(default_factory=list)
    """The first few wrong transactions."""

    @property
    def wrong(self) -> int:
        return self.lost + self.repeated + self.differing


def compare(record: Iterable[Transaction], rows: Iterable[Row]) -> Counts:
    """Compare the record with the rows of a replica that has caught up."""
    found: defaultdict[tuple[int, int], list[Row]] = defaultdict(list)
    for row in rows:
        found[row.client, row.number].append(row)
    counts = Counts()
    wrong = []
    for transaction in record:
        first = transaction.rows[0]
        replicated = found.pop((first.client, first.number), [])
        if problem := _count(counts, transaction, replicated):
            wrong.append(f"{problem}: {transaction}, at the replica: {replicated}")
    for (client, number), replicated in found.items():
        counts.differing += 1
        wrong.append(f"nobody wrote transaction {number} of client {client}: {replicated[:2]}")
    counts.examples = wrong[:_EXAMPLES]
    return counts


def _count(counts: Counts, transaction: Transaction, replicated: list[Row]) -> str:
    """Count the transaction, and describe what is wrong with it, if anything."""
    outcome = transaction.outcome
    counts.written += outcome is not Outcome.REFUSED
    counts.acknowledged += outcome is Outcome.COMMITTED
    counts.unknown += outcome is Outcome.UNKNOWN
    counts.refused += outcome is Outcome.REFUSED
    written, distinct = set(transaction.rows), set(replicated)
    wrong = []
    if outcome is Outcome.COMMITTED and {row.part for row in replicated} != {row.part for row in written}:
        counts.lost += 1
        wrong.append("lost")
    if len(replicated) > len(distinct):
        counts.repeated += 1
        wrong.append("repeated")
    half = outcome is Outcome.UNKNOWN and 0 < len(distinct) < len(written)
    if distinct - written or half or (replicated and outcome is Outcome.REFUSED):
        counts.differing += 1
        wrong.append("differing")
    return " and ".join(wrong)
