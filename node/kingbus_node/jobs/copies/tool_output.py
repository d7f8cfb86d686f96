"""The standard output of a backup tool, which counts only if the tool ends well."""

import contextlib
import fcntl
import os
import select
import signal
import subprocess
import time
from collections.abc import Iterator
from typing import IO, Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason

_PIPE_BYTES: Final = 1 << 20  # the most that Linux allows by default; the tool then rarely waits for its reader
_PAUSE: Final = 0.002  # seconds; a tool would have to write 500 MB/s to fill the pipe meanwhile


@contextlib.contextmanager
def tool_output(process: subprocess.Popen[bytes], size: int) -> Iterator[Iterator[bytes]]:
    """Yield a tool's output in chunks of `size` bytes, and a shorter last one. They end with OperationError if the tool
    has failed. It must lead a process group, all of which is killed if it still runs after the block.
    """
    assert process.stdout is not None
    pipe = process.stdout
    pause = 0.0
    with contextlib.suppress(OSError, AttributeError):  # only Linux can resize a pipe
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
        pause = _PAUSE

    def chunks() -> Iterator[bytes]:
        buffer = memoryview(bytearray(size))
        while filled := _fill(buffer, pipe, pause):
            yield bytes(buffer[:filled])
        if code := process.wait():
            how = f"exited with {code}" if code > 0 else f"was killed by signal {-code}"
            raise OperationError(f"the command {how}", Reason.PROGRAM, advice="see its messages above")

    try:
        yield chunks()
    finally:
        # The caller has stopped reading before the end, as after an error or Ctrl-C.
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        process.kill()
        process.wait()
        pipe.close()


def _fill(buffer: memoryview, pipe: IO[bytes], pause: float) -> int:
    """Read until `buffer` is full or the output ends, and return the number of bytes."""
    filled = 0
    while filled < len(buffer) and (got := _read(buffer[filled:], pipe)):
        filled += got
        if got < _PIPE_BYTES // 2 and filled < len(buffer):
            time.sleep(pause)  # the tools write 4 kB at a time, and waking a reader for each slows them
    return filled


def _read(buffer: memoryview, pipe: IO[bytes]) -> int:
    """Wait for output, and read what there is.

    A signal does not interrupt the wait if it comes just before it, or goes to another thread. Python runs its handler
    only once the wait has returned, so the wait is short.
    """
    poll = select.poll()
    poll.register(pipe, select.POLLIN)
    while not poll.poll(500):
        pass
    return os.readv(pipe.fileno(), [buffer])
