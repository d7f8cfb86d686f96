"""Reports of chaos runs: JSON, a Markdown table, and the figures of docs/contributing/fault-tests.md."""

import json
import statistics
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from stress.chaos.record import Counts

_PAIRS = "two at a time"
BEGIN, END = "<!-- figures: written by `make chaos`; see tests/stress/README.md -->", "<!-- end of the figures -->"


@dataclass(slots=True)
class Round:
    """The faults and results of one round."""

    faults: list[str]
    lasted: float
    """Seconds from the first fault to the end of the last."""
    longest_wait: float = 0.0
    """The longest time from a commit to its arrival at the replica, in seconds."""
    usual_wait: float = 0.0
    """The median of those times."""
    restarts: int = 0
    """How often the replica had to be restarted: see `Stage.restart_replica`."""
    verdict: Counts = field(default_factory=Counts)
    failure: str = ""
    """The error that aborted the round, if any."""


@dataclass(slots=True)
class Run:
    """One run of ``make chaos``."""

    command: str
    begun: str
    flavor: str
    nodes: int
    seed: int
    seconds: float = 0.0
    rounds: list[Round] = field(default_factory=list)

    def write(self, path: Path) -> None:
        """Write the run as JSON, with a summary by fault."""
        path.write_text(json.dumps({**asdict(self), "faults": by_fault([self])}, indent=1) + "\n")

    @classmethod
    def read(cls, path: Path) -> Run:
        """Load a file that `write` wrote."""
        value = json.loads(path.read_text())
        del value["faults"]
        rounds = [Round(**{**item, "verdict": Counts(**item["verdict"])}) for item in value.pop("rounds")]
        return cls(**value, rounds=rounds)


def by_fault(runs: Iterable[Run]) -> dict[str, dict[str, float]]:
    """Summarise each fault's single rounds and count its paired ones. All pairs share one more summary."""
    groups: dict[str, list[Round]] = {}
    paired: Counter[str] = Counter()
    for run in runs:
        for item in run.rounds:
            groups.setdefault(item.faults[0] if len(item.faults) == 1 else _PAIRS, []).append(item)
            paired.update(item.faults if len(item.faults) > 1 else ())
    names = dict.fromkeys((*groups, *paired))
    return {name: {"paired": paired[name], **_summary(groups.get(name, []))} for name in names}


def _summary(rounds: Sequence[Round]) -> dict[str, float]:
    passed = [item for item in rounds if not item.failure]
    waits = [item.longest_wait for item in passed] or [0.0]
    lasted = [item.lasted for item in rounds] or [0.0]
    return {
        "rounds": len(rounds),
        "lasted_median": round(statistics.median(lasted), 1),
        "wait_median": round(statistics.median(waits), 2),
        "wait_worst": round(max(waits), 2),
        "written": sum(item.verdict.written for item in rounds),
        "acknowledged": sum(item.verdict.acknowledged for item in rounds),
        "lost": sum(item.verdict.lost for item in rounds),
        "repeated": sum(item.verdict.repeated for item in rounds),
        "differing": sum(item.verdict.differing for item in rounds),
        "restarts": sum(item.restarts for item in rounds),
        "failed": len(rounds) - len(passed),
    }


_COLUMNS = {
    "rounds": "alone",
    "paired": "one of two",
    "lasted_median": "lasted, s",
    "wait_median": "longest wait, s: median",
    "wait_worst": "worst",
    "written": "transactions",
    "acknowledged": "acknowledged",
    "lost": "lost",
    "repeated": "repeated",
    "differing": "differing",
    "restarts": "started again",
    "failed": "failed",
}


def table(runs: Sequence[Run], order: Sequence[str]) -> str:
    """Render the summary in Markdown, with the faults in the given order and the pairs last."""
    summaries = by_fault(runs)
    lines = [f"| fault | {' | '.join(_COLUMNS.values())} |", "|---|" + "---:|" * len(_COLUMNS)]
    everything: Mapping[str, float | str] = {"paired": "", **_summary([item for run in runs for item in run.rounds])}
    rows: list[tuple[str, Mapping[str, float | str]]] = [(name, summaries[name]) for name in order if name in summaries]
    rows += [(name, {**summaries[name], "paired": ""}) for name in (_PAIRS,) if name in summaries]
    for name, figures in [*rows, ("**all**", everything)]:
        shown = _COLUMNS if figures["rounds"] else ("rounds", "paired")  # no rounds, no figures
        lines.append(
            f"| {name} | " + " | ".join(str(figures[item]) if item in shown else "" for item in _COLUMNS) + " |"
        )
    return "\n".join(lines)


def write_into(document: Path, runs: Sequence[Run], order: Sequence[str]) -> None:
    """Replace the figures of a document by those of these runs."""
    text = document.read_text()
    before, _, rest = text.partition(BEGIN)
    _, _, after = rest.partition(END)
    assert after, f"{document} has no place for the figures: {BEGIN} ... {END}"
    document.write_text("\n\n".join([before + BEGIN, overview(runs, order), END]) + after)


def overview(runs: Sequence[Run], order: Sequence[str]) -> str:
    """Render the totals, the commands and each fault's longest wait, for the manual."""
    total = _summary([item for run in runs for item in run.rounds])
    totals = (
        "{rounds} rounds with {written:,} transactions, {acknowledged:,} of them acknowledged: "
        "**{lost} lost, {repeated} repeated, {differing} altered**. Rounds that did not recover: {failed}."
    )
    summaries = by_fault(runs)
    rows = [
        "| {} | {rounds} | {wait_median} | {wait_worst} |".format(name, **summaries[name])
        for name in (*order, _PAIRS)
        if name in summaries and summaries[name]["rounds"]
    ]
    header = ["| fault | rounds | longest wait: median, s | worst, s |", "|---|---:|---:|---:|"]
    commands = "\n".join(f"    {run.command}" for run in runs)
    return "\n\n".join([totals.format(**total), "\n".join([*header, *rows]), commands])
