"""``pytest --waiting-worker``: gives the tests in waiting.txt to the last worker, and nothing else.

Those tests wait for timeouts and hardly compute. Among the others they leave a core idle, while one more ordinary
worker would raise the peak load, and with it the chance that a test misses a deadline.
"""

from __future__ import annotations

import pytest
from xdist.scheduler import WorkStealingScheduling

from support.paths import ROOT
from support.selection import covers, read_entries

WAITING = ROOT / "tests" / "waiting.txt"


def pytest_addoption(parser):
    parser.addoption("--waiting-worker", action="store_true", help="reserve one worker for the tests in waiting.txt")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    return WaitingWorkerScheduling(config, log) if config.getoption("--waiting-worker") else None


class WaitingWorkerScheduling(WorkStealingScheduling):
    _has_begun = False

    def check_schedule(self):
        if self.pending and not self._has_begun and len(self.nodes) > 1:
            entries, worker = read_entries(WAITING), self.nodes[-1]
            waiting = {index for index in self.pending if any(covers(one, self.collection[index]) for one in entries)}
            self.pending.sort(key=lambda index: index not in waiting)
            self._send_tests(worker, len(waiting))
            worker.shutdown()  # after those tests. From now on, xdist neither gives it tests nor takes any away
        self._has_begun = self.collection is not None
        super().check_schedule()
