"""Loads an SQL dump into a server, with the server's own client program."""

from __future__ import annotations

import contextlib
import os
import re
import select
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dba.session import LOCK_WAIT_TIMEOUT, DbaSession
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.markers import PROVISION_LOCK

SET_BY_DUMPS: Final = ("innodb_stats_auto_recalc", "log_output", "general_log", "slow_query_log")
"""Global variables that a dump changes, and changes back only at its end."""

_SETS_GTIDS: Final = re.compile(rb"^SET (?:@@GLOBAL\.GTID_PURGED|GLOBAL gtid_slave_pos)=[^;]*;$", re.MULTILINE)
LOAD_LOCK: Final = "kingbus_load"
_ARGUMENTS: Final = (
    "--binary-mode",  # also keeps a dump from running the client's own commands, such as `system`
    "--comments",  # those inside stored programs
    "--skip-reconnect",
    "--default-character-set=utf8mb4",
    "--max-allowed-packet=1073741824",
)
_NO_TABLESPACE: Final = ("ERROR 3510 ", "ERROR 1812 ")  # ER_TABLESPACE_MISSING_WITH_NAME, and 5.7's code
_POLL_INTERVAL: Final = 0.2
_ERROR_BYTES: Final = 1000


def find_client(session: DbaSession) -> ClientProgram:
    """Return the client program for this server. Raises OperationError."""
    return ClientProgram.find(*session.dialect.client_programs)


def end_earlier_load(session: DbaSession, tick: Callable[[], None]) -> None:
    """End a load that a killed command has left running, and wait until its last statement is undone. A dry run
    leaves it alone.
    """
    while holder := session.after_changes(lambda: session.value(f"SELECT IS_USED_LOCK('{LOAD_LOCK}')")):
        with contextlib.suppress(QueryError):  # it has just ended
            session.run(f"KILL {int(holder)}")
        session.run(f"DO GET_LOCK('{LOAD_LOCK}', 1), RELEASE_LOCK('{LOAD_LOCK}')")
        tick()


def load_dump(
    session: DbaSession,
    client: ClientProgram,
    chunks: Iterable[bytes],
    taken: float | None,
    tick: Callable[[int], None],
) -> None:
    """Load a dump outside the binlog; the caller then sets its GTIDs. `session` must hold its lock. Raises
    OperationError, and what `chunks` raises.

    `taken`: the dump's Unix time, if known. Without it, the server drops the scheduled events that have expired since.
    `tick` is called often, with the number of bytes sent, and may raise an exception to end the load.
    """
    # A client that connects only after its command was killed must not run what is left in its pipe.
    is_wanted = f"GET_LOCK('{LOAD_LOCK}', 0) AND IS_USED_LOCK('{PROVISION_LOCK}') = {session.id}"
    preamble = (
        f"SET sql_mode = IF({is_wanted}, '', 'superseded'), sql_log_bin = 0, autocommit = 1, "
        f"{session.dialect.time_limit_variable} = 0, lock_wait_timeout = {LOCK_WAIT_TIMEOUT}, wait_timeout = 86400, "
        f"timestamp = {int(taken or 0) or 'DEFAULT'}; "
    )
    with tempfile.TemporaryFile() as errors:
        process = session.login.start(
            client, session.address, _ARGUMENTS, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=errors
        )
        with process:
            try:
                is_sent = _feed(process, f"{preamble}\n".encode(), _without_gtids(chunks), tick)
            finally:
                process.kill()
        if process.returncode or not is_sent:
            errors.seek(max(0, errors.seek(0, os.SEEK_END) - _ERROR_BYTES))
            # The client may quote the statement before its error, and that may have a password's hash.
            lines = errors.read().decode(errors="replace").strip().splitlines() or [f"exit code {process.returncode}"]
            error = next((line for line in reversed(lines) if line.startswith("ERROR")), lines[-1])
            if error.startswith(_NO_TABLESPACE):
                error += " A dump lacks general tablespaces: run CREATE TABLESPACE there for each, and run this again"
            raise OperationError(f"{client.path} could not load the dump into {session.address}: {error}", Reason.LOAD)


def _without_gtids(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Blank out the statement that sets the GTIDs at a dump's start, with which half a dump would look whole."""
    for number, chunk in enumerate(chunks):
        yield chunk if number else _SETS_GTIDS.sub(lambda found: re.sub(rb".", b" ", found[0]), chunk, count=1)


def _feed(process: subprocess.Popen[bytes], first: bytes, chunks: Iterable[bytes], tick: Callable[[int], None]) -> bool:
    """Write to the process and wait for its end. Return whether it read everything."""
    assert process.stdin is not None
    pipe, sent, is_sent = process.stdin.fileno(), 0, True
    try:
        os.write(pipe, first)
        os.set_blocking(pipe, False)
        for chunk in chunks:
            rest = memoryview(chunk)
            while rest:
                if select.select([], [pipe], [], _POLL_INTERVAL)[1]:
                    written = os.write(pipe, rest)
                    rest, sent = rest[written:], sent + written
                tick(sent)
    except BrokenPipeError:
        is_sent = False
    process.stdin.close()
    while process.poll() is None:
        tick(sent)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_POLL_INTERVAL)
    return is_sent
