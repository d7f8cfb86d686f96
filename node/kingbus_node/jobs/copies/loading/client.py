"""Feeds SQL to the server's own client program."""

from __future__ import annotations

import contextlib
import os
import secrets
import select
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dba.session import DbaSession

_ARGUMENTS: Final = (
    "--binary-mode",  # also keeps a dump from running the client's own commands, such as `system`
    "--comments",  # those inside stored programs
    "--skip-reconnect",
    "--default-character-set=utf8mb4",
    "--max-allowed-packet=1073741824",
    "--unbuffered",
    "--skip-column-names",
)
_NO_TABLESPACE: Final = ("ERROR 3510 ", "ERROR 1812 ")  # ER_TABLESPACE_MISSING_WITH_NAME, and 5.7's code
_POLL_INTERVAL: Final = 0.2
_ERROR_BYTES: Final = 1000
_OUTPUT_BYTES: Final = 1 << 16


@contextlib.contextmanager
def running_client(session: DbaSession, program: ClientProgram, tick: Callable[[], None]) -> Iterator[LoadingClient]:
    """Start the client on the session's server, and kill it at the end. It calls `tick` often while it waits."""
    with (
        tempfile.TemporaryFile() as errors,
        session.login.start(
            program, session.address, _ARGUMENTS, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors
        ) as process,
    ):
        try:
            yield LoadingClient(process, errors, f"{program.path} could not load the dump into {session.address}", tick)
        finally:
            process.kill()


class LoadingClient:
    """A running client. Once it has failed, methods raise OperationError, with the message `failure` and its error."""

    def __init__(
        self, process: subprocess.Popen[bytes], errors: IO[bytes], failure: str, tick: Callable[[], None]
    ) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process, self._input, self._output = process, process.stdin, process.stdout
        self._errors, self._failure, self._tick = errors, failure, tick
        self._printed = b""  # the end of its output
        os.set_blocking(self._input.fileno(), False)

    def send(self, sql: bytes) -> None:
        rest = memoryview(sql)
        while rest:
            try:
                rest = rest[os.write(self._input.fileno(), rest) :]
            except BlockingIOError:
                if not self._wait([self._input]):
                    raise self._error() from None
            except BrokenPipeError:
                raise self._error() from None

    def commit_and_select(self, expressions: Sequence[str]) -> list[str]:
        """Wait until all that was sent is committed, and return the values of some expressions. This sends one line."""
        mark = secrets.token_hex(8)
        self.send(f"COMMIT; SELECT '{mark}', {', '.join(expressions)}, '{mark}';\n".encode())
        while len(parts := self._printed.split(mark.encode())) < 3:
            if not self._wait():
                raise self._error()
        return parts[1].decode().split("\t")[1:-1]

    def finish(self) -> None:
        """Wait until it has run all that was sent, and has ended."""
        self._input.close()
        while self._wait():
            pass
        if self._process.wait():
            raise self._error()

    def _wait(self, to_write: Sequence[IO[bytes]] = ()) -> bool:
        """Wait a moment for output, or for room in the pipe. Return False if the output has ended."""
        self._tick()
        if not select.select([self._output], to_write, [], _POLL_INTERVAL)[0]:
            return True
        data = os.read(self._output.fileno(), _OUTPUT_BYTES)
        self._printed = self._printed[-_OUTPUT_BYTES:] + data
        return bool(data)

    def _error(self) -> OperationError:
        code = self._process.wait()
        self._errors.seek(max(0, self._errors.seek(0, os.SEEK_END) - _ERROR_BYTES))
        # The client may quote the statement before its error, and that may have a password's hash.
        lines = self._errors.read().decode(errors="replace").strip().splitlines() or [f"exit code {code}"]
        error = next((line for line in reversed(lines) if line.startswith("ERROR")), lines[-1])
        if error.startswith(_NO_TABLESPACE):
            error += " A dump lacks general tablespaces: run CREATE TABLESPACE there for each, and run this again"
        return OperationError(f"{self._failure}: {error}", Reason.LOAD)
