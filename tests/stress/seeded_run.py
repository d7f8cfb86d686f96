"""Runs the rounds of consecutive seeds, on a new cluster after each failure and for each draw of settings."""

import itertools
import shlex
import time
import traceback
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Protocol

from support.failover.administrator import Administrator
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, keep_logs, temporary_pool

_MAX_SEEDS = 100_000
"""Ends the search for draws that match `only`, since there may be none."""


class Drawn(Protocol):
    """What a seed has drawn. Consecutive draws with equal `settings` share a cluster. `str` describes it."""

    seed: int
    settings: object


class Rounds[D: Drawn](Protocol):
    """The rounds of one cluster."""

    dba: Administrator

    def run(self, drawn: D) -> str:
        """Run a round, and describe its outcome. Raises an exception if a check fails."""


class SeededRun[D: Drawn](ABC):
    """`only` has texts, separated by commas, that a draw's description must all contain. `options` are the other
    options of ``make TARGET`` that select this run.
    """

    def __init__(self, release: str, log: Report, only: str, options: str = "", *, target: str = "failover") -> None:
        self._release = release
        self._log = log
        self._only = only
        self._options = options
        self._target = target
        self.passed: list[D] = []
        self.failed: list[str] = []
        self.left_out: Counter[str] = Counter()

    @abstractmethod
    def _draw(self, seed: int) -> D: ...

    @abstractmethod
    def _start(self, pool: Pool, first: D, proxies: ExitStack, clients: ExitStack) -> Rounds[D]:
        """Start a cluster. `proxies` ends before the pool does, and `clients` after it."""

    @abstractmethod
    def _count_draws(self) -> Iterator[str]:
        """Yield the summary's lines about the draws that have passed."""

    def _known_fault(self, _drawn: D) -> str:
        """Return why a draw is left out, or ''."""
        return ""

    def run(self, seed: int, rounds: int, minutes: float = float("inf")) -> bool:
        """Run rounds from `seed` on, print a summary, and return whether there were some and all have passed."""
        started = time.monotonic()
        in_time = itertools.takewhile(lambda _: time.monotonic() < started + 60 * minutes, self._draws(seed))
        for _, draws in itertools.groupby(itertools.islice(in_time, rounds), key=lambda drawn: drawn.settings):
            for first in draws:
                self._run_cluster(first, draws)  # noqa: B031 - the next cluster goes on where this one has failed
        left_out = (f"left out: {count} x {reason}" for reason, count in self.left_out.items())
        for line in (*self.failed, *left_out, *self._count_draws()):
            self._log(line)
        each = (time.monotonic() - started) / max(1, len(self.passed) + len(self.failed))
        counts = f"{len(self.passed)} passed, {len(self.failed)} failed, {self.left_out.total()} left out"
        self._log(f"{self._release}: {counts}; {each:.0f} s a round, with the starts of clusters")
        return bool(self.passed) and not self.failed

    def _draws(self, first: int) -> Iterator[D]:
        for seed in range(first, first + _MAX_SEEDS):
            drawn = self._draw(seed)
            if not all(part in str(drawn) for part in self._only.split(",")):
                continue
            if reason := self._known_fault(drawn):
                self.left_out[reason] += 1
            else:
                yield drawn

    def _run_cluster(self, first: D, others: Iterator[D]) -> None:
        """Run rounds on a new cluster, until one fails."""
        drawn, diary, passed_before = first, [], len(self.passed)
        # The clients end last, because they may hang until their servers are gone.
        with ExitStack() as clients, temporary_pool(self._target, lean=True) as pool, ExitStack() as proxies:
            try:
                rounds = self._start(pool, first, proxies, clients)
                diary = rounds.dba.diary
                for drawn in itertools.chain([first], others):
                    started = time.monotonic()
                    outcome = rounds.run(drawn)
                    self.passed.append(drawn)
                    self._log(f"seed {drawn.seed} passed in {time.monotonic() - started:.0f} s: {drawn}\n    {outcome}")
            except Exception as error:  # noqa: BLE001 - reported, and the run ends with exit code 1
                (pool.directory / "round.log").write_text("\n".join([*diary, traceback.format_exc()]))
                lines = [f"seed {drawn.seed} FAILED: {drawn}", f"{type(error).__name__}: {error}"]
                lines += [f"repeat it: {self._command(drawn, 1)}"]
                if earlier := len(self.passed) - passed_before:
                    lines += [f"with the rounds before it: {self._command(first, earlier + 1)}"]
                self.failed.append("\n    ".join([*lines, f"logs: {keep_logs(pool.directory)}"]))
                self._log(self.failed[-1])

    def _command(self, first: D, rounds: int) -> str:
        only = f" --only {shlex.quote(self._only)}" if self._only else ""
        options = f"{self._options} --release {self._release} --seed {first.seed} --rounds {rounds}{only}"
        return f'make {self._target} ARGS="{options.strip()}"'


def describe_counts(counter: Counter[str]) -> str:
    return ", ".join(f"{count} x {name}" for name, count in sorted(counter.items())) or "none"
