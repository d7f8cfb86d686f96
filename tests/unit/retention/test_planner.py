"""Purge planning must keep working while the disk is full."""

import time
from dataclasses import replace
from pathlib import Path

import pytest
from unit.store.kills import no_space
from unit.store.samples import new_log, write

from kingbus_node.retention.planner import PurgePlan, PurgePlanner
from kingbus_node.store import catalogue as catalogue_module


def test_enospc_in_the_catalogue_does_not_block_purge_planning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, source = new_log(tmp_path, segment_bytes=64 * 1024)
    for _ in range(6):
        write(log, source.file(), *(source.transaction([20_000]) for _ in range(3)))
    with monkeypatch.context() as patched:
        patched.setattr(catalogue_module, "write_at", no_space)
        write(log, source.file(), *(source.transaction([20_000]) for _ in range(3)))
        assert log.state.file_id == 8
        assert log.commit_index < log.state.index
        planner = PurgePlanner(log)
        seen = planner.segments()
        cut = seen[2].file_start
        assert cut is not None
        assert planner.plan_at(cut).oldest.start_index == cut
        for plan in (planner.plan_to_file("binlog.000007"), planner.plan_before(2e9), planner.plan_before(2e9, [cut])):
            assert isinstance(plan, PurgePlan)
            assert plan.oldest.id <= 7
    log.commit(log.last_index)
    last = log.state.file
    assert last is not None
    # That file's segment must not be cached as one without a file start.
    write(log, source.file(), *(source.transaction([20_000]) for _ in range(4)))
    assert last.start_index in [use.file_start for use in planner.segments()]
    plan = planner.plan_before(2e9)
    assert isinstance(plan, PurgePlan)
    assert plan.oldest.id == 9
    log.close()


def test_recently_applied_old_events_do_not_make_a_file_old(tmp_path: Path) -> None:
    """Their events carry the time at which they were first written."""
    log, source = new_log(tmp_path)
    for later in (1_000, 2_000, 1_500, 1_500, 3_000):
        write(
            log, *(replace(entry, timestamp=1_700_000_000 + later) for entry in (source.file(), source.transaction()))
        )
    planner = PurgePlanner(log)
    for before, oldest in ((1_800, 3), (2_500, 6)):
        plan = planner.plan_before(1_700_000_000 + before)
        assert isinstance(plan, PurgePlan)
        assert plan.oldest.id == oldest
    log.close()


def test_purge_before_allows_for_a_source_clock_that_is_ahead(tmp_path: Path) -> None:
    log, source = new_log(tmp_path)
    now = int(time.time())
    for later in (3600, 10 * 365 * 86400):
        write(log, *(replace(entry, timestamp=now + later) for entry in (source.file(), source.transaction())))
    write(log, source.file())
    plan = PurgePlanner(log).plan_before(now - 60)
    assert isinstance(plan, PurgePlan)
    assert plan.oldest.id == 2, "the source's clock is an hour ahead"
    log.close()
