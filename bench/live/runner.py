"""Running cases, each measurement next to that of its baseline."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import nullcontext
from itertools import cycle, groupby

from bench.live.cases import Case, Table
from bench.live.commits import measure_commits
from bench.live.deployment import Deployment, Environment, deploy
from bench.live.lag import measure_lag
from bench.live.results import Measurement, Row


def run_cases(
    cases: Iterable[Case],
    environment: Environment,
    on_row: Callable[[Row], None],
    *,
    seconds: int,
    rounds: int,
    with_baseline: bool,
) -> None:
    """Measure all rows. Of several rounds, report the one with the median ratio.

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
                        on_row(sorted(rows, key=lambda row: row.ratio or row.figure)[rounds // 2])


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
