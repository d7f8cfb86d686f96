"""A report that keeps a table open."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from kingbus_node.demo.waiting import wait_until


@contextmanager
def long_query(server, table):
    """Run a SELECT on a table that has rows, for as long as the context lasts. Yield its session's id."""
    with closing(server.connect()) as report, ThreadPoolExecutor(1) as thread:
        session = report.thread_id()
        thread.submit(report.query, f"SELECT SLEEP(600) FROM {table}")
        try:
            state = f"SELECT STATE FROM information_schema.PROCESSLIST WHERE ID = {session}"
            wait_until(lambda: server.value(state) == "User sleep", 60, "the query to run")
            yield session
        finally:
            server.sql(f"KILL {session}")
