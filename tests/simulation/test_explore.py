"""A small part of `make explore`, and proof that the search detects violations."""

from dataclasses import replace

import pytest

from .explore import SCENARIOS, Bounds
from .mutations import MUTATIONS


@pytest.mark.parametrize(
    ("name", "bounds"),
    [
        ("growth from one to three", Bounds(joins=2)),
        ("growth from one to three, and the first one loses power", Bounds(elections=1)),
        ("three, and one loses power", Bounds(elections=1, power_failures=1)),
    ],
)
def test_no_order_of_events_violates_an_invariant(name: str, bounds: Bounds) -> None:
    result = replace(SCENARIOS[name], bounds=bounds).search()
    assert result.violation is None, "\n".join(result.path)
    assert result.complete
    assert result.states > 1000


@pytest.mark.long
def test_partial_search_after_disk_loss_finds_no_violation() -> None:
    """The complete search takes minutes: see `make explore`."""
    result = SCENARIOS["three, and one loses its disk"].search(seconds=20)
    assert result.violation is None, "\n".join(result.path)
    assert result.states > 1000


@pytest.mark.parametrize(
    ("rule", "scenario", "elections"),
    [
        ("no-reincarnate", "three, and one loses its disk", 1),
        ("send-unsynced-promotion", "growth from one to three, and the first one loses power", 2),
    ],
)
def test_search_detects_mutation(rule: str, scenario: str, elections: int) -> None:
    """The violation appears long before the search would complete with that many elections."""
    base = SCENARIOS[scenario]
    bounds = base.bounds._replace(elections=elections)
    result = replace(base, bounds=bounds, raft_class=MUTATIONS[rule].rules.raft_class).search(seconds=200)
    assert result.violation is not None, f"{result.states} states were visited, and none was wrong"
