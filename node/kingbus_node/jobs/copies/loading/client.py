"""Feeds SQL to the server's own client program, and reads its errors."""

import fcntl
import os
import re
import secrets
import select
import subprocess
import sys
import termios
from collections.abc import Callable, Sequence
from typing import IO, Final, NamedTuple

from pymysql.constants import ER

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.object_errors import NO_TABLESPACE, is_about_object

ARGUMENTS: Final = (
    "--binary-mode",  # also keeps a dump from running the client's own commands, such as `system`
    "--comments",  # those inside stored programs
    "--force",  # so the caller must await each statement that later ones rely on
    "--skip-reconnect",
    "--default-character-set=utf8mb4",
    "--max-allowed-packet=1073741824",
    "--unbuffered",
    "--skip-column-names",
    "--loose-skip-print-query-on-error",
)
_ER_SCHEMA_DIR_EXISTS: Final = 3678
_ERROR: Final = re.compile(r"^ERROR(?: (\d+)(?: \(\w+\))?)?(?: at line (\d+))?: (.*)", re.MULTILINE)
_POLL_INTERVAL: Final = 0.2
_READ_BYTES: Final = 1 << 16


class ClientError(NamedTuple):
    line: int  # of the dump
    error: QueryError  # with the code 0 if it is the client's own


class ClientProcess:
    """A running client. Methods raise OperationError, with the message `failure`, once it has ended or has had an
    error that is not about one object. They call `tick` often while they wait.

    `line`: that of the dump which is sent next. `delimiter`: the one in effect, which the caller keeps up to date.
    """

    def __init__(
        self, process: subprocess.Popen[bytes], errors: IO[bytes], failure: str, tick: Callable[[], None]
    ) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process = process
        self._input = process.stdin
        self._output = process.stdout
        self._error_file = errors
        self._failure = failure
        self._tick = tick
        self.line = 1
        self.delimiter = b";"
        self._own_lines = 0  # sent besides the dump's, less those that were skipped
        self._has_answered = False
        self._printed = b""  # the end of its standard output
        self._complaint = b""  # the last line of its standard error, until it has first answered
        self._errors: list[ClientError] = []
        self._errors_read = 0  # bytes
        self._question_line: int | None = None  # as the client counts
        os.set_blocking(self._input.fileno(), False)

    def send(self, sql: bytes) -> None:
        """Send a part of the dump."""
        self._write(sql)
        self.line += sql.count(b"\n")

    def skip_lines(self, count: int) -> None:
        """Allow for lines of the dump that are not sent, so that errors name the right line."""
        self.line += count
        self._own_lines -= count

    def ask(self, expressions: Sequence[str] = (), first: Sequence[bytes] = (), own: bytes = b"") -> list[str]:
        """Wait until all that was sent has run, and return the values of some SQL expressions.

        Before that, send `own`, which is SQL with its delimiter, and run the statements `first`, which must succeed.
        The answer is found in the client's output by a random mark on each side of it.
        """
        mark = secrets.token_hex(8)
        query = f"SELECT {', '.join([repr(mark), *expressions, repr(mark)])} LIMIT 1".encode(errors="surrogateescape")
        text = own + self.delimiter.join([*first, query, b"\n"])
        self._question_line = self.line + self._own_lines + own.count(b"\n")
        self._write(text)
        nudges = 0
        while len(parts := self._printed.split(mark.encode())) < 3:
            # The client has twice taken another line without answering, so it is reading the question as a string or a
            # comment.
            if nudges > 1:
                raise self.failure(
                    f"a quote or a comment before line {self.line} is never closed, so the dump may be truncated or "
                    "damaged"
                )
            # The client reads only when it has run all whole lines. If it takes more, it has missed the question.
            is_read = _unread_bytes(self._input) == 0
            if not self._wait() and is_read:
                self._write(b"\n")
                nudges += 1
        self._read_errors()
        self._printed = b""
        self._question_line = None
        self._has_answered = True
        self._own_lines += text.count(b"\n") + nudges
        return parts[1].decode().split("\t")[1:-1]

    def take_errors(self) -> list[ClientError]:
        """Return the errors since the last call, each of which may concern only its object."""
        self._read_errors()
        errors = self._errors
        self._errors = []
        return errors

    def check(self) -> None:
        """Raise OperationError for any error that was not taken."""
        if errors := self.take_errors():
            raise self.failure_at(errors[0])

    def finish(self) -> None:
        """Wait until it has run all that was sent without an error, and has ended."""
        self._input.close()
        while self._process.returncode is None:
            self._wait()
            self.check()

    def failure(self, cause: str, advice: str = "") -> OperationError:
        return OperationError(self._failure, Reason.LOAD, cause=cause, advice=advice)

    def failure_at(self, found: ClientError) -> OperationError:
        """Return the error that ends the load because of one that the client has printed."""
        line, error = found
        if error.code == _ER_SCHEMA_DIR_EXISTS:  # no fault of the dump, and no statement removes the directory
            advice = "An unfinished clone leaves such directories. Use a newly initialized server, or another clone"
            return OperationError(self._failure, Reason.NOT_EMPTY, cause=error, advice=advice)
        text = error.text
        advice = ""
        if error.code in NO_TABLESPACE:
            text += " A dump lacks general tablespaces"
            advice = "run CREATE TABLESPACE there for each, and run this again"
        if error.code == ER.UNKNOWN_TIME_ZONE:
            advice = "Load the source's time zone tables into the server, and run this again"
        code = f" {error.code}" if error.code else ""
        # The client gives no line for an error in connecting, for example.
        place = f" at line {line}" if line > 0 else ""
        failure = self.failure(f"ERROR{code}{place}: {text}", advice)
        failure.__cause__ = error  # a terminal shows its whole message
        return failure

    def _write(self, sql: bytes) -> None:
        rest = memoryview(sql)
        while rest:
            try:
                rest = rest[os.write(self._input.fileno(), rest) :]
            except BlockingIOError:
                # The pipe is full, because the client is busy with an earlier statement.
                self._wait([self._input])
            except BrokenPipeError:
                self._note_end()

    def _wait(self, to_write: Sequence[IO[bytes]] = ()) -> bool:
        """Wait a moment for output, or for room in the pipe. Return whether there was output."""
        self._tick()
        if not select.select([self._output], to_write, [], _POLL_INTERVAL)[0]:
            self._read_errors()
            return False
        if not (data := os.read(self._output.fileno(), _READ_BYTES)):
            self._note_end()
        self._printed = self._printed[-_READ_BYTES:] + data
        return True

    def _note_end(self) -> None:
        """Wait for a client that has closed its pipes. Raises OperationError unless it was done, and has succeeded."""
        code = self._process.wait()
        self.check()
        # It has failed, or has exited before `finish` closed its input. A negative code is a signal.
        if code or not self._input.closed:
            said = self._complaint.decode(errors="replace") if code > 0 else ""
            raise self.failure(said or f"exit code {code}")

    def _read_errors(self) -> None:
        """Read the new lines of the client's standard error, and keep or raise each error in them."""
        while data := os.pread(self._error_file.fileno(), _READ_BYTES, self._errors_read):
            end = data.rfind(b"\n") + 1
            if not end and len(data) < _READ_BYTES:
                return  # the client is still writing that line
            if not self._has_answered:  # later on, it may quote a statement, which may have a password's hash
                self._complaint = data.strip().rpartition(b"\n")[2]
            self._errors_read += end or len(data)
            for code, line, text in _ERROR.findall(data[: end or None].decode(errors="replace")):
                self._add_error(int(line or 0), QueryError(int(code or 0), text))

    def _add_error(self, line: int, error: QueryError) -> None:
        """Keep an error for `take_errors`, or raise it if the load cannot go on. `line` is as the client counts."""
        found = ClientError(line - self._own_lines, error)
        # An error in the line of `ask`'s own query means that no answer is going to come.
        may_go_on = is_about_object(error.code) and line != self._question_line
        # MariaDB fills an empty table in bulk, and reports a duplicate row only at the commit.
        if not may_go_on and error.code != ER.ERROR_DURING_COMMIT:
            raise self.failure_at(found)
        self._errors.append(found)


def _unread_bytes(pipe: IO[bytes]) -> int:
    """Return the bytes in a pipe, given its writing end. Linux reports them by FIONREAD, and macOS as the size."""
    count = int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)
    return count or os.fstat(pipe.fileno()).st_size
