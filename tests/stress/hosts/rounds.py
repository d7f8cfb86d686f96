"""One round: the roles at its start, what a fault waits for, and the checks after it."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator

from kingbus_node.demo.waiting import wait_until
from stress.hosts.databases import TABLE, Database
from stress.hosts.observers import Application, Monitor, healthy_without_commits
from stress.hosts.site import Site

_PATIENCE = 120
"""Seconds. It is well below the five minutes after which a server ends a dead leader's session by itself."""
_STATUS_LIMIT = 10


class Round:
    """Begins once the cluster is healthy. `slack` is added to every time limit."""

    def __init__(
        self, site: Site, application: Application, monitor: Monitor, rng: random.Random, slack: float
    ) -> None:
        self.site, self.application, self.monitor, self.slack = site, application, monitor, slack
        self.wait_healthy()
        self.source, self.leader = site.source(), site.leader()
        (self.candidate,) = (server for server in site.servers if server is not self.source)
        self.follower = rng.choice([node for node in site.nodes if node is not self.leader])
        self.began, self._dropped_before = time.monotonic(), application.dropped

    def wait(self, condition: Callable[[], object], what: str, interval: float = 0.2) -> None:
        def statuses() -> str:
            return "".join(f"\n  {sample.node}: {sample.text}" for sample in self.monitor.latest(0))

        wait_until(condition, _PATIENCE + self.slack, what, interval=interval, found=statuses)

    def wait_commit(self) -> None:
        """Wait for a commit through HAProxy that cannot have been on its way already."""
        times, soon = self.application.times, time.monotonic() + 1
        self.wait(lambda: times and times[-1] > soon, "a commit through HAProxy")

    def is_healthy(self, since: float) -> bool:
        return sum(sample.is_healthy for sample in self.monitor.latest(since)) == len(self.site.nodes)

    def wait_healthy(self) -> None:
        now = time.monotonic()
        self.wait_commit()
        self.wait(lambda: self.is_healthy(now), "a healthy cluster")

    def has_failed_over(self) -> bool:
        return self.application.server == self.candidate.host.name

    def wait_failover(self) -> None:
        self.wait(self.has_failed_over, f"a commit on {self.candidate.name}")

    def dropped_sessions(self) -> int:
        return self.application.dropped - self._dropped_before

    def check_commits(self) -> None:
        """Require every successful commit of the run on the source, and then on its replica."""
        committed, source = self.application.committed.copy(), self.site.source()

        def missing(server: Database) -> list[int]:
            return sorted(committed - {row for (row,) in server.sql(f"SELECT id FROM {TABLE}")})

        lost = missing(source)
        assert not lost, f"the source {source.name} lacks {len(lost)} successful commits, such as {lost[:10]}"
        (replica,) = (server for server in self.site.servers if server is not source)
        self.wait(lambda: not missing(replica), f"every commit on {replica.name}", interval=1)

    def check_status(self) -> Iterator[str]:
        """Yield what is wrong, if a node was healthy long after the last commit."""
        answers = healthy_without_commits(self.monitor.since(self.began), self.application.times)
        seconds, node = max(answers, default=(0, ""))
        if seconds > _STATUS_LIMIT + self.slack:
            yield f"{node} was healthy after {seconds:.1f} s without a commit"
