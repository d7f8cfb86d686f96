"""Catches a candidate's parallel workers in the middle of their transactions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

_ROWS = 40  # more than there are workers


@contextmanager
def busy_workers(source: Server, candidate: Server) -> Iterator[None]:
    """Inside the context, one worker waits for a row lock, and others have applied later transactions. In commit order
    they wait for the first. Otherwise they have committed, and the candidate's GTIDs have a gap.
    """
    source.sql(
        "CREATE DATABASE IF NOT EXISTS workers",
        "CREATE TABLE IF NOT EXISTS workers.counters (id INT PRIMARY KEY, n INT)",
        "REPLACE INTO workers.counters VALUES " + ", ".join(f"({row}, 0)" for row in range(_ROWS)),
    )
    wait_caught_up(source, candidate)

    def is_overtaken() -> bool:
        uncommitted = "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED"
        return bool(candidate.sql(uncommitted, "SELECT id FROM workers.counters WHERE n > 0"))

    with closing(candidate.connect()) as lock:
        lock.begin()
        lock.query("SELECT * FROM workers.counters WHERE id = 0 LOCK IN SHARE MODE")
        source.sql(*(f"UPDATE workers.counters SET n = n + 1 WHERE id = {row}" for row in range(_ROWS)))
        wait_until(is_overtaken, 60, "a worker to overtake the first one")
        yield
