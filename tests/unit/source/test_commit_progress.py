"""Whether commits move, from samples that are one second apart."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kingbus_node.api.source import WaitsFor
from kingbus_node.dbserver.facts.commits import CommitCounters, WaitingSessions
from kingbus_node.source.commit_progress import ProgressTracker, Sample

IDLE = CommitCounters(7, 0, 1, False, False, 3, 0, 5)
NOBODY, IN_BINLOG = WaitingSessions(), WaitingSessions(in_binlog=True)
GIB = 1 << 30


def after(seconds, sessions=NOBODY, written=lambda _: 0, **counters):
    """Return the progress on a server that was idle before. `written` and `counters` are functions of the time."""
    tracker = ProgressTracker()
    tracker.observe(Sample(-1, IDLE, NOBODY, 50 * GIB))
    for now in range(seconds + 1):
        values = replace(IDLE, **{name: value(now) for name, value in counters.items()})
        progress = tracker.observe(Sample(now, values, sessions, 50 * GIB + written(now)))
    return progress


@pytest.mark.parametrize(
    ("situation", "stall", "stuck"),
    [
        pytest.param({}, None, 0, id="idle"),
        pytest.param({"sessions": IN_BINLOG, "finished": lambda now: now // 4}, None, 0, id="overloaded"),
        pytest.param({"is_writing_redo": lambda _: True, "redo_done": lambda now: now}, None, 0, id="long ALTER"),
        pytest.param({"sessions": WaitingSessions(locked=True)}, WaitsFor.LOCK, 0, id="backup"),
        pytest.param({"sessions": IN_BINLOG, "awaiting_ack": lambda _: 1}, WaitsFor.ACKNOWLEDGEMENT, 0, id="no quorum"),
        pytest.param({"sessions": IN_BINLOG, "written": lambda now: now << 20}, WaitsFor.DISK, 0, id="large write"),
        pytest.param({"sessions": IN_BINLOG, "written": lambda _: GIB}, WaitsFor.DISK, 0, id="large sync"),
        pytest.param({"sessions": IN_BINLOG, "redo_done": lambda now: now}, WaitsFor.DISK, 60, id="full"),
        pytest.param({"sessions": WaitingSessions(in_redo_log=True)}, WaitsFor.DISK, 60, id="hung"),
        pytest.param({"is_writing_redo": lambda _: True}, WaitsFor.DISK, 59, id="hung, without PROCESS"),
    ],
)
def test_only_a_disk_that_writes_nothing_is_stuck(situation, stall, stuck):
    progress = after(60, **situation)
    assert (progress.stall, progress.stuck_seconds) == (stall, stuck)


def test_sync_of_a_large_commit_gets_only_so_much_time():
    assert after(140, IN_BINLOG, lambda _: GIB).stuck_seconds == pytest.approx(140 - 102.4)
