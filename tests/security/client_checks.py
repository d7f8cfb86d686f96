"""Runs a misbehaving client against a node, and checks that the node keeps serving others in bounded memory."""

import threading
import time
from contextlib import closing
from pathlib import Path

import pymysql
import yaml
from support.clients.raw import dump, file_command
from support.nodes.usage import children, peak_memory, reset_peak_memory
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect
from kingbus_node.demo.waiting import wait_until
from security.bad_clients import UNPRIVILEGED, Abuse, BadClient

MAX_MEMORY = 450 << 20
"""The limit on each node process's peak memory, in bytes: what `wire.limits` allows, plus its threads."""


class HonestClient:
    """A well-behaved client that repeatedly queries, logs in and dumps. `longest` is its slowest round, in seconds."""

    def __init__(self, port: int) -> None:
        self.longest = 0.0
        self.rounds = 0
        self.problem: Exception | None = None
        self._port = port
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> HonestClient:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        self._thread.join()

    def _run(self) -> None:
        try:
            expected = dump(self._port, file_command(""))
            with closing(connect(self._port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)) as old:
                while not self._end.wait(0.05):
                    began = time.monotonic()
                    with old.cursor() as cursor:
                        cursor.execute("SELECT 1")
                    assert dump(self._port, file_command("")).events == expected.events
                    self.longest = max(self.longest, time.monotonic() - began)
                    self.rounds += 1
        except (AssertionError, OSError, pymysql.MySQLError) as problem:
            self.problem = problem

    def check(self) -> None:
        """Raise if a round failed."""
        if self.problem is not None:
            raise AssertionError("an honest client is not served") from self.problem


def start_chain(pool: Pool, flavor: Flavor, directory: Path) -> Chain:
    """Start a node with some binlog data and an unprivileged user."""
    users = directory / "users.yaml"
    everybody = {"user": REPLICATION_USER}, {"user": UNPRIVILEGED, "privileges": []}
    users.write_text(yaml.safe_dump([{**user, "password": REPLICATION_PASSWORD} for user in everybody]))
    chain = Chain.start(pool, flavor, settings={"serve": {"users_file": str(users), "workers": 1}})
    chain.workload.small(20)
    chain.wait_node()
    return chain


def run_abuse(chain: Chain, abuse: Abuse, seed: int = 0) -> float:
    """Run one abuse, and return the longest that a well-behaved client waited, in seconds."""
    node = chain.node
    workers = children(node.pid)
    reset_peak_memory(node)
    with HonestClient(node.port) as honest:
        wait_until(lambda: honest.rounds or honest.problem, 90, "an honest client")
        with BadClient(node.port, seed) as client:
            abuse(client)
            rounds = honest.rounds
            wait_until(lambda: honest.rounds > rounds + 1 or honest.problem, 90, "an honest client, meanwhile")
        honest.check()
    assert children(node.pid) == workers, "a serve process has ended"
    assert max(peak_memory(node).values()) < MAX_MEMORY
    return honest.longest
