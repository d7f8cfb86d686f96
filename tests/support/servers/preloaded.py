"""Starts nodes by forking a process that has already imported their code.

Imports are most of what a node's start costs, and the suite starts several hundred. A forked node is still a process
of its own that runs the real command line, and so is its first serve process. Only their `/proc` entries and their
resident memory differ: tests that look at those carry the marker `exec_nodes`.
"""

from __future__ import annotations

import gc
import multiprocessing
import multiprocessing.connection
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

from kingbus_node.demo.waiting import wait_until
from support.servers.spare_child import fork_spare, run_module

_PYTHON = [sys.executable, "-m"]
_SERVE_PROCESS = "kingbus_node.serve.worker"
_PYTHONPATH = os.environ.get("PYTHONPATH")
_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload(["kingbus_node.cli", "kingbus_node.node", "kingbus_node.util.pki", _SERVE_PROCESS])
_POLLING = threading.Lock()  # multiprocessing reports a wrong exit code if two threads poll at once


def can_fork(command, environment):
    """Return whether a fork behaves like this command. A wrapper or another PYTHONPATH needs a new interpreter."""
    return command[:2] == _PYTHON and environment.get("PYTHONPATH") == _PYTHONPATH


class Forked:
    """Runs `python -m MODULE ARGUMENTS` in a session of its own. Offers the part of `subprocess.Popen` we need."""

    def __init__(self, command, environment, log):
        self._command = command
        self._process = _CONTEXT.Process(target=_run, args=(command[2:], dict(environment), str(log)), daemon=True)
        with _POLLING:
            self._process.start()
        self.pid = self._process.pid
        # Tests send signals to its process group.
        wait_until(lambda: self.poll() is not None or self._has_session(), 60, "the node's session", interval=0.002)

    def _has_session(self):
        try:
            return os.getsid(self.pid) == self.pid
        except ProcessLookupError:
            return False

    def poll(self):
        with _POLLING:
            return self._process.exitcode

    def wait(self, timeout=None):
        if self.poll() is None and not multiprocessing.connection.wait([self._process.sentinel], timeout):
            raise subprocess.TimeoutExpired(self._command, timeout)
        return self.poll()

    def send_signal(self, number):
        if self.poll() is None:
            try:
                os.kill(self.pid, number)
            except ProcessLookupError:  # it has ended, and the fork server is about to say so
                return

    def kill(self):
        self.send_signal(signal.SIGKILL)


def _run(arguments, environment, log):
    gc.freeze()  # a collection would copy every page that is shared with the fork server
    output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.close(output)
    os.environ.clear()
    os.environ.update(environment)
    os.setsid()
    # Tests expect the archive process to be up when the node is ready, so there the serve process gets no head start.
    if "\narchive:" not in "\n" + Path(arguments[-1]).read_text():
        fork_spare(_SERVE_PROCESS)
    run_module(arguments)
