"""The rounds. Only the servers' answers decide whether one has passed."""

import random
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import pymysql
from support.failover.testbed import CommandRefused
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, temporary_pool

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until
from stress.seeded_run import SeededRun, describe_counts
from stress.settings import application
from stress.settings.takeovers import Archive, Bed, Move, Pair, Regions
from stress.settings.variables import Variables, read_values

_BEDS: tuple[type[Bed], ...] = (*[Pair] * 25, *[Regions] * 12, *[Move] * 8, *[Archive] * 5)
"""Any 50 seeds in a row have all kinds, and few of the slow ones."""
_AIMED, _OTHERS = 4, 8
"""How many variables a round draws from those that the statements were written for, and from the whole list."""


@dataclass(frozen=True)
class Draw:
    seed: int
    settings: type[Bed]
    kind: str

    def __str__(self) -> str:
        return self.kind


class SettingsRun(SeededRun[Draw]):
    """With `accepts_all`, Kingbus is told to accept a difference in every variable, and so carries none."""

    def __init__(self, release: str, log: Report, only: str, *, accepts_all: bool) -> None:
        super().__init__(release, log, only, "--accept-all" if accepts_all else "", target="settings")
        with temporary_pool("settings", lean=True) as pool:
            server = pool.server(release)
            self.variables = Variables(server)
            self.accepted = [*read_values(server)] if accepts_all else []
        self.changed: Counter[str] = Counter()
        self.refusals = 0

    def _draw(self, seed: int) -> Draw:
        bed = _BEDS[seed % len(_BEDS)]
        return Draw(seed, bed, bed.kinds[seed % len(bed.kinds)])

    def _start(self, pool: Pool, _first: Draw, _proxies: ExitStack, _clients: ExitStack) -> _Rounds:
        return _Rounds(self, pool, self._release)

    def _count_draws(self) -> Iterator[str]:
        yield f"takeovers: {describe_counts(Counter(one.kind for one in self.passed))}; {self.refusals} were refused"
        yield f"{self.changed.total()} changes of {len(self.changed)} different variables"


class _Rounds:
    def __init__(self, run: SettingsRun, pool: Pool, release: str) -> None:
        self._run, self._pool, self._release = run, pool, release
        self._bed: Bed | None = None
        self.dba = SimpleNamespace(diary=[])

    def run(self, drawn: Draw) -> str:
        self._bed = self._bed or drawn.settings(self._pool, self._release, self._run.accepted)
        values: dict[str, str] = {}
        try:
            outcome = self._play(self._bed, drawn, values)
        except Exception as error:
            raise AssertionError(f"with {values}\n    {type(error).__name__}: {error}") from error
        self._run.changed.update([*values])
        return f"{outcome}, with {values}"

    def _play(self, bed: Bed, drawn: Draw, values: dict[str, str]) -> str:
        rng, source = random.Random(drawn.seed), bed.source
        first = before = application.ask(source)
        while before == first:  # otherwise the round would show nothing
            self._change(bed, rng, values)
            before = application.ask(source)
        try:
            new = bed.take_over(drawn.kind)
        except CommandRefused as refusal:
            if not any(name in str(refusal) for name in values):
                raise
            self._pool.close()
            self._bed = None
            self._run.refusals += 1
            return f"refused: {refusal}"
        assert new is not source
        changed = application.changed_answers(before, application.ask(new))
        assert not changed, "\n    ".join(["the answers have changed:", *changed])
        for server in bed.servers:
            if server.running:
                wait_until(partial(self._reset, server, values), 30, "the first settings")
        bed.recover()
        return f"{len(application.changed_answers(first, before))} answers had changed, and stayed so"

    def _reset(self, server: Server, names: Collection[str]) -> bool:
        with suppress(pymysql.OperationalError):  # the fence of a former source ends its sessions
            self._run.variables.reset(server, names)
            return True
        return False

    def _change(self, bed: Bed, rng: random.Random, values: dict[str, str]) -> None:
        variables = self._run.variables
        aimed = sorted(set(" ".join(application.STATEMENTS).split()) & set(variables.names))
        for names, count in ((aimed, _AIMED), (variables.names, _OTHERS)):
            wanted = len(values) + count
            for name in rng.sample(names, len(names)):
                if name not in values and (value := variables.change(bed.source, name, rng)) is not None:
                    values[name] = value
                if len(values) == wanted:
                    break
