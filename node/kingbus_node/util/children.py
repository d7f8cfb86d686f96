"""Runs a node's child processes: starts each, restarts it with backoff when it exits, and kills it when it hangs.

A child sends a heartbeat every second, and is killed after many seconds without a message. These are counted in waits
of a second each, not in elapsed time, so a pause of the host or of the core process does not count against the child.
A child exits as soon as the core process does.
"""

import contextlib
import logging
import os
import pickle
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn, Protocol

from kingbus_node.util import logging_setup
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.control import ControlClosedError, ControlSocket
from kingbus_node.util.startup import raise_open_file_limit
from kingbus_node.util.threads import Background

HEARTBEAT_SECONDS: Final = 1.0
_KILL_MISSES: Final = 20
_STARTUP_MISSES: Final = 300  # the limit until the first message: imports are slow when CPU is scarce
_MAX_QUEUED: Final = 10_000
_HEALTHY_SECONDS: Final = 30.0  # a run of this length resets the backoff
_REAP_SECONDS: Final = 1.0


class Child(Protocol):
    """The main object of a child process."""

    def run(self) -> int:
        """Receive messages and send heartbeats until the process should end. Return the exit code."""

    def stop(self) -> None:
        """Make `run` return soon."""


class Parent(Protocol):
    """The owner of a `ChildProcess`, whose thread calls these methods."""

    def child_ready(self, child: ChildProcess, control: ControlSocket, /) -> None:
        """Start to use a process that has sent its first message, and name the services for it in `control.serve`."""

    def child_exited(self, child: ChildProcess, /) -> None:
        """Forget a process, which may never have been ready."""


class ChildLogging:
    """The service by which every child follows the core process's log level."""

    def set_level(self, level: logging_setup.Level) -> None:
        logging_setup.set_level(level)


class ChildProcess(Background):
    """Keeps ``python -m MODULE`` running, with the channel as its standard input. The module calls `run_child`."""

    def __init__(self, name: str, module: str, settings: object, parent: Parent, fds: Sequence[int] = ()) -> None:
        """`name` is the kind of process, for the log. The process inherits `fds` and the logging setup.
        `settings` is pickled, and may have the paths of secret files, but no secrets.
        """
        self.missed = 0  # seconds since the process's last message
        self._name = name
        self._module = module
        self._settings = settings
        self._parent = parent
        self._fds = fds
        self._logger = logging.getLogger(type(parent).__module__)
        self._running: tuple[subprocess.Popen[bytes], ControlSocket] | None = None
        super().__init__(f"{name}-process")

    def stop(self) -> None:
        """Ask the process to stop, and do not restart it."""
        self._stopping.set()
        if (running := self._running) is not None:
            running[1].notify(Child.stop)

    def join(self, deadline: float) -> None:
        """After `stop`, wait for the process to exit. Kill it at `deadline`, in `time.monotonic` seconds."""
        if self._thread.is_alive():
            self._thread.join(deadline - time.monotonic())
        while self._thread.is_alive():
            self._kill("did not stop in time")
            self._thread.join(3 * _REAP_SECONDS)

    def _kill(self, reason: str) -> None:
        if (running := self._running) is not None:
            process, control = running
            self._logger.error("%s process %d %s; killing it", self._name, process.pid, reason)
            process.kill()
            control.shutdown()  # a process that is stuck in disk I/O does not close its end

    def _run(self) -> None:
        backoff = Backoff(0.1, 10.0)
        while True:
            started = time.monotonic()
            try:
                outcome = self._run_process()
            except OSError as error:
                outcome = f"cannot be started ({error})"
            if self._stopping.is_set():
                return
            if time.monotonic() - started >= _HEALTHY_SECONDS:
                backoff.reset()
            wait = backoff.next()
            self._logger.error("%s process %s; restarting it in %.1f s", self._name, outcome, wait)
            if self._stopping.wait(wait):
                return

    def _run_process(self) -> str:
        """Run one process until it exits, and describe its end."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs, contextlib.closing(ControlSocket(ours, self._name)) as control, select.epoll() as poll:
            log_setup = logging_setup.current
            ours.send(pickle.dumps((log_setup, self._settings)))
            ours.setblocking(False)
            # Edge-triggered, so that one registration also reports room for what other threads have queued.
            poll.register(ours, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
            process = subprocess.Popen([sys.executable, "-m", self._module], stdin=theirs.fileno(), pass_fds=self._fds)
            theirs.close()
            self._running = process, control
            if self._stopping.is_set():
                control.notify(Child.stop)
            with contextlib.suppress(ControlClosedError):
                self._watch(control, poll, log_setup[0])
        self._running = None
        self._parent.child_exited(self)
        for _ in range(2):
            with contextlib.suppress(subprocess.TimeoutExpired):
                code = process.wait(_REAP_SECONDS)
                return f"{process.pid} exited ({f'signal {-code}' if code < 0 else f'exit code {code}'})"
            process.kill()
        return f"{process.pid} was killed, but is stuck in disk I/O"  # `subprocess` reaps it at a later start

    def _watch(self, control: ControlSocket, poll: select.epoll, level: logging_setup.Level) -> NoReturn:
        """Exchange messages with the process. Raises `ControlClosedError` when it has exited or was killed."""
        ready = False
        self.missed = 0
        while True:
            self.missed = 0 if poll.poll(HEARTBEAT_SECONDS) else self.missed + 1
            control.flush()
            if not ready and (ready := control.receive()):
                self._parent.child_ready(self, control)
            while ready and control.receive():
                pass
            if ready and level != logging_setup.current[0]:
                control.notify(ChildLogging.set_level, level := logging_setup.current[0])
            if self.missed >= (_KILL_MISSES if ready else _STARTUP_MISSES) or control.queued > _MAX_QUEUED:
                self._kill("is not responding")


def run_child(create: Callable[[Any, ControlSocket], Child]) -> NoReturn:
    """Run the child's side of a `ChildProcess`, and exit. `create` gets the settings, and must send nothing."""
    for number in (signal.SIGINT, signal.SIGTERM):  # the core gets them too, and stops its children in its own order
        signal.signal(number, signal.SIG_IGN)
    sock = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)  # programs that this process starts must not inherit the channel
    log_setup, settings = pickle.loads(sock.recv(1 << 20))  # noqa: S301 - from the core process
    logging_setup.configure(*log_setup)
    raise_open_file_limit()
    control = ControlSocket(sock, "core")
    control.serve({ChildLogging: ChildLogging()})
    child = create(settings, control)
    control.heartbeat()
    code = child.run()
    logging.shutdown()
    os._exit(code)  # threads that wait for a client or for the object store must not delay the exit
