"""Comparing a replica's rows with the transaction outcomes that clients saw."""

import pytest
from stress.chaos.record import Counts, Outcome, Row, Transaction, compare

ROWS = (Row(1, 7, 0, "a"), Row(1, 7, 1, "b"))
BAD = ("lost", "repeated", "differing")


def error_counts(outcome: Outcome, *rows: Row) -> dict[str, int]:
    """Return the nonzero error counts by name."""
    counts = compare([Transaction(ROWS, outcome, 0.0, 1.0)], rows)
    return {name: getattr(counts, name) for name in BAD if getattr(counts, name)}


@pytest.mark.parametrize(
    ("told", "there", "wrong"),
    [
        (Outcome.COMMITTED, ROWS, {}),
        (Outcome.COMMITTED, (), {"lost": 1}),
        (Outcome.COMMITTED, ROWS[:1], {"lost": 1}),
        (Outcome.COMMITTED, ROWS * 2, {"repeated": 1}),
        (Outcome.COMMITTED, (*ROWS, ROWS[1]), {"repeated": 1}),
        (Outcome.COMMITTED, (ROWS[0], Row(1, 7, 1, "c")), {"differing": 1}),
        (Outcome.COMMITTED, (*ROWS, Row(1, 8, 0, "a")), {"differing": 1}),
        (Outcome.UNKNOWN, ROWS, {}),
        (Outcome.UNKNOWN, (), {}),
        (Outcome.UNKNOWN, ROWS[:1], {"differing": 1}),
        (Outcome.REFUSED, (), {}),
        (Outcome.REFUSED, ROWS, {"differing": 1}),
    ],
)
def test_client_outcome_determines_expected_rows(told: Outcome, there: tuple[Row, ...], wrong: dict[str, int]) -> None:
    assert error_counts(told, *there) == wrong


def test_every_outcome_is_counted() -> None:
    record = [Transaction((Row(1, number, 0, ""),), outcome, 0.0, 1.0) for number, outcome in enumerate(Outcome)]
    counts = compare(record, [Row(1, 0, 0, "")])
    assert counts == Counts(written=2, acknowledged=1, unknown=1, refused=1)
