"""Whether commits move, from samples that are one second apart."""

from dataclasses import replace

import pytest

from kingbus_node.api.source import WaitsFor
from kingbus_node.dbserver.facts.commits import CommitCounters, IoQueue, Stage, WaitingSessions
from kingbus_node.source.commit_progress import ProgressTracker, Sample

IDLE = CommitCounters(finished=7)
NOBODY, ONE_WRITER, WRITERS = (WaitingSessions(are_busy=count > 0, writers=count) for count in (0, 1, 8))
BEFORE_BINLOG, IN_BINLOG, AFTER_BINLOG = (replace(ONE_WRITER, commit=stage) for stage in Stage)
HUNG = IoQueue(True, 3)
GIB = 1 << 30


def after(seconds, sessions=NOBODY, written=lambda _: 0, age=lambda _: 0, **counters):
    """Return the progress on a server that was idle before. All but `sessions` are functions of the time."""
    tracker = ProgressTracker()
    tracker.observe(Sample(-1, IDLE, NOBODY, 50 * GIB))
    for now in range(seconds + 1):
        values = replace(IDLE, **{name: value(now) for name, value in counters.items()})
        progress = tracker.observe(Sample(now, values, sessions, 50 * GIB + written(now), age(now)))
    return progress


@pytest.mark.parametrize(
    ("situation", "stall", "stuck"),
    [
        pytest.param({}, None, 0, id="idle"),
        pytest.param({"sessions": IN_BINLOG, "finished": lambda now: now // 4}, None, 0, id="overloaded"),
        pytest.param({"redo": lambda now: IoQueue(True, now)}, None, 0, id="long ALTER"),
        pytest.param({"sessions": WaitingSessions(locked=True)}, WaitsFor.LOCK, 0, id="backup"),
        pytest.param({"sessions": IN_BINLOG, "awaiting_ack": lambda _: 1}, WaitsFor.ACKNOWLEDGEMENT, 0, id="no quorum"),
        pytest.param({"sessions": IN_BINLOG, "written": lambda now: now << 20}, WaitsFor.DISK, 0, id="large write"),
        pytest.param({"sessions": IN_BINLOG, "written": lambda _: GIB}, WaitsFor.DISK, 0, id="large sync"),
        pytest.param({"sessions": IN_BINLOG, "redo": lambda now: IoQueue(True, now)}, WaitsFor.DISK, 60, id="full"),
        pytest.param({"sessions": BEFORE_BINLOG, "has_unflushed_redo": lambda _: True}, WaitsFor.DISK, 59, id="hung"),
        pytest.param({"sessions": None, "redo": lambda _: HUNG}, WaitsFor.DISK, 59, id="hung, without PROCESS"),
    ],
)
def test_only_a_disk_that_writes_nothing_is_stuck(situation, stall, stuck):
    progress = after(60, **situation)
    assert (progress.stall, progress.stuck_seconds) == (stall, stuck)


def test_sync_of_a_large_commit_gets_only_so_much_time():
    assert after(140, IN_BINLOG, lambda _: GIB).stuck_seconds == pytest.approx(140 - 102.4)


@pytest.mark.parametrize(("ran_before", "stuck"), [(1, 400), (103, 300), (86400, 100)])
def test_commit_whose_bytes_do_not_show_gets_as_long_as_its_transaction_took(ran_before, stuck):
    assert after(400, IN_BINLOG, age=lambda now: ran_before + now).stuck_seconds == stuck


def test_old_transaction_does_not_excuse_a_hung_redo_log():
    assert after(60, IN_BINLOG, age=lambda now: 200 + now, redo=lambda _: HUNG).stuck_seconds == 59


@pytest.mark.parametrize("sessions", [WRITERS, AFTER_BINLOG, replace(WRITERS, table_locked=True), None])
def test_hung_data_volume_is_stuck_while_other_requests_finish(sessions):
    progress = after(60, sessions, data=lambda now: (IoQueue(True, now), HUNG), redo=lambda now: IoQueue(True, now))
    assert (progress.stall, progress.stuck_seconds) == (WaitsFor.DISK, 59)


def test_hung_asynchronous_page_write_is_stuck():
    assert after(60, replace(WRITERS, page_io=(IoQueue(), HUNG))).is_stuck


def test_unfinished_request_that_holds_up_nobody_is_no_stall():
    assert after(60, data=lambda _: (HUNG,)).stall is None
    assert after(60, WRITERS, data=lambda _: (HUNG,), finished=lambda now: now // 4).stall is None


@pytest.mark.parametrize(
    ("sessions", "counters", "stall"),
    [
        pytest.param(AFTER_BINLOG, {"has_unflushed_redo": lambda _: True}, WaitsFor.SERVER, id="FULLTEXT"),
        pytest.param(BEFORE_BINLOG, {}, WaitsFor.SERVER, id="compression"),
        pytest.param(AFTER_BINLOG, {"data": lambda now: (IoQueue(True, (now + 2) // 3),)}, WaitsFor.SERVER, id="slow"),
        pytest.param(WRITERS, {}, WaitsFor.SERVER, id="latch"),
        pytest.param(WRITERS, {"redo_position": lambda now: now}, None, id="bulk load"),
        pytest.param(ONE_WRITER, {}, None, id="table scan"),
        pytest.param(ONE_WRITER, {"has_row_lock_waits": lambda _: True}, WaitsFor.TRANSACTION, id="row lock"),
        pytest.param(replace(ONE_WRITER, table_locked=True), {}, WaitsFor.TRANSACTION, id="table lock"),
    ],
)
def test_wait_without_unfinished_io_is_reported_but_never_stuck(sessions, counters, stall):
    progress = after(60, sessions, **counters)
    assert (progress.stall, progress.stuck_seconds) == (stall, 0)


def test_blocked_counters_are_reported_and_excuse_no_later_hang():
    tracker = ProgressTracker()
    blocked = [tracker.observe(Sample(now, CommitCounters(), None, 0, is_blocked=True)) for now in range(10)]
    hung = [tracker.observe(Sample(now, IDLE, IN_BINLOG, 50 * GIB)) for now in range(10, 20)]
    assert (blocked[-1].stall, hung[-1].stuck_seconds) == (WaitsFor.SERVER, 9)
