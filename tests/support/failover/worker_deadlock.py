"""Makes a replica's parallel workers and a DBA's maintenance wait for each other."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pymysql

from kingbus_node.demo.waiting import wait_until


@contextmanager
def deadlock(source, replica, gate, table, maintenance):
    """Yield the future of the `maintenance` statements, which lock `table` on the replica. That table is empty, and has
    only an integer column. `gate` is another table with a row, and with the column `count`.
    """

    def await_state(state):
        query = f"SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE RLIKE '{state}'"
        wait_until(lambda: replica.value(query), 60, state, interval=0.05)

    with ThreadPoolExecutor(1) as pool, replica.connect() as holder, replica.connect() as dba:
        holder.begin()
        holder.query(f"SELECT * FROM {gate} FOR UPDATE")
        source.sql("BEGIN", f"UPDATE {gate} SET count = count + 1", f"INSERT INTO {table} VALUES (1)", "COMMIT")
        source.sql(f"INSERT INTO {table} VALUES (2)")
        await_state("^Waiting for (prior|preceding) transaction to commit")
        work = pool.submit(lambda: [dba.query(statement) for statement in maintenance])
        await_state("^Waiting for table metadata lock")
        holder.rollback()
        try:
            yield work
        finally:
            if not work.done():
                with suppress(pymysql.OperationalError):
                    replica.sql(f"KILL {dba.thread_id()}")
