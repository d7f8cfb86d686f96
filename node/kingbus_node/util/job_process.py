"""A child process that does one job, for as long as the core process wants that. See `children` for the rest."""

import contextlib
import logging
import select
import threading
import time
from collections.abc import Callable
from typing import Final, Protocol

from kingbus_node.util.children import HEARTBEAT_SECONDS, Child
from kingbus_node.util.control import CallError, ControlClosedError, ControlSocket

logger = logging.getLogger(__name__)

CONFIRM_TIMEOUT: Final = 5.0
"""Seconds for the core process's answer. After that, another node may lead, and need the job's locks."""


class JobOwner(Protocol):
    """The core process."""

    def confirm(self) -> None:
        """Do nothing, unless the job must end."""


class JobChild:
    """The main object of the process. It answers the core process, while a thread does the `work`."""

    def __init__(self, name: str, core: ControlSocket, work: Callable[[], None]) -> None:
        self._name = name
        self._core = core
        self._work = work
        core.serve({Child: self})

    def run(self) -> int:
        threading.Thread(target=self._run_work, name=self._name, daemon=True).start()
        threading.Thread(target=self._watch_core, name="watch-core", daemon=True).start()
        poll = select.poll()
        poll.register(self._core, select.POLLIN)
        # The socket closes when the core process exits, or when another thread calls `stop`.
        with contextlib.suppress(ControlClosedError):
            while poll.poll():
                self._core.receive()
        return 0

    def stop(self) -> None:
        self._core.shutdown()

    def _watch_core(self) -> None:
        """End the process unless the core process still wants the job. The calls are also the heartbeats."""
        # The call fails if the core process refuses it, does not answer in time, or has gone.
        with contextlib.suppress(CallError):
            while True:
                time.sleep(HEARTBEAT_SECONDS / 2)
                self._core.call(CONFIRM_TIMEOUT, JobOwner.confirm)
        self.stop()

    def _run_work(self) -> None:
        try:
            self._work()
        except Exception:
            logger.exception("unexpected error in the %s process", self._name)
        finally:
            self.stop()
