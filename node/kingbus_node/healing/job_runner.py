"""The core process's side of a `util.job_process`."""

from abc import ABC, abstractmethod
from typing import Final

from kingbus_node.dbserver.errors import ServerError
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.util import runtime
from kingbus_node.util.children import ChildProcess
from kingbus_node.util.control import ControlSocket
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.job_process import JobOwner

_WATCH_INTERVAL: Final = 0.02
_EXIT_TIMEOUT: Final = 5.0


class JobRunner(ABC):
    """Runs a job's process once. It is that process's `Parent` and `JobOwner`, and implements the job's `requests`."""

    def __init__(self, requests: type) -> None:
        self._requests = requests
        self._exited = runtime.Event()

    @abstractmethod
    def _must_end(self) -> bool:
        """Return whether the job is no longer wanted. Once that is true, it stays so."""

    def _run_process(self, name: str, module: str, task: object) -> None:
        """Return when the process has ended, by itself or because it must."""
        process = ChildProcess(name, module, task, self)
        process.start()
        try:
            while not self._must_end() and not self._exited.wait(_WATCH_INTERVAL):
                pass
        finally:
            process.stop()
            process.join(runtime.monotonic() + _EXIT_TIMEOUT)

    def child_ready(self, _child: ChildProcess, control: ControlSocket) -> None:
        control.serve({JobOwner: self, self._requests: self}, (CommandRejected, ConsensusError, ServerError, OSError))

    def child_exited(self, child: ChildProcess) -> None:
        child.stop()  # the healer decides whether there is another attempt
        self._exited.set()

    def confirm(self) -> None:
        if self._must_end():
            raise CommandRejected("the job was interrupted")
