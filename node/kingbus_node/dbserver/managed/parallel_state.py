"""The settings of a polled server that decide whether parallel apply is safe: see `dbserver.parallel_safety`."""

from dataclasses import dataclass
from typing import Self

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.parallel_apply import WORKERS, has_workers
from kingbus_node.dbserver.parallel_change import has_own_threads, has_own_write_sets
from kingbus_node.dbserver.parallel_safety import DEPENDENCY_TRACKING, DOMAIN, FORMAT


@dataclass(frozen=True, slots=True)
class ParallelState:
    binlog_format: str = ""
    domain: str = ""  # MariaDB's gtid_domain_id
    tracking: str | None = None  # binlog_transaction_dependency_tracking, which only MySQL before 8.4 has
    workers: str = "0"  # MySQL's replica_parallel_workers
    has_workers: bool = False  # see `parallel_apply.has_workers`
    is_own: bool = False  # Kingbus has set MariaDB's threads, or MySQL's write sets

    @classmethod
    def of(cls, dialect: Dialect, variables: Variables, persisted: Variables) -> Self:
        if dialect.is_mariadb:
            is_own = has_own_threads(dialect, variables)
        else:
            is_own = has_own_write_sets(dialect, variables, persisted)
        return cls(
            binlog_format=variables.get(FORMAT, ""),
            domain=variables.get(DOMAIN, ""),
            tracking=variables.get(DEPENDENCY_TRACKING),
            workers=variables.get(WORKERS, "0"),
            has_workers=has_workers(dialect, variables),
            is_own=is_own,
        )

    @property
    def has_chosen_write_sets(self) -> bool:
        """Whether it tracks write sets, although its release would not by default."""
        return self.tracking not in (None, "COMMIT_ORDER")
