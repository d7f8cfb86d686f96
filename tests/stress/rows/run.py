"""The run that compares rows: its draws, the start of its clusters, and its summary."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing

from support.failover.prepared import start_prepared, start_stock_servers
from support.random_data.dice import install_named_zone
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report

from kingbus_node.demo.servers.releases import RELEASES
from stress.rows.draw import Draw, draw
from stress.rows.rounds import ComparedRounds
from stress.seeded_run import SeededRun, describe_counts


class RowsRun(SeededRun[Draw]):
    def __init__(self, release: str, log: Report, pause: float = 0.2, only: str = "") -> None:
        super().__init__(release, log, only)
        self._flavor = RELEASES[release].flavor
        self._pause = pause
        self._seen: Counter[str] = Counter()

    def _draw(self, seed: int) -> Draw:
        return draw(seed, self._flavor)

    def _start(self, pool: Pool, first: Draw, proxies: ExitStack, _clients: ExitStack) -> ComparedRounds:
        settings = first.settings
        servers = start_stock_servers(pool, self._release, settings.option_files(self._flavor))
        for server in servers:
            install_named_zone(server)
        testbed = start_prepared(pool, servers, [f"--rejoin={settings.rejoin}"] if settings.rejoin else [])
        return ComparedRounds(proxies.enter_context(closing(testbed)), self._pause, self._seen)

    def _count_draws(self) -> Iterator[str]:
        names = {
            "settings": (name for drawn in self.passed for name in drawn.settings.names),
            "faults": (drawn.fault for drawn in self.passed),
            "clients": (name for drawn in self.passed for name in drawn.work),
            "work": self._seen,
        }
        for title, found in names.items():
            yield f"passed with {title}: {describe_counts(Counter(found))}"
