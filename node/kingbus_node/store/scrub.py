"""The scrub: verifies the whole log periodically, to find corruption while peers still have intact copies.

Like ``kingbus verify`` it runs in its own process, but rate-limited and at the lowest priority. The time of the last
scrub is stored beside the log in Unix seconds; a clock jump only makes the next one earlier or later.
"""

import json
import logging
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from kingbus_node.store.entry import Json
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

FILE: Final = "scrubbed"
RATE: Final = 32 << 20  # bytes per second: 50 GiB take half an hour
_RETRY_SECONDS: Final = 3600.0
_POLL_INTERVAL: Final = 60.0  # seconds between checks of the wall clock, which may have been changed

Corruptions = Sequence[Mapping[str, Json]]


class Scrub(Background):
    """A thread that verifies the log every `interval` seconds (None: never). It cannot be restarted.

    `on_result` receives the corruptions that each scrub found.
    """

    def __init__(self, directory: Path, interval: float | None, on_result: Callable[[Corruptions], None]) -> None:
        self._directory = directory
        self._interval = interval
        self._on_result = on_result
        super().__init__("scrub")
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the thread. A new log's first scrub is due after one interval."""
        if self._interval is not None:
            super().start()

    def stop(self) -> None:
        """Stop the thread. A scrub in progress is aborted, and starts over when the node next starts."""
        self._stopping.set()
        process = self._process
        if process is not None:
            process.kill()
        super().stop()

    @property
    def last(self) -> int | None:
        """When the last scrub finished, in Unix seconds; None if unknown."""
        try:
            return int((self._directory / FILE).read_text())
        except OSError, ValueError:
            return None

    def _run(self) -> None:
        wait = 0.0
        while not self._stopping.wait(wait):
            left = self._seconds_until_due()
            wait = min(left, _POLL_INTERVAL)
            if left <= 0:
                wait = 0.0 if self._scrub() else _RETRY_SECONDS

    def _seconds_until_due(self) -> float:
        """Return the seconds until the next scrub. A new log counts from now; a time in the future means due now."""
        if self.last is None:
            self._record_time()
        last = self.last
        now = time.time()
        return 0.0 if last is None or last > now + 1 or self._interval is None else last + self._interval - now

    def _record_time(self) -> None:
        try:
            (self._directory / FILE).write_text(f"{time.time():.0f}\n")
        except OSError as error:
            logger.warning("cannot record the time of the last scrub: %s", error)

    def _scrub(self) -> bool:
        """Run one scrub and return whether it finished."""
        command = [sys.executable, "-m", "kingbus_node.store.verify", str(self._directory), str(RATE)]
        line = b""
        try:
            with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
                self._process = process
                if self._stopping.is_set():
                    process.kill()
                for output in process.stdout or ():
                    line = output
        except OSError as error:
            logger.warning("cannot run the log scrub; retrying in an hour: %s", error)
            return False
        if process.returncode:
            if not self._stopping.is_set():
                logger.warning("the log scrub exited with code %d; retrying in an hour", process.returncode)
            return False
        report = json.loads(line)
        corruptions = report["damages"]
        logger.info("log scrub finished: verified %d bytes, found %d problem(s)", report["bytes"], len(corruptions))
        self._record_time()
        self._on_result(corruptions)
        return True
