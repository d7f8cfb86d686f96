"""A serve process stays within its memory limit whatever clients do. Measured on the real process."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pymysql
import pytest
from unit.serve.clients import PASSWORD, USERS, Client
from unit.serve.nodes import TIMEOUT, Node, rows, workers

from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.wire import limits

pytestmark = pytest.mark.exec_nodes

MIB = 1 << 20
MARGIN = 160 * MIB
"""Allowance for threads, for memory that is counted late or not at all, and for allocator overhead."""


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """Start a node with one worker and a user without privileges."""
    created = Node(tmp_path)
    created.options.users_file.write_text(f"{USERS}- {{user: nobody, password: {PASSWORD}, privileges: []}}\n")
    created.supervisor = Supervisor(replace(created.options, workers=1))
    created.supervisor.start(created.backend, created.backend)
    try:
        yield created
    finally:
        created.stop()


def peak_memory(pid: int) -> int:
    """Return the peak resident memory of a process, in bytes."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("VmHWM"))


def keeps_variables(client: Client) -> None:
    for name in "abcd":
        client.query(f"SET @{name} = '{'x' * 1_000_000}'")


def leaves_an_answer_unread(client: Client) -> None:
    """Send a 60-byte statement with a 15 MB result. The first packet shows that the result was built or refused."""
    client.query(f"SET @a = '{'x' * 1_000_000}'")
    client.command(0x03, b"SELECT " + b",".join([b"@a"] * 15))
    client.receive()


def does_not_end_a_command(client: Client) -> None:
    client.start_command(0x03, MIB, b"x" * (MIB - 2))


@pytest.mark.parametrize(
    ("greed", "clients"), [(keeps_variables, 90), (leaves_an_answer_unread, 20), (does_not_end_a_command, 330)]
)
def test_serve_process_stays_within_its_memory_limit(node: Node, greed: Callable[[Client], None], clients: int) -> None:
    replica, modest = node.dump(), node.connect()
    (pid,) = workers()
    before = peak_memory(pid)
    greedy = [node.connect("nobody") for _ in range(clients)]
    refused = [error for error in (refusal(greed, client) for client in greedy) if error]
    assert set(refused) <= {1040, 2006, 2013}, "expected 'Too many connections', or a connection that was cut after it"
    assert rows(modest, "SELECT 1") == [(1,)]
    node.grow()
    assert replica.receive()[0] == 0
    assert peak_memory(pid) - before < limits.PROCESS_MEMORY + MARGIN
    assert workers() == [pid]
    for client in greedy:
        if client.open:
            client.close()
    wait_until(lambda: not refusal(keeps_variables, node.connect("nobody")), TIMEOUT, "room for others", interval=0.01)


def refusal(greed: Callable[[Client], None], client: Client) -> int:
    """Run `greed` and return the error code that the client gets, or 0."""
    try:
        greed(client)
    except pymysql.MySQLError as problem:
        return int(problem.args[0])
    except OSError:  # disconnected while sending
        return 2006
    return 0
