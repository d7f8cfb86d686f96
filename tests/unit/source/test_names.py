"""The order of binlog file names, and the names that replicas see."""

from __future__ import annotations

import pytest

from kingbus_node.source.names import comes_after, next_file_names, served_name, split


def test_split_returns_basename_and_number() -> None:
    assert split("binlog.000007") == ("binlog", 7)
    assert split("mysql-bin.v2.1000000") == ("mysql-bin.v2", 1_000_000)
    assert split("nothing") == ("nothing", None)


@pytest.mark.parametrize(
    ("name", "other", "after"),
    [
        ("binlog.000002", "binlog.000001", True),
        ("binlog.1000000", "binlog.999999", True),
        ("binlog.000001", "binlog.000001", False),
        ("binlog.000001", "binlog.000009", False),
        ("mysql-bin.000001", "binlog.000009", True),
        ("binlog", "binlog", False),
    ],
)
def test_a_later_file_has_a_higher_number_or_another_base(name: str, other: str, after: bool) -> None:
    assert comes_after(name, other) is after


def test_following_names_keep_width_until_overflow() -> None:
    assert list(next_file_names("b.098", 3)) == ["b.099", "b.100", "b.101"]
    assert list(next_file_names("b.999999", 1)) == ["b.1000000"]
    assert list(next_file_names("b", 3)) == []


@pytest.mark.parametrize(
    ("source", "previous", "served"),
    [
        ("binlog.000003", None, "binlog.000003"),
        ("binlog.000004", "binlog.000003", "binlog.000004"),
        ("binlog.000009", "binlog.000003", "binlog.000009"),
        ("binlog.000002", "binlog.000007", "binlog.100002"),
        ("binlog.000003", "binlog.100002", "binlog.100003"),
        ("binlog.000007", "binlog.000007", "binlog.100007"),
        ("binlog.100000", "binlog.199999", "binlog.200000"),
        ("binlog.000002", "binlog.100002", "binlog.200002"),
        ("mysql-bin.000002", "binlog.000007", "binlog.100002"),
        ("mysql-bin.000009", "binlog.000007", "binlog.000009"),
        ("mysql-bin", "binlog.000007", "binlog.000008"),
        ("binlog.999999", "binlog.1000000", "binlog.1099999"),
        ("other", "single", "other"),
        ("single", "single", "single.000001"),
    ],
)
def test_served_name_is_source_name_while_names_increase(source: str, previous: str | None, served: str) -> None:
    assert served_name(source, previous) == served
