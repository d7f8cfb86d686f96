"""What a seed draws. `work` draws the schema and the statements from the same seed."""

from random import Random
from typing import NamedTuple

from kingbus_node.binlog.constants import Flavor

SEEDS_PER_CLUSTER = 10
FORMAT_CHANGE = "format-change"
"""Takes the place of a round's fault."""
_FORMATS = ("", "MIXED", "ROW", "STATEMENT")
_FAULT_WEIGHTS = {
    "planned": 4,
    "crashed": 4,
    "killed": 1,
    "killed-and-back": 1,
    "frozen": 1,
    "candidate-killed-meanwhile": 1,
    "killed-with-the-leader": 1,
    "leader-killed-meanwhile": 1,
}
"""The names are keys of `support.failover.faults.FAULTS`."""
_FORMAT_CHANGES = 0.25
"""Their share of the second half of a cluster's rounds. The first half keeps the format that `prepare` has left."""


class Settings(NamedTuple):
    """A cluster before `prepare`, and the options of that command."""

    number: int
    binlog_format: str
    """The DBA's choice in my.cnf, or '' for the vendor's default."""
    has_bare_candidates: bool
    """Their my.cnf has no line about a binlog, so on MariaDB they have none."""
    servers: int
    rejoin: str
    """The value of ``--rejoin``, or '' for the default."""

    def option_files(self, flavor: Flavor) -> list[str]:
        """Return the DBA's lines in the my.cnf of each server."""
        lines = "log_bin = binlog\n" if flavor is Flavor.MARIADB else ""
        lines += f"binlog_format = {self.binlog_format}\n" if self.binlog_format else ""
        if flavor is Flavor.MYSQL and self.binlog_format == "STATEMENT":  # or `prepare` does not turn GTIDs on
            lines += "enforce_gtid_consistency = ON\n"
        return [lines, *["" if self.has_bare_candidates else lines] * (self.servers - 1)]

    @property
    def names(self) -> list[str]:
        names = [f"format:{self.binlog_format or 'default'}", f"rejoin:{self.rejoin or 'default'}"]
        return [*names, f"servers:{self.servers}", *["candidates-without-binlog"] * self.has_bare_candidates]


class Draw(NamedTuple):
    seed: int
    settings: Settings
    fault: str
    clients: int
    has_backlog: bool
    """The appliers pause while the clients write."""
    has_undo_work: bool

    @property
    def work(self) -> list[str]:
        return [f"clients:{self.clients}"] + ["backlog"] * self.has_backlog + ["undo-work"] * self.has_undo_work

    def __str__(self) -> str:
        return f"{self.fault}; {', '.join(self.work)}; {', '.join(self.settings.names)}"


def draw(seed: int, flavor: Flavor) -> Draw:
    settings, rng = _settings(seed // SEEDS_PER_CLUSTER, flavor), Random(f"round {seed}")
    (fault,) = rng.choices(list(_FAULT_WEIGHTS), list(_FAULT_WEIGHTS.values()))
    if rng.random() < _FORMAT_CHANGES and seed % SEEDS_PER_CLUSTER >= SEEDS_PER_CLUSTER // 2:
        fault = FORMAT_CHANGE
    has_backlog = rng.random() < 0.6
    has_undo_work = rng.random() < 0.2 and settings.binlog_format != "STATEMENT"
    return Draw(seed, settings, fault, rng.choice((2, 4, 8)), has_backlog, has_undo_work)


def _settings(number: int, flavor: Flavor) -> Settings:
    """The choices take turns, so that a run of fifty rounds has them all."""
    return Settings(
        number,
        binlog_format=_FORMATS[number % len(_FORMATS)],
        has_bare_candidates=flavor is Flavor.MARIADB and number % 3 == 1,
        servers=3 if number % 5 == 2 else 2,
        rejoin="clean" if number % 3 == 2 else "",
    )
