"""Measured figures, and their JSON form."""

import json
from dataclasses import asdict, dataclass, field
from typing import Self

from bench.live.cases import Event, Table


@dataclass(frozen=True, slots=True)
class Measurement:
    """One run of sysbench against one set-up."""

    commits: int
    seconds: float
    p50_ms: float
    """Median lag from commit to reader in the lag table; median commit latency in the others."""
    p99_ms: float
    cpu_seconds: float
    """CPU time of all Kingbus processes, or of those that do their job in the baseline."""
    source_cpu_seconds: float
    leader_cpu_seconds: float | None = None
    reader_cpu_seconds: float | None = None
    added_memory_mb: float | None = None
    """Growth in PSS of the serving processes since before the first reader connected."""
    node_memory_mb: float | None = None
    """PSS of the largest node after the run."""

    @property
    def rate(self) -> float:
        """Commits per second."""
        return self.commits / self.seconds

    @property
    def cores(self) -> float:
        return self.cpu_seconds / self.seconds

    @property
    def cpu_ms_per_commit(self) -> float:
        return 1000 * self.cpu_seconds / self.commits


@dataclass(frozen=True, slots=True)
class Row:
    """A measurement, and that of its baseline taken just before or after."""

    table: Table
    setup: str
    connections: int
    offered_rate: int
    """Commits per second that sysbench was asked for; 0 is unlimited."""
    subject: Measurement
    baseline: Measurement | None
    row_bytes: int = 0

    @property
    def load(self) -> str:
        """The number of connections, and the size of a row if it was chosen."""
        return f"{self.connections}, {self.row_bytes:,} B" if self.row_bytes else str(self.connections)

    @property
    def figure(self) -> float:
        """The subject's value of the quantity that this table compares."""
        return _figure(self.table, self.subject)

    @property
    def baseline_figure(self) -> float | None:
        return None if self.baseline is None else _figure(self.table, self.baseline)

    @property
    def ratio(self) -> float | None:
        return None if self.baseline_figure is None else self.figure / self.baseline_figure


def _figure(table: Table, measurement: Measurement) -> float:
    return {
        Table.COMMITS: measurement.rate,
        Table.REGION: measurement.rate,
        Table.LAG: measurement.p50_ms,
        Table.GTID_SET: measurement.cpu_ms_per_commit,
    }[table]


@dataclass(frozen=True, slots=True)
class Pause:
    """The effect of one event on a client's commits."""

    event: Event
    usual_ms: float
    longest_seconds: float
    normal_after_seconds: float | None
    """None if commits stayed slow until the benchmark ended the fault."""


@dataclass(slots=True)
class Results:
    """All rows of a run."""

    environment: dict[str, str]
    """Versions and parameters, for the heading of the report."""
    rows: list[Row] = field(default_factory=list)
    pauses: list[Pause] = field(default_factory=list)

    def of(self, table: Table) -> list[Row]:
        return [row for row in self.rows if row.table is table]

    def to_json(self) -> str:
        return json.dumps(asdict(self), indent=2) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        saved = json.loads(text)
        rows = [
            Row(
                table=Table(row["table"]),
                setup=row["setup"],
                connections=row["connections"],
                offered_rate=row["offered_rate"],
                subject=Measurement(**row["subject"]),
                baseline=Measurement(**row["baseline"]) if row["baseline"] else None,
                row_bytes=row.get("row_bytes", 0),
            )
            for row in saved["rows"]
        ]
        pauses = [Pause(**pause | {"event": Event(pause["event"])}) for pause in saved.get("pauses", ())]
        return cls(saved["environment"], rows, pauses)
