"""Parsing of absolute and relative times on the command line."""

import time
from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner

from kingbus_node.cli import main, times
from kingbus_node.cli.output import utc

NOW = 1_798_042_800  # 2026-12-23T16:20:00Z, a Wednesday: 17:20 in Berlin


@pytest.fixture(autouse=True)
def berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    monkeypatch.setattr(time, "time", lambda: float(NOW))
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("said", "meant"),
    [
        ("2026-12-22T14:03", "2026-12-22T13:03:00Z"),
        ("2026-12-22 14:03:10", "2026-12-22T13:03:10Z"),
        ("2026-12-22T14:03:10Z", "2026-12-22T14:03:10Z"),
        ("2026-07-01 14:03", "2026-07-01T12:03:00Z"),
        ("14:03", "2026-12-23T13:03:00Z"),
        ("23:00", "2026-12-22T22:00:00Z"),
        ("Tuesday 14:03", "2026-12-22T13:03:00Z"),
        ("wed 14:03", "2026-12-23T13:03:00Z"),
        ("Wednesday 23:00", "2026-12-16T22:00:00Z"),  # today's 23:00 is in the future
        ("today 14:03", "2026-12-23T13:03:00Z"),
        ("Yesterday 23:00", "2026-12-22T22:00:00Z"),
        ("2h", "2026-12-23T14:20:00Z"),
        ("90000w", "1970-01-01T00:00:00Z"),
    ],
)
def test_absolute_and_relative_times_are_parsed(said: str, meant: str) -> None:
    assert utc(times.parse_time(said, "--time")) == meant


def test_end_of_a_range_is_relative_to_its_start() -> None:
    begin = times.parse_time("Tuesday 23:58", "--time")
    assert utc(times.parse_time("23:59", "--until", begin)) == "2026-12-22T22:59:00Z"
    assert utc(times.parse_time("00:03", "--until", begin)) == "2026-12-22T23:03:00Z"
    assert utc(times.parse_time("today 14:03", "--until", begin)) == "2026-12-23T13:03:00Z"


@pytest.mark.parametrize("said", ["", "soon", "25:00", "Someday 14:03", "2026-02-30", "9999-99-99", "1y", "٢h:"])
def test_invalid_time_is_refused_with_an_example(said: str) -> None:
    with pytest.raises(click.BadParameter, match="Tuesday 14:03"):
        times.parse_time(said, "--time")


def test_ambiguous_unit_m_is_refused() -> None:
    with pytest.raises(click.BadParameter, match=r"minutes or months.*1min, or 30d"):
        times.parse_time("1m", "--before")


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("2026-12-22 03:11:12 UTC", "2026-12-22T03:11:12Z"),
        ("2026-12-22 03:11:12 CET", "2026-12-22T02:11:12Z"),  # kingbus archive status
        ("2026-12-22 03:11:12.345+01:00", "2026-12-22T02:11:12Z"),
        ("2026-12-22 03:11:12 +0530", "2026-12-21T21:41:12Z"),
        ("2026-12-22 03:11:12 +0100 CET", "2026-12-22T02:11:12Z"),
        ("2026-12-22 03:11 UTC+2", "2026-12-22T01:11:00Z"),
        ("2026-12-22 03:11 America/New_York", "2026-12-22T08:11:00Z"),
        ("2026-12-22t03:11:12z", "2026-12-22T03:11:12Z"),
        ("20261222T031112Z", "2026-12-22T03:11:12Z"),
        ("2026-12-22", "2026-12-21T23:00:00Z"),
        ("2026/12/1 9:05", "2026-12-01T08:05:00Z"),
        ("261215 14:03:07", "2026-12-15T13:03:07Z"),  # mysqlbinlog
        ("#261205  4:03:07", "2026-12-05T03:03:07Z"),
        ("Tue Dec 22 03:11:12 UTC 2026", "2026-12-22T03:11:12Z"),  # date
        ("Tue Dec  1 03:11:12 PM CET 2026", "2026-12-01T14:11:12Z"),
        ("Tue 22 Dec 2026 12:11:12 AM EST", "2026-12-22T05:11:12Z"),
        ("Tue Dec 22 03:11:12 -03 2026", "2026-12-22T06:11:12Z"),
        ("Tue, 22 Dec 2026 03:11:12 +0000", "2026-12-22T03:11:12Z"),  # date -R
        ("Tue Dec 22 03:11:12 2026", "2026-12-22T02:11:12Z"),
        ("December 1st, 2026 at 2:03 pm", "2026-12-01T13:03:00Z"),
        ("22-Dec-2026 14:03", "2026-12-22T13:03:00Z"),
        ("22.12.2026 14:03", "2026-12-22T13:03:00Z"),
        ("12/22/2026 14:03", "2026-12-22T13:03:00Z"),
        ("12/12/2026 14:03", "2026-12-12T13:03:00Z"),
        ("17:00 UTC", "2026-12-22T17:00:00Z"),  # today's 17:00 is in the future
        ("yesterday at 14:03 UTC", "2026-12-22T14:03:00Z"),
        ("2 hours ago", "2026-12-23T14:20:00Z"),
        ("an hour ago", "2026-12-23T15:20:00Z"),
        ("1h30m", "2026-12-23T14:50:00Z"),
        ("7D", "2026-12-16T16:20:00Z"),
        ("7 days", "2026-12-16T16:20:00Z"),
        ("now", "2026-12-23T16:20:00Z"),
        (f"@{NOW}", "2026-12-23T16:20:00Z"),
        (f"{NOW}", "2026-12-23T16:20:00Z"),
    ],
)
def test_times_are_read_as_tools_print_them(typed, meant):
    assert utc(times.parse_time(typed, "--until")) == meant


def test_fraction_of_a_second_is_kept():
    assert times.parse_time("2026-12-23 16:19:59.25 UTC", "--until") == NOW - 0.75


@pytest.mark.parametrize(
    ("typed", "words"),
    [
        ("01/02/2026 14:03", "day and month could be in either order. Write the date as 2026-01-02 or 2026-02-01"),
        ("2.1.2026", "day and month could be in either order"),
        ("Tue Dec 22 03:11:12 CST 2026", "the time zone CST is unknown or ambiguous"),
        ("2026-12-22 03:11 Europe/Nowhere", "the time zone Europe/Nowhere is unknown"),
        ("Mon Dec 22 03:11:12 UTC 2026", "2026-12-22 is a Tuesday"),
        ("2026-10-25 02:30", r"occurred twice.*02:30:00\+02:00' or '2026-10-25 02:30:00\+01:00'"),
        ("1M ago", "minutes or months"),
        ("7", "expected a time such as"),
        ("Dec 22 14:03", "expected a time such as"),
        ("22/12/26 14:03", "expected a time such as"),
        ("2026-12-22 13:03 PM", "expected a time such as"),
        ("in 2 hours", "expected a time such as"),
    ],
)
def test_ambiguous_time_is_refused(typed, words):
    with pytest.raises(click.BadParameter, match=words):
        times.parse_time(typed, "--until")


@pytest.fixture
def los_angeles(monkeypatch):
    monkeypatch.setenv("TZ", "America/Los_Angeles")  # NOW is 08:20 there
    time.tzset()


@pytest.mark.usefixtures("los_angeles")
@pytest.mark.parametrize("typed", ["2026-12-23 16:10:00", "2026-12-23T16:10", "261223 16:10:00", "today 16:10"])
def test_restore_refuses_a_future_time_without_zone(typed, tmp_path):
    result = CliRunner().invoke(main, ["restore", "--config", str(tmp_path / "kingbus.yaml"), "--until", typed])
    assert result.exit_code == 2
    assert "in the future in this machine's time zone (PST)" in result.stderr
    assert "write '2026-12-23 16:10:00 UTC'" in result.stderr


@pytest.mark.usefixtures("los_angeles")
def test_future_time_is_accepted_with_a_zone_or_as_the_end_of_a_range():
    assert times.parse_time("2026-12-23 16:21:00 UTC", "--until") == NOW + 60
    assert times.parse_time("Wed Dec 23 08:21:00 PST 2026", "--until") == NOW + 60
    assert times.parse_time("2026-12-23 08:21", "--until", NOW - 60) == NOW + 60
