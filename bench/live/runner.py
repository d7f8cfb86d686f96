"""Running cases, each measurement next to that of its baseline."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, nullcontext
from itertools import cycle, groupby

from bench.live.cases import Case, Event, Setup, Table
from bench.live.commits import measure_commits
from bench.live.deployment import Deployment, Environment, deploy
from bench.live.lag import measure_lag
from bench.live.pauses import measure_pause
from bench.live.region import enter_region
from bench.live.results import Measurement, Pause, Row


def run_cases(
    cases: Iterable[Case], environment: Environment, *, seconds: int, rounds: int, with_baseline: bool
) -> Iterator[Row | Pause]:
    """Measure all rows. Close the iterator to stop the processes early."""
    for table, group in groupby(cases, lambda case: case.table):
        if table is Table.PAUSES:
            yield from _run_pauses(group, environment, rounds)
        else:
            run = _run_in_region if table is Table.REGION else _run_on_loopback
            yield from run(list(group), environment, seconds=seconds, rounds=rounds, with_baseline=with_baseline)


def _run_pauses(cases: Iterable[Case], environment: Environment, rounds: int) -> Iterator[Pause]:
    """Measure each event on a new cluster, which has no memory of an earlier fault."""
    for case in cases:
        with enter_region() as region, deploy(case.subject, environment, with_semi_sync=True) as deployment:
            for _ in range(rounds):
                yield measure_pause(deployment, region, Event(case.name))


def _run_in_region(
    cases: Sequence[Case], environment: Environment, *, seconds: int, rounds: int, with_baseline: bool
) -> Iterator[Row]:
    """Measure Kingbus and all its baselines in turn. Of several rounds, report each one's median rate."""
    setups = dict.fromkeys([case.subject for case in cases] + [case.baseline for case in cases if with_baseline])
    with enter_region(), ExitStack() as stack:
        deployments = [stack.enter_context(deploy(setup, environment, with_semi_sync=True)) for setup in setups]
        for clients, size in dict.fromkeys((count, case.row_bytes) for case in cases for count in case.connections):
            runs: dict[Setup, list[Measurement]] = {setup: [] for setup in setups}
            for _ in range(rounds):
                for side in deployments:
                    runs[side.setup].append(measure_commits(side, clients=clients, seconds=seconds, row_bytes=size))
                deployments.reverse()
            median = {setup: sorted(runs[setup], key=lambda run: run.rate)[rounds // 2] for setup in setups}
            for case in cases:
                if case.row_bytes == size:
                    yield Row(case.table, case.name, clients, 0, median[case.subject], median.get(case.baseline), size)


def _run_on_loopback(
    cases: Sequence[Case], environment: Environment, *, seconds: int, rounds: int, with_baseline: bool
) -> Iterator[Row]:
    """Measure each case beside its baseline. Of several rounds, report the one with the median ratio.

    The subject and the baseline each have their own source, so one is idle while the other is measured. They take
    turns to go first, so that a machine that gets slower or faster favours neither.
    """
    turns = cycle((True, False))
    for (table, baseline_setup), group in groupby(cases, lambda case: (case.table, case.baseline)):
        semi_sync = table is not Table.LAG
        starting = deploy(baseline_setup, environment, with_semi_sync=semi_sync) if with_baseline else nullcontext()
        with starting as baseline:
            for case in group:
                with deploy(case.subject, environment, with_semi_sync=semi_sync) as subject:
                    for connections in case.connections:
                        rows = [
                            _compare(case, connections, seconds, subject, baseline, baseline_first=next(turns))
                            for _ in range(rounds)
                        ]
                        yield sorted(rows, key=lambda row: row.ratio or row.figure)[rounds // 2]


def _compare(
    case: Case,
    connections: int,
    seconds: int,
    subject: Deployment,
    baseline: Deployment | None,
    *,
    baseline_first: bool,
) -> Row:
    def measure(deployment: Deployment) -> Measurement:
        if case.table is Table.LAG:
            return measure_lag(deployment, readers=connections, rate=case.rate, seconds=seconds)
        return measure_commits(deployment, clients=connections, seconds=seconds)

    if baseline is None:
        measured, reference = measure(subject), None
    elif baseline_first:
        reference, measured = measure(baseline), measure(subject)
    else:
        measured, reference = measure(subject), measure(baseline)
    return Row(case.table, case.name, connections, case.rate, measured, reference)
