"""Catches a candidate's parallel workers in the middle of their transactions."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import Timeout, wait_until

_ATTEMPTS = 5
_ROWS = 40  # more than there are workers


@contextmanager
def busy_workers(source: Server, candidate: Server) -> Iterator[None]:
    """Inside the context, one worker waits for a row lock, and others have applied later transactions. In commit order
    they wait for the first. Otherwise they have committed, and the candidate's GTIDs have a gap.
    """
    source.sql(
        "CREATE DATABASE IF NOT EXISTS workers",
        "CREATE TABLE IF NOT EXISTS workers.counters (id INT PRIMARY KEY, n INT)",
    )

    def is_overtaken() -> bool:
        uncommitted = "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED"
        return bool(candidate.sql(uncommitted, "SELECT id FROM workers.counters WHERE n > 0"))

    # Other clients' transactions can come between the first two updates, and then occupy or hold back all workers.
    for _ in range(_ATTEMPTS):
        source.sql("REPLACE INTO workers.counters VALUES " + ", ".join(f"({row}, 0)" for row in range(_ROWS)))
        wait_caught_up(source, candidate)
        with closing(candidate.connect()) as lock:
            lock.begin()
            lock.query("SELECT * FROM workers.counters WHERE id = 0 LOCK IN SHARE MODE")
            source.sql(*(f"UPDATE workers.counters SET n = n + 1 WHERE id = {row}" for row in range(_ROWS)))
            try:
                wait_until(is_overtaken, 15, "a worker to overtake the first one")
            except Timeout:
                continue
            yield
            return
    raise AssertionError(f"no worker has overtaken the first one in {_ATTEMPTS} attempts")
