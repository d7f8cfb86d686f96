"""The parts of `make bench-live` that need no server: parsing, lag, validity checks, targets and output."""

import struct
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest
from bench.live import semi_sync
from bench.live.cases import Event, Table
from bench.live.errors import BenchmarkError
from bench.live.pauses import first_normal
from bench.live.plots import collect_series, write_plots
from bench.live.report import format_report
from bench.live.results import Measurement, Pause, Results, Row
from bench.live.stream import TransactionIndex, lags_ms
from bench.live.sysbench import Report
from bench.live.targets import checks

SYSBENCH_OUTPUT = """\
Latency histogram (values are in milliseconds)
       value  ------------- distribution ------------- count
       0.872 |**************************************** 98
       1.510 |                                         1
      12.302 |                                         1

SQL statistics:
    transactions:                        100    (49.98 per sec.)

General statistics:
    total time:                          2.0008s
"""
COUNTERS = semi_sync.Counters(active=True, replicas=1, acknowledged=10, unacknowledged=2, fallbacks=1)
BASELINE = Measurement(commits=2500, seconds=5.0, p50_ms=1.0, p99_ms=4.0, cpu_seconds=2.0, source_cpu_seconds=2.0)


def packet(event_type: int, body: bytes) -> bytes:
    payload = b"\0" + struct.pack("<IBIIIH", 0, event_type, 1, 19 + len(body) + 4, 0, 0) + body + bytes(4)
    return struct.pack("<I", len(payload)) + payload


def commit_row(clients: int, commits: int) -> Row:
    return Row(Table.COMMITS, "3-nodes", clients, 0, replace(BASELINE, commits=commits), BASELINE)


def lag_row(readers: int, subject: Measurement) -> Row:
    return Row(Table.LAG, "1-node", readers, 500, subject, BASELINE)


def test_sysbench_report_gives_commits_and_percentiles() -> None:
    report = Report.parse(SYSBENCH_OUTPUT)
    assert (report.commits, report.seconds) == (100, 2.0008)
    assert [report.latency_ms(percentile) for percentile in (50, 98, 99, 100)] == [0.872, 0.872, 1.51, 12.302]


def test_sysbench_report_without_commits_is_an_error() -> None:
    with pytest.raises(BenchmarkError, match="no commits"):
        Report.parse("FATAL: unable to connect")


@pytest.mark.parametrize(
    "timed_event",
    [
        pytest.param(packet(33, bytes(42) + (1234 | 1 << 55).to_bytes(7, "little") + b"\xff" * 7), id="mysql"),
        pytest.param(packet(23, b"other columns" + struct.pack("<q", 1234)), id="mariadb"),
    ],
)
def test_transactions_are_indexed_however_the_stream_is_split(timed_event: bytes) -> None:
    transaction = timed_event + packet(16, bytes(8))
    stream = transaction * 2
    index = TransactionIndex()
    for length in range(len(stream) + 1):
        index.update(stream[:length])
        assert len(index.end_offsets) == length // len(transaction)
    assert (index.commit_times_us, index.end_offsets) == ([1234, 1234], [len(transaction), len(stream)])


def test_error_packet_in_a_dump_is_reported() -> None:
    with pytest.raises(BenchmarkError, match="purged"):
        TransactionIndex().update(b"\x09\0\0\x01\xff\xd4\x04purged")


def test_lag_ends_at_the_read_that_completes_the_transaction() -> None:
    lags = lags_ms(
        commit_times_us=[1000, 2000, 3000],
        end_offsets=[100, 200, 300],
        read_sizes=[100, 99, 101],
        read_times_ns=[1_500_000, 2_500_000, 7_000_000],
    )
    assert lags.tolist() == [0.5, 5.0, 4.0]


def test_semi_sync_check_accepts_one_acknowledgement_per_commit_group() -> None:
    semi_sync.verify(COUNTERS, replace(COUNTERS, acknowledged=20), commits=80, clients=8)


@pytest.mark.parametrize(
    "after",
    [
        replace(COUNTERS, acknowledged=19),
        replace(COUNTERS, acknowledged=20, unacknowledged=3),
        replace(COUNTERS, acknowledged=20, fallbacks=2),
        replace(COUNTERS, acknowledged=20, active=False),
    ],
)
def test_semi_sync_check_rejects_unacknowledged_commits(after: semi_sync.Counters) -> None:
    with pytest.raises(BenchmarkError, match="not all of 10 commits"):
        semi_sync.verify(COUNTERS, after, commits=10, clients=1)


@pytest.mark.parametrize(
    ("row", "expected"),
    [
        (commit_row(1, 1126), [True]),
        (commit_row(1, 1124), [False]),
        (commit_row(2, 1), []),
        (replace(commit_row(8, 2126), setup="floor"), [True]),
        (replace(commit_row(8, 2124), setup="floor"), [False]),
        (replace(commit_row(64, 4001), setup="group-replication"), [True]),
        (replace(commit_row(64, 3999), setup="group-replication"), [False]),
        (replace(commit_row(1, 1), baseline=None), []),
        (lag_row(16, replace(BASELINE, p50_ms=3.1)), [False]),
        (lag_row(100, replace(BASELINE, p50_ms=1.5)), [True, False]),
        (lag_row(100, replace(BASELINE, cpu_seconds=1.9)), [True, True]),
        pytest.param(lag_row(1, replace(BASELINE, commits=1000)), [False, True], id="load-not-sustained"),
        (Row(Table.LAG, "1000-readers", 1000, 100, replace(BASELINE, added_memory_mb=101), None), [False]),
    ],
)
def test_targets_are_met_or_missed(row: Row, expected: list[bool]) -> None:
    assert [check.met for check in checks(row)] == expected


def test_saved_results_give_the_report_and_the_plots(tmp_path: Path) -> None:
    results = Results({"CPUs": "2"}, [commit_row(1, 1250), replace(lag_row(1, BASELINE), baseline=None)])
    loaded = Results.from_json(results.to_json())
    assert loaded == results
    assert "250 (0.50x)" in format_report(loaded)
    paths = write_plots(loaded, tmp_path / "plots")
    assert [ElementTree.parse(path).getroot().tag for path in paths] == ["{http://www.w3.org/2000/svg}svg"] * 2


def test_repeated_baseline_is_plotted_as_its_median() -> None:
    rows = [replace(commit_row(1, 500), baseline=replace(BASELINE, commits=commits)) for commits in (50, 100, 900)]
    series = collect_series(rows, {"3-nodes": ("Kingbus", "MySQL")})
    assert [(line.points, line.dashed) for line in series] == [([(1, 100.0)], False), ([(1, 20.0)], True)]


@pytest.mark.parametrize(
    ("latencies", "expected"),
    [
        pytest.param([1.0] * 100, 0, id="no pause"),
        pytest.param([1.0] * 20 + [15.0] + [1.0] * 100, 21, id="late pause"),
        pytest.param([15.0] + [1.0] * 99, None, id="too early to tell"),
        pytest.param([3.0] * 300, None, id="still slow"),
    ],
)
def test_commits_are_normal_after_the_last_slow_one(latencies: list[float], expected: int | None) -> None:
    assert first_normal(latencies, usual=1.0) == expected


def test_region_targets_depend_on_row_size_and_survive_saving() -> None:
    rows = [Row(Table.REGION, "floor", 8, 0, replace(BASELINE, commits=2000), BASELINE, size) for size in (200, 20_000)]
    results = Results({}, rows, [Pause(Event.STARVED, 10.0, 0.4, None)])
    assert Results.from_json(results.to_json()) == results
    assert [check.met for row in rows for check in checks(row)] == [False, True]
    assert "| starved | 10.0 ms | 0.40 s | never |" in " ".join(format_report(results).split())
