"""The run of ``--random``: its draws, the start of its clusters, and its summary."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing

from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report

from stress.drawn import settings
from stress.drawn.checks import CheckedRounds
from stress.drawn.draw import Draw, draw, known_fault
from stress.drawn.risks import RISKS
from stress.seeded_run import SeededRun, describe_counts


class RandomRun(SeededRun[Draw]):
    def __init__(self, release: str, log: Report, pause: float = 0.2, only: str = "", *, risks: bool = True) -> None:
        super().__init__(release, log, only, "--random" if risks else "--random --no-risks")
        self._pause = pause
        self._takes_risks = risks

    def _draw(self, seed: int) -> Draw:
        drawn = draw(seed, self._release)
        return drawn if self._takes_risks else drawn.without_risks()

    def _known_fault(self, drawn: Draw) -> str:
        return known_fault(drawn, self._release)

    def _start(self, pool: Pool, first: Draw, proxies: ExitStack, clients: ExitStack) -> CheckedRounds:
        testbed = proxies.enter_context(closing(settings.start(pool, self._release, first.settings)))
        rounds = CheckedRounds(testbed, self._pause)
        clients.enter_context(rounds.ledger)
        return rounds

    def _count_draws(self) -> Iterator[str]:
        for name in RISKS:
            variants = Counter(drawn.risks[name] for drawn in self.passed if name in drawn.risks)
            yield f"passed with {name}: {variants.total()} ({describe_counts(variants)})"
