"""Daemon threads. Those of an executor would delay the process's exit while a server or a disk hangs."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import Future

from kingbus_node.util import runtime


class Background(ABC):
    """A component with one thread, which calls `_run`. That returns once `_stopping` is set. It cannot be restarted."""

    def __init__(self, name: str, stop_timeout: float | None = None) -> None:
        self._stopping = runtime.Event()
        self._stop_timeout = stop_timeout
        self._thread = runtime.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Ask the thread to end, and wait for it for at most `stop_timeout` seconds. It need not have been started."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join(self._stop_timeout)

    @abstractmethod
    def _run(self) -> None: ...


def in_thread[T](name: str, work: Callable[[], T]) -> Future[T]:
    """Run `work` in a new thread. Raises RuntimeError at the limit of threads."""
    future = runtime.Future[T]()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - `Future.result` raises it
            future.set_exception(error)

    runtime.Thread(target=run, name=name, daemon=True).start()
    return future
