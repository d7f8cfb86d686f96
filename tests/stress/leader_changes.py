"""``make leader-changes``: change the cluster's leader again and again, under account changes, DDL and writes.

No client may see an error, and the source must stay the same. Half of the changes are kills, and the others are
transfers and orderly restarts. The next change begins once all nodes are ready and every client has made progress.
"""

import argparse
import itertools
import statistics
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, closing

from support.failover.testbed import MYSQL, FailoverEnv, send_command
from support.testbeds.long_runs import temporary_pool

from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.threads import in_thread

WORK = {
    "accounts": ("CREATE USER u", "GRANT SELECT ON d.* TO u", "ALTER USER u IDENTIFIED BY 'new'", "DROP USER u"),
    "DDL": ("CREATE TABLE d.x (id INT PRIMARY KEY)", "ALTER TABLE d.x ADD n INT", "DROP TABLE d.x"),
    "writes": ("INSERT INTO d.t VALUES ()",),
}
CHANGES = ("transfer", "kill", "restart", "kill")


class Client:
    """Runs statements back to back on one connection."""

    def __init__(self, source, statements, done):
        self.count, self.longest = 0, 0.0
        self.result = in_thread("client", lambda: self._run(source, statements, done))

    def _run(self, source, statements, done):
        with closing(source.connect()) as connection:
            for statement in itertools.takewhile(lambda _: not done.is_set(), itertools.cycle(statements)):
                started = time.monotonic()
                connection.query(statement)
                self.count, self.longest = self.count + 1, max(self.longest, time.monotonic() - started)

    def wait_progress(self):
        before = self.count
        wait_until(lambda: self.result.result() if self.result.done() else self.count > before + 1, 60, "a commit")


def change_leader(cluster, how):
    leader = cluster.wait_leader()
    if how == "transfer":
        send_command(leader, "POST", "/v1/leader/transfer", {})
        return
    leader.kill() if how == "kill" else leader.stop()
    leader.start()


def run(stage, rounds, done):
    source, candidate = stage.servers
    source.sql("CREATE DATABASE d", "CREATE TABLE d.t (id SERIAL)")
    clients = {name: Client(source, statements, done) for name, statements in WORK.items()}
    writer, pauses = clients["writes"], defaultdict(list)
    for number, how in zip(range(1, rounds + 1), itertools.cycle(CHANGES)):
        writer.longest = 0.0
        change_leader(stage.cluster, how)
        for client in clients.values():
            client.wait_progress()
        pauses[how].append(writer.longest)
        print(f"{number}: {how}; the longest commit took {writer.longest:.2f} s", flush=True)
    done.set()
    for client in clients.values():
        client.result.result(60)
    count = "SELECT COUNT(*) FROM d.t"
    wait_until(lambda: candidate.value(count) == writer.count, 600, "all rows on the candidate", interval=0.5)
    stage.wait_protected()
    assert stage.source() is source
    print(f"no failover and no client error; statements: { ({name: one.count for name, one in clients.items()}) }")
    for how, seconds in pauses.items():
        print(f"{len(seconds)} x {how}: median pause {statistics.median(seconds):.2f} s, longest {max(seconds):.2f} s")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", default=MYSQL)
    parser.add_argument("--rounds", type=int, default=200)
    options, done = parser.parse_args(), threading.Event()
    with temporary_pool("leader-changes", lean=True) as pool, ExitStack() as stack:
        stack.callback(done.set)
        stage = FailoverEnv.start(pool, options.release, pool.directory / "stage", mode="automatic")
        run(stack.enter_context(closing(stage)), options.rounds, done)


if __name__ == "__main__":
    main()
