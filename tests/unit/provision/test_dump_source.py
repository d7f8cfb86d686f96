"""The comparison of a server's definitions before and after a dump."""

from __future__ import annotations

import pytest

from kingbus_node.jobs.copies.dump_source import unversioned_changes

EARLIER, LATER = "2026-01-01 10:00:00", "2026-01-01 10:00:05"


@pytest.mark.parametrize(("before", "after"), [(EARLIER, EARLIER), (None, EARLIER), (EARLIER, None), (None, None)])
def test_table_whose_creation_time_is_equal_or_unknown_has_not_changed(before, after):
    assert unversioned_changes({"t": before}, {"t": after}) == []


@pytest.mark.parametrize(
    ("before", "after"), [({"t": EARLIER}, {"t": LATER}), ({}, {"t": LATER}), ({}, {"t": None}), ({"t": None}, {})]
)
def test_created_or_dropped_table_is_a_change(before, after):
    assert unversioned_changes(before, after) == ["t"]
