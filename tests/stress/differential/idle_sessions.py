"""End idle sessions at a source and at a node in the same ways, and compare what their clients find.

A session times out, is killed, or outlives a server that is stopped or killed. For a pass-through session, each of
these can happen at the node or at the source. The client then reads what has arrived, and sends a query if the
connection is still open. It must get the same errors, with the same sequence numbers, and find the connection closed.
Libraries connect again only then.

The one permitted difference: if only the source has ended a pass-through session, it may go on unharmed. It must then
have kept its variables, and cannot have had a transaction or a lock.
"""

import select
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass

import pymysql
import yaml
from support.clients.raw import read_packet
from support.clients.raw_client import RawClient
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report

from kingbus_node.demo.child import Child
from kingbus_node.demo.servers.instance import text
from kingbus_node.wire.commands import Command
from stress.differential.findings import Findings

_PASSWORD = "idle"
_DIRECT, _PLAIN, _THROUGH, _QUERY_AS = "direct", "plain", "through", "query_as"
_LOCK = "DO GET_LOCK(CONCAT('lock', RAND()), 0)"
_STATES = {"": b"\xfb", "SET @kept = 1": b"\x011", "START TRANSACTION": None, _LOCK: None}
"""What a session has done before it became idle, with the row of SELECT @kept if the session may go on."""
_TIMEOUT_SECONDS = 3
_CLOSE_SECONDS = 10.0
"""How long the clients wait for their connections to close, before they send a query."""

Seen = tuple[str, ...] | bytes
"""The errors and the state of the connection, or the row that answered the query."""


@dataclass(frozen=True, slots=True)
class Session:
    user: str
    state: str
    client: RawClient


def _what_is_seen(client: RawClient, deadline: float) -> Seen:
    """Return what a client finds on its idle connection."""
    sock, seen = client.sock, []
    with suppress(ConnectionError):
        if not select.select([sock], [], [], max(0.0, deadline - time.monotonic()))[0]:
            command = bytes((Command.QUERY,)) + b"SELECT @kept"
            sock.sendall(len(command).to_bytes(3, "little") + b"\0" + command)
        while (packet := read_packet(sock)) is not None:
            if packet.payload[0] != 0xFF:
                _column, _end_of_columns, row = (read_packet(sock) for _ in range(3))
                return row.payload
            seen.append(f"error {int.from_bytes(packet.payload[1:3], 'little')} in packet {packet.sequences[0]}")
            if not select.select([sock], [], [], _CLOSE_SECONDS)[0]:
                return (*seen, "open")
    return (*seen, "closed")


class IdleSessions:
    """A source and a node. The user `direct` logs in to the source, and `plain` and `through` to the node."""

    def __init__(self, pool: Pool, release: str, log: Report) -> None:
        self._log = log
        self._source = pool.server(release)
        for user in (_DIRECT, _QUERY_AS):
            self._source.sql(f"CREATE USER {user} IDENTIFIED BY '{_PASSWORD}'")
        users = [
            {"user": _PLAIN, "password": _PASSWORD},
            {"user": _THROUGH, "password": _PASSWORD, "query_as": {"user": _QUERY_AS, "password": _PASSWORD}},
        ]
        file = pool.directory / "idle-users.yaml"
        file.write_text(yaml.safe_dump(users))
        self._node = pool.node(self._source, {"serve": {"users_file": str(file)}})
        self.findings = Findings()

    def run(self) -> None:
        self._compare("the session's wait_timeout expires", (_PLAIN, _THROUGH), self._set_timeout)
        self._compare("KILL by the greeting's id", (_PLAIN, _THROUGH), self._kill_by_id)
        self._compare("KILL at the source", (_THROUGH,), self._kill_at_source, at_source=True)
        for how in ("stop", "kill"):
            self._compare(f"{how} the source", (_THROUGH,), _restart(how, self._source), at_source=True)
            self._compare(f"{how} the server", (_PLAIN, _THROUGH), _restart(how, self._node, self._source))
        self._source.sql(f"SET GLOBAL wait_timeout = {_TIMEOUT_SECONDS}")
        self._compare("the source's wait_timeout expires", (_THROUGH,), lambda _: None, at_source=True)

    def _compare(
        self, cause: str, users: Sequence[str], end: Callable[[Sequence[Session]], None], *, at_source: bool = False
    ) -> None:
        self._log(cause)
        with ExitStack() as stack:
            sessions = list(self._open((_DIRECT, *users), stack))
            end(sessions)
            deadline = time.monotonic() + _CLOSE_SECONDS
            seen = {(one.user, one.state): _what_is_seen(one.client, deadline) for one in sessions}
        for (user, state), ours in seen.items():
            theirs = seen[_DIRECT, state]
            assert theirs[-1] == "closed", f"{cause}: a client of the source finds {theirs}"
            self.findings.compared += user != _DIRECT
            if ours != theirs and not (at_source and ours == _STATES[state]):
                self.findings.differences.append(
                    f"{cause}; user {user}, after {state or 'its login'}\n  source: {theirs}\n  node:   {ours}"
                )

    def _open(self, users: Sequence[str], stack: ExitStack) -> Iterator[Session]:
        for user in (_DIRECT, _QUERY_AS):  # fill the source's authentication cache
            self._source.connect(user=user, password=_PASSWORD).close()
        for user in users:
            for state in _STATES:
                if (user, state) == (_PLAIN, _LOCK):  # a node has no locks
                    continue
                client = stack.enter_context(closing(self._log_in(user)))
                _run(client, "SELECT 1")
                if state:
                    _run(client, state)
                yield Session(user, state, client)

    def _log_in(self, user: str) -> RawClient:
        client = RawClient(self._source.port if user == _DIRECT else self._node.port)
        assert client.log_in(user.encode(), _PASSWORD)[0] == 0
        return client

    def _set_timeout(self, sessions: Sequence[Session]) -> None:
        for session in sessions:
            _run(session.client, f"SET wait_timeout = {_TIMEOUT_SECONDS}")

    def _kill_by_id(self, sessions: Sequence[Session]) -> None:
        for session in sessions:
            with closing(self._log_in(session.user)) as killer:
                _run(killer, f"KILL {session.client.connection_id}")

    def _kill_at_source(self, _sessions: Sequence[Session]) -> None:
        for number, user, *_ in self._source.sql("SHOW PROCESSLIST"):
            if text(user) in (_DIRECT, _QUERY_AS):
                with suppress(pymysql.MySQLError):  # an earlier session may just be ending
                    self._source.sql(f"KILL {text(number)}")


def _restart(how: str, *servers: Child) -> Callable[[Sequence[Session]], None]:
    """Return a function that stops or kills the servers in this order, and starts them again."""

    def restart(_sessions: Sequence[Session]) -> None:
        for server in servers:
            getattr(server, how)()
        for server in reversed(servers):
            server.start()

    return restart


def _run(client: RawClient, statement: str) -> None:
    response = client.query(statement.encode())
    assert response[0][0] != 0xFF, f"{statement}: {response[0]!r}"


def check(pool: Pool, release: str, _seed: int, log: Report) -> Findings:
    """Compare every way in which an idle session ends."""
    sessions = IdleSessions(pool, release, log)
    sessions.run()
    return sessions.findings
