"""The order of binlog file names, and the names that replicas see."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus_node.source.names import RESERVED, comes_after, next_file_names, served_name, split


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
    ("source", "previous", "at_source", "served"),
    [
        ("binlog.000003", None, None, "binlog.000003"),
        ("binlog.000004", "binlog.000003", "binlog.000003", "binlog.000004"),
        ("binlog.000009", "binlog.000003", "binlog.000003", "binlog.000009"),
        ("binlog.000003", "binlog.100002", "binlog.000002", "binlog.100003"),
        ("mysql-bin.000003", "binlog.100002", "mysql-bin.000002", "binlog.100003"),
        ("binlog.100000", "binlog.199999", "binlog.099999", "binlog.200000"),
        # An earlier release kept this name after a switch.
        ("mysql-bin.000010", "binlog.000009", "mysql-bin.000009", "binlog.000010"),
        # The source is another cluster, which has changed its own source.
        ("binlog.100002", "binlog.000007", "binlog.000007", "binlog.100002"),
        ("binlog.100007", "binlog.100002", "binlog.000002", "binlog.200007"),
        # The source was restarted with another log_bin.
        ("mysql-bin.000009", "binlog.000007", "binlog.000007", "binlog.100009"),
    ],
)
def test_served_names_of_one_source_keep_their_distance(source, previous, at_source, served):
    assert served_name(source, previous, at_source) == served


@pytest.mark.parametrize(
    ("source", "previous", "served"),
    [
        ("binlog.000004", "binlog.000003", "binlog.100004"),
        ("binlog.000002", "binlog.000007", "binlog.100002"),
        ("binlog.000007", "binlog.000007", "binlog.100007"),
        ("binlog.000003", "binlog.100002", "binlog.200003"),
        ("binlog.000002", "binlog.099999", "binlog.200002"),
        ("binlog.020000", "binlog.000007", "binlog.020000"),
        ("mysql-bin.000009", "binlog.000007", "binlog.100009"),
        ("mysql-bin", "binlog.000007", "binlog.010008"),
        ("binlog.999999", "binlog.1000000", "binlog.1099999"),
        ("binlog.000006", "binlog.900006", "binlog.900100006"),
        ("binlog.000003", "binlog.9900006", "binlog.990100003"),
        ("binlog.1000005", "binlog.200003", "binlog.200100005"),
        ("other", "single", "other"),
        ("single", "single", "single.000001"),
    ],
)
def test_change_of_source_raises_the_number(source, previous, served):
    assert served_name(source, previous) == served


def test_names_also_rise_as_texts_through_a_thousand_changes_of_source():
    """Maxwell and canal compare them that way, and some tools keep the number in 32 bits."""
    served = ["binlog.000007"]
    for _ in range(1000):
        served.append(served_name("binlog.000002", served[-1]))
        served.append(served_name("binlog.000003", served[-1], "binlog.000002"))
    found = [split(name)[1] for name in served]
    assert (served, found) == (sorted(set(served)), sorted(found))
    assert found[2::2] == [number + 1 for number in found[1::2]]
    assert found[-1] < 2**31


numbers = st.integers(1, 300_000)


@given(at_source=numbers, series=st.integers(0, 3), ahead=st.integers(1, RESERVED), lag=numbers, new=numbers)
def test_new_source_never_gets_a_name_that_was_handed_out(at_source, series, ahead, lag, new):
    def name(number):
        return f"binlog.{number:06d}"

    last = at_source + series * 100_000
    promised = served_name(name(at_source + ahead), name(last), name(at_source))
    assert promised == name(last + ahead)
    arrived = name(last + lag % ahead)
    assert comes_after(served_name(name(new), arrived), promised)
