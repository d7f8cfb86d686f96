"""An archive object is found among millions with a few requests."""

import os
import time
from bisect import bisect_right
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.archive import listing
from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.catalog import ArchiveCatalog, Part
from kingbus_node.archive.format import Keys, ObjectMetadata, object_name, pack
from kingbus_node.archive.listing import ObjectListing
from kingbus_node.config.schema import ArchiveSettings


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


def test_large_directory_is_read_again_only_for_a_gap_or_expiry(tmp_path, monkeypatch) -> None:
    def upload(first: int) -> None:
        name = object_name("a", first)
        bucket.create(name, pack(ObjectMetadata(first, first + 9, 0, 1, [], {}, []), b"", Keys(), name))

    bucket, scans = Bucket(ArchiveSettings(url=f"file://{tmp_path}")), []
    scan = bucket.scan_indexes
    monkeypatch.setattr(bucket, "scan_indexes", lambda directory: scans.append(directory) or scan(directory))
    monkeypatch.setattr(listing, "PAGE", 3)
    catalog = ArchiveCatalog(bucket, Keys(), [Part("a", 1)])
    for first in range(1, 100, 10):
        upload(first)
    assert [catalog.lookup(index).first for index in (55, 5, 95)] == [51, 1, 91]
    upload(101)
    upload(111)
    assert (catalog.newest().first, catalog.lookup(125), catalog.oldest(15), len(scans)) == (111, None, 15, 1)
    upload(201)
    os.utime(tmp_path / "a", (time.time() + 10,) * 2)  # a file system's clock may not have ticked yet
    assert (catalog.newest().first, len(scans)) == (201, 2)
    (tmp_path / object_name("a", 1)).unlink()
    assert (catalog.first_from(1), len(scans)) == (11, 3)
