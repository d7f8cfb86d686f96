"""An archive object is found among millions with a few requests."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.archive import listing
from kingbus_node.archive.listing import ObjectListing


class FakeBucket:
    def __init__(self, firsts: Sequence[int], page: int) -> None:
        self.firsts, self.page, self.asked = firsts, page, 0

    def list_indexes(self, _directory: str, after: int) -> Sequence[int]:
        self.asked += 1
        return self.firsts[bisect_right(self.firsts, after) :][: self.page]


@given(st.lists(st.tuples(st.sets(st.integers(1, 200)), st.integers(0, 210) | st.just(1 << 62))))
def test_lookup_is_not_misled_by_earlier_listings(looks: list[tuple[set[int], int]]) -> None:
    bucket: Any = FakeBucket([], 3)
    found = ObjectListing(bucket, "a")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(listing, "PAGE", bucket.page)
        for firsts, index in looks:
            bucket.firsts = sorted(firsts)
            assert found.up_to(index) == max((first for first in firsts if first <= index), default=None)


@pytest.mark.parametrize("index", [7, 123_456_789, 2_900_000_000, 1 << 62])
def test_lookup_among_millions_of_objects_takes_few_requests(index: int) -> None:
    bucket: Any = FakeBucket(range(1, 3_000_000_000, 1000), 1000)
    assert ObjectListing(bucket, "a").up_to(index) == bucket.firsts[bisect_right(bucket.firsts, index) - 1]
    assert bucket.asked <= 25
