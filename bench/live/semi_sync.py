"""Enabling semi-sync on a source, and proving from its counters that commits waited for it."""

from dataclasses import dataclass
from typing import Final, Self

from bench.live.errors import BenchmarkError

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text

_PREFIX: Final = {Flavor.MYSQL: "rpl_semi_sync_source_", Flavor.MARIADB: "rpl_semi_sync_master_"}

# Finite, so that a stalled cluster shows up in the counters instead of blocking sysbench.
_TIMEOUT_MS: Final = 20_000


def enable(source: Server) -> None:
    """Make commits wait for one acknowledgement after the binlog is synced."""
    settings = (f"timeout = {_TIMEOUT_MS}", "wait_point = 'AFTER_SYNC'", "enabled = ON")
    source.sql(*(f"SET GLOBAL {_PREFIX[source.flavor]}{setting}" for setting in settings))


@dataclass(frozen=True, slots=True)
class Counters:
    """A source's semi-sync status variables."""

    active: bool
    replicas: int
    acknowledged: int
    """`yes_tx`. MySQL counts a whole commit group as one."""
    unacknowledged: int
    """`no_tx`."""
    fallbacks: int
    """`no_times`: how often the source switched to asynchronous replication."""

    @classmethod
    def read(cls, source: Server) -> Self:
        prefix = _PREFIX[source.flavor]
        rows = source.sql(f"SHOW GLOBAL STATUS LIKE '{prefix}%'")
        status = {text(name)[len(prefix) :]: text(value) for name, value in rows}
        return cls(
            active=status["status"] == "ON",
            replicas=int(status["clients"]),
            acknowledged=int(status["yes_tx"]),
            unacknowledged=int(status["no_tx"]),
            fallbacks=int(status["no_times"]),
        )


def verify(before: Counters, after: Counters, *, commits: int, clients: int) -> None:
    """Raise BenchmarkError unless all `commits` between the two readings were acknowledged."""
    # A commit group holds at most one transaction of each client.
    enough = (after.acknowledged - before.acknowledged) * clients >= commits
    fell_back = after.unacknowledged > before.unacknowledged or after.fallbacks > before.fallbacks
    if fell_back or not (enough and before.active and after.active):
        raise BenchmarkError(f"not all of {commits} commits were acknowledged: before {before}, after {after}")
