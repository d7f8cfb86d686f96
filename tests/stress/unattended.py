"""The faults of ``make failover ARGS=--heal``, and the checks of what the cluster has done about them by itself."""

import os
import random
import re
import signal
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from support.failover.faults import hold_commits
from support.failover.healing import decoded, is_errant, transactions
from support.failover.hook import run_hook
from support.failover.testbed import FailoverEnv
from support.nodes.processes import TOKEN, NodeProcess

from kingbus_node.binlog.constants import BINLOG_MAGIC
from kingbus_node.demo.servers.instance import Server

Outage = Callable[[FailoverEnv, Server, random.Random], AbstractContextManager[None]]
"""Fails the source. It is replaced inside the context, and is still cut off from the nodes afterwards."""
Interruption = Callable[[FailoverEnv, Server], None]

_EVIDENCE = {
    "cascade": r"### (UPDATE|DELETE FROM) `shop`.`customers`",
    "DDL": r"(ALTER|CREATE|DROP) TABLE",
    "no key": r"### .* `shop`.`visits`",
    "minimal row image": r"### (UPDATE|DELETE FROM) `shop`.`orders`",
}
"""How mysqlbinlog shows each kind of `IRREVERSIBLE` transaction."""


@contextmanager
def _killed(stage: FailoverEnv, source: Server, rng: random.Random) -> Iterator[None]:
    hold_commits(stage, source, rng)
    source.kill()
    yield


@contextmanager
def _killed_while_connected(stage: FailoverEnv, source: Server, _rng: random.Random) -> Iterator[None]:
    """These clients are so slow that the source then seldom has errant transactions."""
    source.kill()
    stage.cut_off(source)
    yield


@contextmanager
def _frozen(stage: FailoverEnv, source: Server, rng: random.Random) -> Iterator[None]:
    hold_commits(stage, source, rng)
    os.kill(source.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(source.pid, signal.SIGCONT)


@contextmanager
def _drained(stage: FailoverEnv, source: Server, rng: random.Random) -> Iterator[None]:
    hold_commits(stage, source, rng)
    run_hook(source, wait=0)
    source.stop()
    yield


@contextmanager
def _killed_with_the_leader(stage: FailoverEnv, source: Server, rng: random.Random) -> Iterator[None]:
    leader = stage.cluster.wait_leader()
    with _killed(stage, source, rng):
        leader.kill()
        stage.cluster.wait_leader(among=stage.cluster.running)
        yield
    leader.launch()


def _kill_leader(stage: FailoverEnv, _server: Server) -> None:
    leader = stage.cluster.wait_leader()
    leader.kill()
    stage.cluster.wait_leader(among=stage.cluster.running)
    leader.launch()


def _pause_leader(stage: FailoverEnv, _server: Server) -> None:
    """Pause only the core process, so that the rewind runs on beside the next leader."""
    leader = stage.cluster.wait_leader()
    leader.pause_core()
    try:
        stage.cluster.wait_leader(among=[node for node in stage.cluster.running if node is not leader])
    finally:
        leader.resume()


def _kill_server(_stage: FailoverEnv, server: Server) -> None:
    server.kill()
    server.start()


class UnattendedFault(NamedTuple):
    """`interruption` happens at a random step of the former source's rewind."""

    outage: Outage
    interruption: Interruption | None = None


UNATTENDED: Mapping[str, UnattendedFault] = {
    "killed": UnattendedFault(_killed),
    "killed-while-connected": UnattendedFault(_killed_while_connected),
    "frozen": UnattendedFault(_frozen),
    "drained-while-commits-wait": UnattendedFault(_drained),
    "killed-with-the-leader": UnattendedFault(_killed_with_the_leader),
    "leader-killed-in-rewind": UnattendedFault(_killed, _kill_leader),
    "leader-paused-in-rewind": UnattendedFault(_killed, _pause_leader),
    "killed-again-in-rewind": UnattendedFault(_killed, _kill_server),
}


def fetch(node: NodeProcess, file_id: str) -> bytes:
    url = f"http://{node.host}:{node.admin_port}/v1/source/errant/{file_id}"
    with urllib.request.urlopen(urllib.request.Request(url, headers={"Authorization": f"Bearer {TOKEN}"})) as response:
        return response.read()


def check_saved(files: Sequence[bytes], errant: Sequence[tuple[str, bytes, bytes]], source: Server) -> Iterator[str]:
    """Yield what is wrong, unless the files have each errant transaction byte for byte, and none of the source's."""
    saved = {gtid: events for file in files for gtid, _, events in transactions(file)}
    if missing := [gtid for gtid, _, events in errant if saved.get(gtid) != events]:
        yield f"the saved files lack {', '.join(missing)}"
    lacks = is_errant(source)
    if common := [gtid for gtid in saved if not lacks(gtid)]:
        yield f"the saved files have the source's {', '.join(common)}"


def check_refusal(server: Server, errant: Sequence[tuple[str, bytes, bytes]], irreversible: str) -> Iterator[str]:
    """Yield what is wrong, unless an errant transaction is of this round's `irreversible` kind."""
    binlog = BINLOG_MAGIC + b"".join(description + events for _, description, events in errant)
    if not (irreversible and errant and re.search(_EVIDENCE[irreversible], decoded(server, binlog))):
        yield "a rewind was refused, although all its transactions can be undone"
