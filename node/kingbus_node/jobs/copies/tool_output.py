"""The standard output of a backup tool, which counts only if the tool ends well."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from typing import Final, Self

from kingbus_node.dbserver.dba.errors import OperationError

_PIPE_BYTES: Final = 1 << 20  # the most that Linux allows by default; the tool then rarely waits for its reader
_PAUSE: Final = 0.002  # seconds; a tool would have to write 500 MB/s to fill the pipe meanwhile


class ToolOutput:
    """A running tool whose standard output is a pipe. As a context manager, it kills the tool if it still runs."""

    def __init__(self, name: str, process: subprocess.Popen[bytes], *, group: bool = False) -> None:
        """`name` is for messages. With `group`, the process leads a process group, all of which is killed."""
        assert process.stdout is not None
        self._name = name
        self._process = process
        self._group = group
        self._pipe = process.stdout
        self._pause = 0.0
        with contextlib.suppress(OSError):
            fcntl.fcntl(self._pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
            self._pause = _PAUSE

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._group and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
        self._process.kill()
        self._process.wait()
        self._pipe.close()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yield the output in chunks of `size` bytes, and a shorter last one. Raises OperationError at the end if the
        tool failed.
        """
        buffer = memoryview(bytearray(size))
        while filled := self._fill(buffer):
            yield bytes(buffer[:filled])
        self._check_exit()

    def _fill(self, buffer: memoryview) -> int:
        """Read until `buffer` is full or the output ends, and return the number of bytes."""
        filled = 0
        while filled < len(buffer) and (got := os.readv(self._pipe.fileno(), [buffer[filled:]])):
            filled += got
            if got < _PIPE_BYTES // 2 and filled < len(buffer):
                time.sleep(self._pause)  # the tools write 4 kB at a time, and waking a reader for each slows them
        return filled

    def _check_exit(self) -> None:
        code = self._process.wait()
        if code:
            how = f"exited with {code}" if code > 0 else f"was killed by signal {-code}"
            raise OperationError(f"{self._name} {how}: see its messages above")
