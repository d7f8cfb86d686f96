"""When writing stops for lack of disk space, and when it resumes."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from kingbus_node.store.space import DiskSpace


class Disk:
    """A fake disk whose free space and clock the test sets."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 100.0
        self.free = 10_000
        monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_bavail=self.free, f_frsize=1))
        self.full_at = 0.0
        self.space = DiskSpace(Path("/d"), 1000)

    def is_low(self, free: int, after: float = 1.0) -> bool:
        self.now += after
        self.free = free
        self.space.check(self.now, self.full_at)
        return self.space.low


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    return Disk(monkeypatch)


def test_low_space_has_grace_period_and_hysteresis(disk: Disk) -> None:
    answers = [disk.is_low(free) for free in (1000, 999, 999, 999, 999, 1000, 1249, 1250, 999)]
    assert answers == [False, False, False, False, True, True, True, False, False]


def test_space_freed_within_grace_period_is_not_low(disk: Disk) -> None:
    answers = [disk.is_low(free) for free in (999, 999, 1000, 999, 999, 999, 1001)]
    assert answers == [False] * 7


def test_below_half_of_minimum_is_low_immediately(disk: Disk) -> None:
    assert [disk.is_low(free) for free in (500, 499, 999, 1250)] == [False, True, True, False]


def test_recent_enospc_overrides_reported_free_space(disk: Disk) -> None:
    """statvfs does not show a quota."""
    disk.full_at = disk.now
    assert disk.is_low(10_000, after=0.5)
    assert not disk.is_low(10_000, after=1.0)


def test_exhausted_threshold_is_a_few_mib_despite_large_minimum(disk: Disk) -> None:
    disk.space.min_free_bytes = 1 << 30
    assert disk.is_low(30 << 20)
    assert not disk.space.exhausted
    assert disk.is_low(7 << 20)
    assert disk.space.exhausted


def test_description_gives_free_bytes_and_resume_threshold(disk: Disk) -> None:
    disk.free = 17
    assert disk.space.describe() == (
        "the disk of /d is full: 17 bytes free; writes resume at 1250 bytes free (1.25 x storage.min_free_bytes)"
    )
