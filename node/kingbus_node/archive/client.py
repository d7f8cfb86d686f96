"""The core process's side of the archive process: runs it, sends it requests, and tracks its progress."""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Concatenate, Final

from kingbus_node.archive.calls import ArchiveCommands, ArchiveReports, ArchiveState, Task
from kingbus_node.archive.catalog import Part
from kingbus_node.archive.timeline import FileStart
from kingbus_node.config.schema import Config
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.util.children import ChildProcess
from kingbus_node.util.control import CallError, ControlSocket, NoReplyError

_TIMEOUT: Final = 25.0
_STORE_TIMEOUT: Final = 10.0  # a rewind waits for this, and the source may be unprotected meanwhile
_MIN_RATE: Final = 1 << 20  # bytes per second
_EXIT_TIMEOUT: Final = 5.0


class ArchiveClient:
    """The client of the archive process, and a `RemoteSegments`. Thread-safe. Call `start` and `stop` once."""

    def __init__(self, config: Config) -> None:
        log = config.node.data_dir / "log"
        task = Task(log, config.archive, config.storage.min_free_bytes)
        self.directory = task.cache_directory
        self.url = config.archive.url
        self.state = ArchiveState()
        self.on_foreign: Callable[[Sequence[str]], None] = lambda _names: None  # may raise RetryLaterError
        self._process = ChildProcess("archive", "kingbus_node.archive.worker", task, self)
        self._changed = threading.Condition()
        self._control: ControlSocket | None = None  # None while no process is ready
        self._parts: tuple[Sequence[Part], bool] = ([], False)

    def start(self) -> None:
        """Start the archive process, and restart it whenever it exits."""
        self.directory.mkdir(exist_ok=True)
        self._process.start()

    def stop(self) -> None:
        self._process.stop()
        self._process.join(time.monotonic() + _EXIT_TIMEOUT)

    def child_ready(self, _child: ChildProcess, control: ControlSocket) -> None:
        control.serve({ArchiveReports: self}, (RetryLaterError,))
        with self._changed:
            control.notify(ArchiveCommands.set_parts, *self._parts)
            self._control = control
            self._changed.notify_all()

    def child_exited(self, _child: ChildProcess) -> None:
        self._control, self.state = None, ArchiveState()

    def report(self, state: ArchiveState) -> None:
        self.state = state

    def record_foreign(self, names: Sequence[str]) -> None:
        self.on_foreign(names)

    def names(self) -> list[str]:
        """Return the names of all archives at the URL. Raises RetryLaterError."""
        return self._call(_TIMEOUT, ArchiveCommands.names)

    def set_parts(self, parts: Sequence[Part], *, writes: bool) -> None:
        """Send the archive's current parts to the archive process. `writes` is true on the node that should upload."""
        with self._changed:
            if ([*parts], writes) != self._parts:
                self._parts = [*parts], writes
                if (control := self._control) is not None:
                    control.notify(ArchiveCommands.set_parts, *self._parts)

    def fetch(self, index: int, seconds: float = _TIMEOUT) -> None:
        """Download the object with this entry into the cache. Raises RetryLaterError."""
        self._call(seconds, ArchiveCommands.fetch, index, seconds)

    def evict(self, index: int) -> None:
        """Drop the corrupt cached object that holds this entry. Raises RetryLaterError."""
        self._call(_TIMEOUT, ArchiveCommands.evict, index)

    def oldest(self, index: int) -> int | None:
        """Return the lowest archived index from `index` on (`ArchiveCatalog.oldest`). Raises RetryLaterError."""
        return self._call(_TIMEOUT, ArchiveCommands.oldest, index)

    def files_before(self, index: int, oldest: int) -> Iterator[FileInfo]:
        """Yield the archived binlog files before entry `index`, down to the id `oldest`. Raises RetryLaterError."""
        while files := self._call(10 * _TIMEOUT, ArchiveCommands.files_before, index, oldest):
            yield from files
            index = files[-1].start_index

    def file_start(self, index: int) -> FileStart | None:
        """Return the name, time and initial state of the binlog file that begins at entry `index`; None if its object
        is unreadable. Raises RetryLaterError.
        """
        return self._call(_TIMEOUT, ArchiveCommands.file_start, index)

    def store_errant(self, file_id: str, path: Path) -> None:
        """Upload a file of errant transactions. Raises RetryLaterError and OSError."""
        self._call(_STORE_TIMEOUT + path.stat().st_size / _MIN_RATE, ArchiveCommands.store_errant, file_id, path)

    def fetch_errant(self, file_id: str, path: Path) -> None:
        """Download such a file into `path`, which stays empty if there is none. Raises RetryLaterError."""
        self._call(10 * _TIMEOUT, ArchiveCommands.fetch_errant, file_id, path)

    def _call[**P, R](
        self, seconds: float, method: Callable[Concatenate[ArchiveCommands, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Wait until the archive process is ready, and call it, all within `seconds`."""
        deadline = time.monotonic() + seconds
        with self._changed:
            control = self._changed.wait_for(lambda: self._control, seconds)
        try:
            if control is not None:
                return control.call(deadline - time.monotonic(), method, *args, **kwargs)
        except NoReplyError:
            pass
        except CallError as error:
            raise RetryLaterError(str(error)) from error
        raise RetryLaterError(f"the archive did not respond within {seconds:g} s")
