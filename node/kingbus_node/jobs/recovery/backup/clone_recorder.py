"""Acts as the recipient of a MySQL clone, and cuts what the donor sends into the parts of a backup."""

import contextlib
import threading
import time
from collections.abc import Iterator
from typing import Final

from kingbus_node.archive.backups import PART_BYTES
from kingbus_node.dbserver.client.framing import Buffers
from kingbus_node.dbserver.dba.errors import ContentionError, OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.dbserver.facts.identity import ServerIdentity, read_identity
from kingbus_node.dbserver.facts.variables import read_status
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.blocking import CloneGuard
from kingbus_node.jobs.copies.donor_profile import DonorProfile
from kingbus_node.jobs.copies.stored_clone import first_part
from kingbus_node.jobs.recovery.backup.abandoned_clone import replace_abandoned_clone
from kingbus_node.jobs.recovery.backup.clone_checks import MAX_BUFFER
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.threads import in_thread
from kingbus_node.wire import clone
from kingbus_node.wire.clone import Answer, Command, Stage
from kingbus_node.wire.errors import MySQLError, malformed
from kingbus_node.wire.packet import HEADER

MAX_STALL: Final = 30.0  # seconds for which the store may hold up the donor, on which DDL may be waiting in turn
MAX_REDO: Final = 1 << 30  # bytes of redo log that the donor may keep for the clone, or if that is more:
REDO_SHARE: Final = 0.05  # of the bytes of its files
_WATCH_INTERVAL: Final = 0.5
_SILENCE: Final = 900  # seconds; the donor may wait for DDL between stages
_SMALL_PACKET: Final = 1 << 16


class _Link:
    """A connection that speaks the clone protocol. Methods raise ServerError and MySQLError."""

    def __init__(self, login: Login, address: Address, watcher: Queries | None = None) -> None:
        """Log in, and switch to the clone protocol.

        `watcher` is the session that watches the clone. It is given for the link that carries the data, and not for the
        short ones that only send an acknowledgement.
        """
        self._address = address
        with contextlib.closing(login.connect(address)) as connection:
            connection.query(f"SET SESSION net_write_timeout = {2 * MAX_STALL + 1:.0f}, wait_timeout = {_SILENCE}")
            self.id = int(connection.required_value("SELECT CONNECTION_ID()"))
            self.identity = read_identity(connection)
            # A proxy may lead the two connections to different servers, which `recording` then refuses.
            if watcher is not None and read_identity(watcher) == self.identity:
                replace_abandoned_clone(watcher, connection)
            connection.execute(clone.COM_CLONE)
            self._socket = connection.detach_socket()
        self._socket.settimeout(_SILENCE)

    def close(self) -> None:
        self._socket.close()

    def send(self, command: bytes) -> None:
        try:
            self._socket.sendall(clone.packet(command))
        except OSError as error:
            raise Disconnected(f"lost the connection to {self._address}: {error}") from error

    def ask(self, command: bytes) -> list[bytes]:
        """Send a command, and return the packets of its answer."""
        self.send(command)
        space = memoryview(bytearray(_SMALL_PACKET))
        return list(iter(lambda: bytes(self.receive(space)), b""))

    def leave(self) -> None:
        self.ask(bytes([Command.EXIT]))
        self.send(b"\x01")  # COM_QUIT

    def receive(self, space: memoryview) -> memoryview:
        """Read a packet into the start of `space`. Return its payload, or nothing at the end of the answer."""
        self._fill(space[:HEADER])
        length = int.from_bytes(space[:3], "little")
        if not 0 < length <= len(space) - HEADER:
            raise malformed(f"the donor sent a packet of {length} bytes")
        payload = space[HEADER : HEADER + length]
        self._fill(payload)
        if payload[0] == Answer.ERROR:
            raise clone.parse_error(bytes(payload))
        return payload[:0] if payload[0] == Answer.COMPLETE else payload

    def _fill(self, space: memoryview) -> None:
        try:
            while space:
                if not (count := self._socket.recv_into(space, len(space))):
                    raise Disconnected(f"{self._address} closed the connection of the clone")
                space = space[count:]
        except OSError as error:
            raise Disconnected(f"lost the connection to {self._address}: {error}") from error


class CloneRecorder:
    """Records one clone of a server. A thread ends it on the server as soon as it could do harm there."""

    def __init__(self, login: Login, address: Address, max_rate: int, max_blocking_time: float) -> None:
        """`max_rate` is in bytes a second, or 0 for no limit. `max_blocking_time` is the number of seconds for which
        the clone may hold up other sessions.
        """
        self._login = login
        self._address = address
        self._max_rate = max_rate
        self._stage = Stage.INIT
        self._file_bytes = 0
        self._held_since: float | None = None  # while a part waits for the store
        self._is_complete = False
        self._ended = threading.Event()
        self._max_blocking_time = max_blocking_time
        self._error: OperationError | None = None

    def check(self) -> None:
        """Raise OperationError if the clone was ended to protect the server."""
        if self._error is not None:
            raise self._error

    def _lost(self, error: Disconnected) -> ContentionError:
        return ContentionError(
            f"the clone of {self._address} failed",
            Reason.COPY,
            cause=error,
            advice=Message(
                "The server may have stopped, or a failover may have fenced it. Check ",
                suggest("status"),
                ", and try again",
            ),
        )

    def _stopped(self, problem: str, advice: str = "") -> OperationError:
        return OperationError(
            f"the clone of {self._address} was stopped, because {problem}", Reason.COPY, advice=advice
        )

    @contextlib.contextmanager
    def recording(
        self, identity: ServerIdentity, profile: DonorProfile, *, encrypted: bool
    ) -> Iterator[Iterator[bytes | memoryview]]:
        """Yield the parts. `encrypted`: the server was found to have encrypted data, which may be stored. Raises
        OperationError and ServerError.
        """
        with (
            contextlib.closing(self._login.connect(self._address)) as server,
            contextlib.closing(_Link(self._login, self._address, server)) as link,
        ):
            if not identity == link.identity == read_identity(server):  # KILL must not hit another server's session
                raise OperationError(
                    f"{self._address} leads to several servers",
                    Reason.WRONG_SERVER,
                    advice="Name one of them with --from",
                )

            def parts() -> Iterator[bytes | memoryview]:
                offer = link.ask(clone.init_command())
                locator = clone.parse_offer(offer).locator
                yield first_part(offer, profile, encrypted=encrypted)
                yield from self._paced(self._receive(link, locator, encrypted=encrypted))

            watch = in_thread("clone-watch", lambda: self._guard(server, link.id))
            try:
                yield parts()
            except (MySQLError, ServerError) as error:
                # If the watching thread has killed the clone, report its reason instead of the resulting error.
                self.check()
                if isinstance(error, Disconnected):
                    raise self._lost(error) from error
                raise OperationError(f"the clone of {self._address} failed", Reason.COPY, cause=error) from error
            finally:
                self._ended.set()
                watch.result()

    def _receive(self, link: _Link, locator: bytes, *, encrypted: bool) -> Iterator[memoryview]:
        """Start the copy, and yield the donor's packets, gathered into parts. Acknowledge them where it asks."""
        buffers = Buffers(PART_BYTES + MAX_BUFFER + _SMALL_PACKET)
        part = buffers.get(buffers.size)
        size = 0
        link.send(bytes([Command.EXECUTE]))
        while payload := link.receive(part[size:]):
            size += HEADER + len(payload)
            if payload[0] != Answer.DATA:  # a descriptor, which announces a stage or the data that follows
                descriptor = clone.parse_descriptor(bytes(payload), locator)
                # The checks found no encrypted data, so nothing ensures that keys are protected. Stop before this one
                # reaches the store.
                if descriptor.is_encrypted and not encrypted:
                    raise OperationError(
                        f"a table on {self._address} was encrypted during the clone", Reason.CHANGED, advice="Try again"
                    )
                # A descriptor that names no stage leaves the current one.
                self._stage = descriptor.stage or self._stage
                # The donor waits for this command. Send it on a new connection: one that idles for hours may be lost.
                if descriptor.ack:
                    with contextlib.closing(_Link(self._login, self._address)) as side:
                        side.ask(descriptor.ack)
                        side.leave()
            if size >= PART_BYTES:
                yield part[:size]
                part = buffers.get(buffers.size)
                size = 0
        if self._stage is not Stage.DONE:
            raise malformed("the donor ended the clone before its last stage")
        link.leave()
        self._is_complete = True
        self._ended.set()
        if size:
            yield part[:size]

    def _paced(self, parts: Iterator[memoryview]) -> Iterator[memoryview]:
        """Yield the parts no faster than `max_rate`, and note for how long the store holds each."""
        due = time.monotonic()
        for part in parts:
            self._held_since = time.monotonic()
            yield part
            self._held_since = None
            self.check()
            if self._stage is Stage.FILES:  # in the later stages, a delay would cost the donor disk space
                self._file_bytes += len(part)
                if self._max_rate:
                    now = time.monotonic()
                    due = max(now, due + len(part) / self._max_rate)
                    time.sleep(due - now)

    def _guard(self, server: Queries, connection_id: int) -> None:
        """Watch the clone, keep any reason to stop it for `check`, and kill its session unless it has completed."""
        try:
            self._watch(server)
        except OperationError as error:
            self._error = error
        except Disconnected as error:
            self._error = self._lost(error)
        except ServerError as error:
            self._error = self._stopped(f"the connection that watches its redo log failed: {error}")
        if not self._is_complete:
            # After a mere disconnect, the donor would keep its redo log for minutes, for the recipient to resume.
            with contextlib.suppress(ServerError):
                server.query(f"KILL {connection_id}")

    def _watch(self, server: Queries) -> None:
        """Return once the clone has ended, or raise OperationError if it must stop."""
        kept_from = _redo_written(server)
        guard = CloneGuard(server, self._address, self._max_blocking_time)
        while not self._ended.wait(_WATCH_INTERVAL):
            guard.check(copies_pages=self._stage is Stage.PAGES)
            if (since := self._held_since) is not None and time.monotonic() - since > MAX_STALL:
                raise self._stopped(
                    f"the archive's store took no data for {MAX_STALL:g} s", "Check the store, and try again"
                )
            written = _redo_written(server)
            limit = max(MAX_REDO, int(self._file_bytes * REDO_SHARE))
            # The limit is for the redo log that piles up while the donor sends the changed pages.
            if self._stage is not Stage.PAGES:
                kept_from = written
            elif written - kept_from > limit:
                raise self._stopped(
                    f"the server had to keep more than {limit >> 20} MiB of redo log for it",
                    "Try again at a quieter time, or with a faster store",
                )


def _redo_written(server: Queries) -> int:
    """Return a counter of the bytes that the server has written to its redo log."""
    exact = "innodb_redo_log_current_lsn"  # since 8.0.30
    rounded_up = "innodb_os_log_written"
    status = read_status(server, (exact, rounded_up))
    return int(status.get(exact) or status[rounded_up])
