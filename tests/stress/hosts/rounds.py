"""One round: the roles at its start, what a fault waits for, and the checks after it."""

import random
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from kingbus_node.demo.waiting import wait_until
from stress.hosts.databases import TABLE, Database
from stress.hosts.machines import Host
from stress.hosts.observers import Application, Client, Monitor, healthy_without_commits
from stress.hosts.testbed import Testbed

_TIMEOUT = 120
"""Seconds. It is well below the five minutes after which a server ends a dead leader's session by itself."""
_STATUS_LIMIT = 10


class Round:
    """Begins once the cluster is healthy. `slack` is added to every time limit.

    `served`: the clients that must be able to write while the fault lasts.
    """

    def __init__(
        self, testbed: Testbed, application: Application, monitor: Monitor, rng: random.Random, slack: float
    ) -> None:
        self.testbed, self.application, self.monitor, self.slack = testbed, application, monitor, slack
        self.rng, self.served = rng, list(application.clients)
        self.wait(lambda: self.is_healthy(0) and all(client.times for client in self.served), "a healthy cluster")
        self.source, self.leader = testbed.source(), testbed.leader()
        (self.candidate,) = (server for server in testbed.servers if server is not self.source)
        self.follower = rng.choice([node for node in testbed.nodes if node is not self.leader])
        self.began, self._dropped_before = time.monotonic(), application.dropped

    def wait(self, condition: Callable[[], object], what: str, interval: float = 0.2) -> None:
        def statuses() -> str:
            return "".join(f"\n  {sample.node}: {sample.text}" for sample in self.monitor.latest(0))

        wait_until(condition, _TIMEOUT + self.slack, what, interval=interval, found=statuses)

    def other_sites(self, *sites: str) -> list[str]:
        return [site for site in self.testbed.layout.sites if site not in sites]

    def give_up(self, site: str) -> None:
        """Expect no commit from the client in a site while the fault lasts."""
        self.served = [client for client in self.served if client.host.site != site]

    def move_leader(self, site: str) -> None:
        """Make the node in a site the leader, before the fault begins."""
        (node,) = (node for node in self.testbed.nodes if node.site == site)
        self.move_leader_to(node)
        self.testbed.log(f"  the leader is in {self.leader.site}, and the source in {self.source.host.site}")

    def move_leader_to(self, node: Host) -> None:
        if node is not self.testbed.leader():
            self.testbed.dba(f"kingbus leader transfer {node.name}")
            self.wait_healthy()
        self.leader = self.testbed.leader()
        self.began, self._dropped_before = time.monotonic(), self.application.dropped

    def wait_commit(self) -> None:
        """Wait for a commit of each served client that cannot have been on its way already."""
        self._wait_commits(self.served)

    def _wait_commits(self, clients: Sequence[Client]) -> None:
        soon = time.monotonic() + 1
        for client in clients:
            self.wait(partial(client.has_committed_since, soon), f"a commit through HAProxy on {client.host.name}")

    def is_healthy(self, since: float) -> bool:
        samples = self.monitor.latest(since)
        if any("source errant dismiss" in sample.text for sample in samples):  # the run checks for lost commits itself
            self.testbed.dba("kingbus source errant dismiss --all || true")
        return sum(sample.is_healthy for sample in samples) == len(self.testbed.nodes)

    def wait_healthy(self) -> None:
        now = time.monotonic()
        self._wait_commits(self.application.clients)
        self.wait(lambda: self.is_healthy(now), "a healthy cluster")

    def has_failed_over(self) -> bool:
        return all(client.server == self.candidate.host.name for client in self.served)

    def wait_failover(self) -> None:
        self.wait(self.has_failed_over, f"a commit on {self.candidate.name}")

    def longest_pause(self) -> float:
        return max(client.longest_pause(self.began) for client in self.served)

    def dropped_sessions(self) -> int:
        return self.application.dropped - self._dropped_before

    def check_commits(self) -> None:
        """Require every successful commit of the run on the source, and then the same rows on its replica."""
        assert not self.application.split_brains, f"two servers have committed: {self.application.split_brains[:10]}"
        committed, source = self.application.committed.copy(), self.testbed.source()

        def rows(server: Database) -> set[int]:
            return {row for (row,) in server.sql(f"SELECT id FROM {TABLE}")}

        lost = sorted(committed - rows(source))
        assert not lost, f"the source {source.name} lacks {len(lost)} successful commits, such as {lost[:10]}"
        (replica,) = (server for server in self.testbed.servers if server is not source)
        self.wait(lambda: committed <= rows(replica) <= rows(source), f"the source's rows on {replica.name}", 0.5)

    def wait_zone_tolerance(self) -> None:
        """Wait until status says that the cluster survives the loss of any zone."""

        def placement() -> dict[str, object]:
            return (self.testbed.ask(self.testbed.leader(), "/v1/status") or {}).get("placement") or {}

        wait_until(lambda: placement().get("survives") == "zone", _TIMEOUT, "zone tolerance", found=placement)

    def check_status(self) -> Iterator[str]:
        """Yield what is wrong, if a node was healthy long after the last commit."""
        answers = healthy_without_commits(self.monitor.since(self.began), self.application.times)
        seconds, node = max(answers, default=(0, ""))
        if seconds > _STATUS_LIMIT + self.slack:
            yield f"{node} was healthy after {seconds:.1f} s without a commit"
