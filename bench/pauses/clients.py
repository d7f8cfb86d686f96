"""The clients: writers that load the source until it fails, and an application that waits for its next commit."""

import itertools
import re
import socket
import subprocess
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

import pymysql
from bench.live.deployment import socket_of
from bench.live.errors import BenchmarkError
from bench.live.sysbench import Sysbench

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.workload.ledger import Ledger

_DATABASE: Final = "shop"
_ENTRIES: Final = f"{_DATABASE}.entries"
_WRITERS: Final = 64

_ATTEMPT_INTERVAL: Final = 0.02
_OPEN_ATTEMPTS: Final = 32
_GREETING_SECONDS: Final = 0.4
"""A frozen server accepts connections, and never greets them. Its attempts must end before they fill the limit."""
_LONGEST_PAUSE: Final = 600.0


def create_schema(source: Server) -> None:
    """Create the tables and the account of the clients."""
    source.sql(
        f"CREATE DATABASE {_DATABASE}",
        f"CREATE TABLE {_ENTRIES} (id BIGINT AUTO_INCREMENT PRIMARY KEY, client INT, number INT, filler BLOB)",
        f"CREATE TABLE {_DATABASE}.attempts (id BIGINT AUTO_INCREMENT PRIMARY KEY)",
        f"CREATE USER {APPLICATION}@'%', {APPLICATION}@localhost",
        f"GRANT SELECT, INSERT ON {_DATABASE}.* TO {APPLICATION}@'%', {APPLICATION}@localhost",
    )


def delete_entries(source: Server) -> None:
    source.sql(f"TRUNCATE TABLE {_ENTRIES}")


def count_entries(server: Server) -> int:
    """Return the number of the writers' commits on a server, without reading them all."""
    return int(server.value(f"SELECT MAX(id) FROM {_ENTRIES}") or 0)


class Writers:
    """Clients that commit one row at a time, until the context ends or the source dies.

    `rate` is in commits per second, and 0 is unlimited. They use the source's socket, so that their own packets cost
    the machine nothing.
    """

    def __init__(self, source: Server, rate: int) -> None:
        self._log = source.directory / "writers.log"
        self._command = [
            *Sysbench.find().command,
            str(Path(__file__).with_name("writers.lua")),
            f"--mysql-socket={socket_of(source)}",
            f"--mysql-user={APPLICATION}",
            f"--mysql-db={_DATABASE}",
            f"--threads={_WRITERS}",
            f"--rate={rate}",
            "--time=0",
            "run",
        ]

    def __enter__(self) -> Self:
        with self._log.open("w") as log:
            self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def check(self) -> None:
        """Raise BenchmarkError if a client has stopped."""
        output = self._log.read_text()
        if self._process.poll() is not None or "acknowledged" in output:
            raise BenchmarkError(f"a writer has stopped before the source failed:\n{output[-2000:]}")

    def verify(self, new_source: Server) -> None:
        """Raise BenchmarkError if the new source lacks a commit that was acknowledged. The old source must be dead."""
        self._process.wait(60)
        output = self._log.read_text()
        reports = re.findall(r"^acknowledged (\d+) (\d+)$", output, re.MULTILINE)
        if len(reports) != _WRITERS:
            raise BenchmarkError(f"only {len(reports)} writers have reported their commits:\n{output[-2000:]}")
        acknowledged = {int(client): int(number) for client, number in reports}
        if not any(acknowledged.values()):
            raise BenchmarkError(f"no commit of the writers was acknowledged:\n{output[-2000:]}")
        rows = new_source.sql(f"SELECT client, MAX(number), COUNT(*) FROM {_ENTRIES} GROUP BY client")
        if lost := Ledger.compare(acknowledged, [[int(str(value)) for value in row] for row in rows]):
            raise BenchmarkError(f"commits were lost: {'; '.join(lost)}")


@dataclass(frozen=True, slots=True)
class Commit:
    """The Unix times at which an attempt began, and at which its commit returned."""

    began: float
    returned: float


def await_commit(ports: Sequence[int]) -> Commit:
    """Try the ports in turn, each time on a new connection, and return the first commit that succeeds."""
    commits: list[Commit] = []
    has_committed = threading.Event()
    free = threading.Semaphore(_OPEN_ATTEMPTS)

    def attempt(port: int) -> None:
        with suppress(pymysql.MySQLError, OSError):
            commits.append(_commit(port))
            has_committed.set()
        free.release()

    deadline = time.monotonic() + _LONGEST_PAUSE
    next_ports = itertools.cycle(ports)
    with ThreadPoolExecutor(_OPEN_ATTEMPTS) as pool:
        while not has_committed.is_set():
            if time.monotonic() > deadline:
                raise BenchmarkError(f"no commit has succeeded for {_LONGEST_PAUSE:g} s")
            if free.acquire(blocking=False):
                pool.submit(attempt, next(next_ports))
            has_committed.wait(_ATTEMPT_INTERVAL)
    return min(commits, key=lambda commit: commit.returned)


def _commit(port: int) -> Commit:
    began = time.time()
    with socket.create_connection(("127.0.0.1", port), _GREETING_SECONDS) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not sock.recv(1, socket.MSG_PEEK):
            raise ConnectionResetError("the connection was closed before the server's greeting")
        connection = pymysql.connect(
            user=APPLICATION, autocommit=True, read_timeout=30, ssl_disabled=True, defer_connect=True
        )
        connection.connect(sock)
        with closing(connection), connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO {_DATABASE}.attempts VALUES ()")
            return Commit(began, time.time())
