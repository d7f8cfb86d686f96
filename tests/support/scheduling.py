"""``pytest --waiting-worker``: gives the tests in waiting.txt to the last worker, and nothing else.

Those tests mostly wait for timeouts, and use at most a third of a core. Among the others they leave a core idle, while
one more ordinary worker would raise the peak load, and with it the chance that a test misses a deadline. A worker that
runs out of tests may take some of them.
"""

import pytest
from xdist.scheduler.worksteal import MIN_PENDING, WorkStealingScheduling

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
    _waiting_worker = None

    def check_schedule(self):
        if self.pending and not self._has_begun and len(self.nodes) > 1:
            entries, self._waiting_worker = read_entries(WAITING), self.nodes[-1]
            waiting = {index for index in self.pending if any(covers(one, self.collection[index]) for one in entries)}
            self.pending.sort(key=lambda index: index not in waiting)
            self._send_tests(self._waiting_worker, len(waiting))
        self._has_begun = self.collection is not None
        worker = self._waiting_worker
        if worker in self.node2pending and len(self.node2pending[worker]) < MIN_PENDING and not worker.shutting_down:
            worker.shutdown()  # after its last test. Otherwise xdist would now give it ordinary ones
        super().check_schedule()
