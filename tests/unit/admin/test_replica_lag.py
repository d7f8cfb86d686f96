"""Replica lag is computed from the dump's current log index, not from its last progress report."""

import struct
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from unit.serve.dumps import ServedLog
from unit.serve.growing_log import MAKER, GrowingLog
from unit.store.samples import append

from kingbus_node.admin import status as admin_status
from kingbus_node.admin.replica_lag import ReplicaPositions
from kingbus_node.binlog.constants import Flavor
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.store.entry import Entry, Kind

WRITTEN = 1_700_000_000  # the timestamp of all events of `MAKER`


@pytest.fixture
def log(tmp_path: Path) -> Iterator[GrowingLog]:
    with ServedLog(tmp_path, Flavor.MYSQL) as served:
        yield GrowingLog(served)


def report_at_end(log: GrowingLog) -> ReplicaReport:
    index = log.served.log.visible_index
    return ReplicaReport(
        1, 2, "", "127.0.0.1", 5, "repl", "", False, "", 0, log.name, log.position, index, WRITTEN, "", 0, 0.0,
        current_index=index,
    )  # fmt: skip


@pytest.mark.parametrize("rotate", [False, True])
def test_replica_at_the_end_has_no_lag_although_its_report_is_old(log: GrowingLog, rotate: bool) -> None:
    report = report_at_end(log)
    if rotate:
        log.file()
    log.transaction()
    log.served.log.commit(append(log.served.log, [Entry(Kind.NOOP)], 1))
    report = replace(report, current_index=log.served.log.visible_index)
    (replica,) = admin_status.replicas([report], log.served.reader, "node")
    assert (replica.lag_bytes, replica.lag_seconds) == (0, 0)
    assert (replica.file, replica.position) == (log.name, log.position)


def test_stalled_replica_lags_by_the_unsent_bytes(log: GrowingLog) -> None:
    report = report_at_end(log)
    unsent = log.transaction()
    (replica,) = admin_status.replicas([report], log.served.reader, "node")
    assert replica.lag_bytes == sum(map(len, unsent))
    assert replica.lag_seconds


def test_idle_time_of_the_source_is_not_lag(log: GrowingLog) -> None:
    report, later = report_at_end(log), WRITTEN + 3600
    append(log.served.log, [Entry(Kind.NOOP)], 1)
    log.append([struct.pack("<I", later) + event[4:] for event in (MAKER.gtid(1), MAKER.query(b"DROP TABLE t"))])
    positions = ReplicaPositions(log.served.reader)
    assert positions.lag_seconds(report, later + 0.9) == 0
    assert positions.lag_seconds(report, later + 31) == 30
