"""Clients that log in again and again and the logins that servers and nodes have refused."""

import contextlib
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Refused
from kingbus_node.demo.servers.instance import Server
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

_PAUSE = 0.2
_TIMEOUT = 120.0


@contextlib.contextmanager
def repeating(actions: Mapping[str, Callable[[], object]]) -> Iterator[Counter[str]]:
    """Repeat each action in a thread during the block, and yield how often each has run. Raise the first failure."""
    counts: Counter[str] = Counter()
    stop = threading.Event()

    def repeat(name: str) -> None:
        while not stop.wait(_PAUSE):
            actions[name]()
            counts[name] += 1

    with ThreadPoolExecutor(len(actions)) as threads:
        futures = [threads.submit(repeat, name) for name in actions]
        try:
            yield counts
        finally:
            stop.set()
    for future in futures:
        future.result()
    assert set(counts) == set(actions)


def log_denied_logins(server: Server) -> None:
    """Make the server write each login that it refuses to its error log, as MariaDB does anyway."""
    if server.flavor is Flavor.MYSQL:
        server.sql("SET GLOBAL log_error_verbosity = 3")


def denied_logins(*logs: Path) -> list[str]:
    """Return the lines about refused logins in the logs of servers and nodes."""
    return [line for log in logs for line in log.read_text(errors="replace").splitlines() if "Access denied" in line]


def log_in(address: Address, user: str, password: bytes) -> contextlib.closing[ServerConnection]:
    """Log in like a client that trusts the server, and waits as long as a busy machine may take."""
    settings = SourceSettings(endpoints=(address,), get_public_key=True)
    with contextlib.closing(Wakeup()) as wakeup:
        connection = ServerConnection.open(address, settings, wakeup, timeout=_TIMEOUT, account=(user, password))
    return contextlib.closing(connection)


def accepts(address: Address, user: str, password: bytes) -> bool:
    try:
        with log_in(address, user, password):
            return True
    except Refused as error:
        if error.code not in UNKNOWN_LOGIN:
            raise
        return False
