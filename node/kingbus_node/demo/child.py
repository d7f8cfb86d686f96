"""The life cycle that the demo's servers and nodes share, as child processes that write to a log file."""

import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar, Protocol, Self

from kingbus_node.demo.waiting import wait_until

_TAIL_BYTES = 4_000


class Process(Protocol):
    """The part of ``subprocess.Popen`` that is needed to control a child."""

    pid: int

    def poll(self) -> int | None: ...

    def wait(self, timeout: float | None = None) -> int: ...

    def send_signal(self, sig: int, /) -> None: ...

    def kill(self) -> None: ...


class Child(ABC):
    """A program that can be started repeatedly. As a context manager, it starts the program and kills it on exit."""

    failure: ClassVar[type[Exception]]
    """The exception that the methods raise."""

    def __init__(self, log: Path) -> None:
        self.log = log  # collects the output across restarts
        self._process: Process | None = None

    @abstractmethod
    def start(self) -> Self: ...

    @property
    def pid(self) -> int:
        """The process id. Raises `failure` if the program is not running."""
        if self._process is None:
            raise self.failure(f"{self!r} is not running")
        return self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def check(self) -> None:
        """Raise `failure` if the process has exited unexpectedly."""
        if self._process is not None and (code := self._process.poll()) is not None:
            raise self._failed(f"exited with code {code}")

    def log_tail(self) -> str:
        if not self.log.is_file():
            return f"(no {self.log})"
        with self.log.open("rb") as file:
            file.seek(max(0, self.log.stat().st_size - _TAIL_BYTES))
            return file.read().decode(errors="replace")

    def kill(self) -> None:
        """Kill the process with SIGKILL, as in a crash."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()

    def _await_start(self, responds: Callable[[], bool], timeout: float) -> Self:
        """Wait until the program `responds`, and kill it if it does not."""
        try:
            wait_until(responds, timeout, f"{self!r} to respond", found=self.log_tail)
        except Exception:
            self.kill()
            raise
        return self

    def _end(self, timeout: float, signum: signal.Signals) -> int:
        """Send a signal and return the exit code, or 0 without a process. Kill it and raise `failure` at `timeout`."""
        if self._process is None:
            return 0
        self._process.send_signal(signum)
        try:
            return self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise self._failed(f"did not stop within {timeout:g} s") from None
        finally:
            self.kill()

    def _failed(self, what: str) -> Exception:
        return self.failure(f"{self!r} {what}. The end of its log:\n{self.log_tail()}")
