"""Runs the rounds of consecutive seeds, on a new cluster after each failure and for each draw of settings."""

from __future__ import annotations

import itertools
import shlex
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing

from support.testbeds.long_runs import Report, keep_logs, temporary_pool

from stress.drawn import settings
from stress.drawn.checks import CheckedRounds
from stress.drawn.draw import Draw, draw, known_fault
from stress.drawn.risks import RISKS

_MAX_SEEDS = 100_000
"""Ends the search for draws that match `only`, since there may be none."""


class RandomRun:
    """`only` has texts, separated by commas, that a draw's description must all contain."""

    def __init__(self, release: str, log: Report, pause: float = 0.2, only: str = "", *, risks: bool = True) -> None:
        self._release = release
        self._log = log
        self._pause = pause
        self._only = only
        self._takes_risks = risks
        self.passed: list[Draw] = []
        self.failed: list[str] = []
        self.left_out: Counter[str] = Counter()

    def run(self, seed: int, rounds: int, minutes: float = float("inf")) -> bool:
        """Run rounds from `seed` on, print a summary, and return whether there were some and all have passed."""
        started = time.monotonic()
        in_time = itertools.takewhile(lambda _: time.monotonic() < started + 60 * minutes, self._draws(seed))
        for _, draws in itertools.groupby(itertools.islice(in_time, rounds), key=lambda drawn: drawn.settings):
            for first in draws:
                self._run_cluster(first, draws)  # noqa: B031 - the next cluster goes on where this one has failed
        for failure in self.failed:
            self._log(failure)
        for reason, count in self.left_out.items():
            self._log(f"left out: {count} x {reason}")
        for name in RISKS:
            variants = Counter(drawn.risks[name] for drawn in self.passed if name in drawn.risks)
            details = ", ".join(f"{count} x {variant}" for variant, count in sorted(variants.items()))
            self._log(f"passed with {name}: {variants.total()} ({details or 'none'})")
        each = (time.monotonic() - started) / max(1, len(self.passed) + len(self.failed))
        counts = f"{len(self.passed)} passed, {len(self.failed)} failed, {self.left_out.total()} left out"
        self._log(f"{self._release}: {counts}; {each:.0f} s a round, with the starts of clusters")
        return bool(self.passed) and not self.failed

    def _draws(self, first: int) -> Iterator[Draw]:
        for seed in range(first, first + _MAX_SEEDS):
            drawn = draw(seed, self._release)
            if not self._takes_risks:
                drawn = drawn.without_risks()
            if not all(part in str(drawn) for part in self._only.split(",")):
                continue
            if reason := known_fault(drawn, self._release):
                self.left_out[reason] += 1
            else:
                yield drawn

    def _run_cluster(self, first: Draw, others: Iterator[Draw]) -> None:
        """Run rounds on a new cluster, until one fails."""
        drawn, diary, passed_before = first, [], len(self.passed)
        # The clients end last, because they may hang until their servers are gone.
        with ExitStack() as clients, temporary_pool("failover", lean=True) as pool, ExitStack() as proxies:
            try:
                testbed = proxies.enter_context(closing(settings.start(pool, self._release, first.settings)))
                rounds = CheckedRounds(testbed, self._pause)
                clients.enter_context(rounds.ledger)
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

    def _command(self, first: Draw, rounds: int) -> str:
        options = f" --only {shlex.quote(self._only)}" if self._only else ""
        if not self._takes_risks:
            options += " --no-risks"
        return f'make failover ARGS="--random --release {self._release} --seed {first.seed} --rounds {rounds}{options}"'
