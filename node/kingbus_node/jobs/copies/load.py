"""Loads an SQL dump into a server, with the server's own client program and some further connections."""

import contextlib
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dba.session import LOCK_WAIT_TIMEOUT, DbaSession
from kingbus_node.dbserver.dialect import LONGEST_TIMEOUT
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.jobs.copies.loading import DEFAULT_CONNECTIONS, MAX_CONNECTIONS
from kingbus_node.jobs.copies.loading.connections import LoadConnections
from kingbus_node.jobs.copies.loading.named_zones import zones_before_events
from kingbus_node.jobs.copies.loading.other_release import read_end_of_time, with_current_rows, with_default_collations
from kingbus_node.jobs.copies.loading.parallel import ParallelLoad
from kingbus_node.jobs.copies.loading.pieces import DumpPiece, PieceKind, read_pieces
from kingbus_node.jobs.copies.loading.refusals import Refusals
from kingbus_node.jobs.copies.loading.runner import running_client
from kingbus_node.util.startup import reusing_buffers

SET_BY_DUMPS: Final = ("innodb_stats_auto_recalc", "log_output", "general_log", "slow_query_log")
"""Global variables that a dump changes, and changes back only at its end."""

_SETS_GTIDS: Final = re.compile(rb"^SET (?:@@GLOBAL\.GTID_PURGED|GLOBAL gtid_slave_pos)=[^;]*;$", re.MULTILINE)
LOAD_LOCK: Final = "kingbus_load"
_FURTHER_LOCKS: Final = tuple(f"{LOAD_LOCK}_{number}" for number in range(MAX_CONNECTIONS))
"""Each connection of a load holds a lock, by which the next run finds it."""
_BUFFERS: Final = 3 << 20  # bytes: more than a chunk with the start of an INSERT before it
_ROW_LOCK_WAIT: Final = 3600  # seconds. Only the load's other statements hold row locks


def find_client(session: DbaSession) -> ClientProgram:
    """Return the client program for this server. Raises OperationError."""
    return ClientProgram.find(*session.dialect.client_programs)


def end_earlier_load(session: DbaSession, tick: Callable[[], None]) -> None:
    """End a load that a killed command has left running, and wait until its last statements are undone. A dry run
    leaves it alone.
    """
    session.after_changes(lambda: _end_holders(session, (LOAD_LOCK, *_FURTHER_LOCKS), tick))


def load_dump(
    session: DbaSession,
    client: ClientProgram,
    chunks: Iterable[bytes],
    taken: float | None,
    tick: Callable[[int], None],
    connections: int = 0,
    watch: Callable[[DumpPiece], None] = lambda _: None,
) -> list[str]:
    """Load a dump outside the binlog; the caller then sets its GTIDs. `session` must hold its lock. Return the
    objects and rows that the server has refused. Raises OperationError, and what `chunks` raises.

    `taken`: the dump's Unix time, if known.
    `tick` is called often, with the number of bytes read, and may raise an exception to end the load.
    `connections`: how many may insert rows at once; 0 for the default. With 1, the client runs all of the dump.
    `watch` gets each piece before the server does, except for most of the rows.
    """
    locks = _FURTHER_LOCKS[: connections or DEFAULT_CONNECTIONS]
    end_of_time = read_end_of_time(session) if session.dialect.can_load_history else ""
    read = 0

    def check() -> None:
        tick(read)
        further.check()

    def counted() -> Iterator[bytes]:
        nonlocal read
        for chunk in _without_gtids(chunks):
            check()
            yield chunk
            read += len(chunk)

    def pieces() -> Iterator[DumpPiece]:
        adapted = zones_before_events(with_default_collations(read_pieces(counted())))
        for piece in with_current_rows(adapted, end_of_time) if end_of_time else adapted:
            if piece.kind is not PieceKind.ROWS:
                watch(piece)
            yield piece

    def connect() -> None:
        try:
            for lock in locks:
                further.add(_connect(session, _preamble(session, lock, taken)))
        except ServerError as error:  # as with max_connections, or after a dump has flushed its accounts
            session.observer.note(f"Loading with {further.count or 1} of {len(locks)} connections: {error}")

    refusals = Refusals()
    further = LoadConnections(f"could not load the dump into {session.address}", check)
    try:
        with reusing_buffers(_BUFFERS), running_client(session, client, check, refusals) as program:
            program.run(DumpPiece(PieceKind.SETTING, f"{_preamble(session, LOAD_LOCK, taken)};\n".encode()))
            if len(locks) == 1:
                for piece in pieces():
                    program.run(piece)
                program.finish()
            else:
                load = ParallelLoad(program, further, connect, session.variables())
                for piece in pieces():
                    load.add(piece)
                load.finish()
    finally:
        further.close()
        # After a failure, the further connections may still be running statements on the server.
        if further.count:
            with contextlib.suppress(ServerError):  # the next run will do it
                _end_holders(session, locks, session.keep_alive)
    tick(read)
    return refusals.lines()


def _preamble(session: DbaSession, lock: str, taken: float | None) -> str:
    """Return the statement with which a connection of the load takes its `lock`, and leaves the binlog alone.

    A client that connects only after its command was killed must not run what is left in its pipe. So the statement
    fails, on an invalid sql_mode, unless `session` still holds the server's lock.
    """
    is_wanted = f"GET_LOCK('{lock}', 0) AND IS_USED_LOCK('{PROVISION_LOCK}') = {session.id}"
    return (
        f"SET sql_mode = IF({is_wanted}, '', 'superseded'), sql_log_bin = 0, autocommit = 1, "
        f"{session.dialect.time_limit_variable} = 0, lock_wait_timeout = {LOCK_WAIT_TIMEOUT}, "
        f"innodb_lock_wait_timeout = {_ROW_LOCK_WAIT}, wait_timeout = {LONGEST_TIMEOUT}, "
        f"timestamp = {int(taken or 0) or 'DEFAULT'}"
    )


def _connect(session: DbaSession, preamble: str) -> ServerConnection:
    with contextlib.ExitStack() as stack:
        connection = stack.enter_context(contextlib.closing(session.login.connect(session.address)))
        connection.query(preamble)
        connection.set_timeout(LONGEST_TIMEOUT)  # an index may take hours, and `session` notices a lost server
        stack.pop_all()
    return connection


def _end_holders(session: DbaSession, locks: Sequence[str], tick: Callable[[], None]) -> None:
    """End the connections that hold these locks, and wait until they are gone."""
    query = "SELECT " + ", ".join(f"IS_USED_LOCK('{lock}')" for lock in locks)
    while holders := {lock: holder for lock, holder in zip(locks, session.query(query)[0], strict=True) if holder}:
        for holder in holders.values():
            with contextlib.suppress(QueryError):  # it has just ended
                session.run(f"KILL {int(holder)}")
        lock = next(iter(holders))
        session.run(f"DO GET_LOCK('{lock}', 1), RELEASE_LOCK('{lock}')")
        tick()


def _without_gtids(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Blank out the statement that sets the GTIDs at a dump's start, with which half a dump would look whole."""

    def blank_out(found: re.Match[bytes]) -> bytes:
        return re.sub(rb".", b" ", found[0])  # keeps the offsets and the line numbers

    for number, chunk in enumerate(chunks):
        if number == 0:
            yield _SETS_GTIDS.sub(blank_out, chunk, count=1)
        else:
            yield chunk
