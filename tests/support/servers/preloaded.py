"""Starts nodes and commands by forking a process that has already imported their code.

Imports are most of what a start costs, and the suite starts thousands of processes. A fork is still a process of its
own that runs the real command line. Only its `/proc` entry and its resident memory differ: tests that look at those
carry the marker `exec_nodes`. What runs in a shell, as the manual's commands do, starts a new interpreter.
"""

from __future__ import annotations

import atexit
import gc
import multiprocessing
import multiprocessing.connection
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from kingbus_node.demo.waiting import wait_until
from support.paths import ROOT
from support.servers.spare_child import fork_spare, run_module

_KINGBUS = [sys.executable, "-m", "kingbus_node.cli"]
_SERVE_PROCESS = "kingbus_node.serve.worker"
_FILES = (path.relative_to(ROOT / "node") for path in (ROOT / "node" / "kingbus_node").rglob("[a-z]*.py"))
_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload(sorted(".".join(path.with_suffix("").parts) for path in _FILES))
_POLLING = threading.Lock()  # multiprocessing reports a wrong exit code if two threads poll at once


def _read_at_start(environment):
    return {
        name: value for name, value in environment.items() if name.startswith(("PYTHON", "LANG", "LC_", "LD_", "SSL_"))
    }


_READ_AT_START = _read_at_start(os.environ)


def can_fork(command, environment):
    """Return whether a fork behaves like this command. A wrapper, or another PYTHONPATH or locale, does not."""
    return list(command[:3]) == _KINGBUS and _read_at_start(environment) == _READ_AT_START


def run(command, environment, cwd, timeout):
    """Like `subprocess.run` without input, and with the output captured as bytes."""
    with tempfile.NamedTemporaryFile() as output, tempfile.NamedTemporaryFile() as errors:
        process = Forked(command, environment, output.name, errors.name, cwd)
        try:
            return subprocess.CompletedProcess(command, process.wait(timeout), output.read(), errors.read())
        finally:
            process.kill()


class Forked:
    """Runs `python -m MODULE ARGUMENTS` in a session of its own. Offers the part of `subprocess.Popen` we need."""

    def __init__(self, command, environment, log, errors=None, cwd=None):
        self._command = command
        arguments = list(map(os.fspath, command[2:])), dict(environment), log, errors or log, cwd or Path.cwd()
        self._process = _CONTEXT.Process(target=_run, args=arguments, daemon=True)
        with _POLLING:
            self._process.start()
        self.pid = self._process.pid
        # Tests send signals to its process group.
        wait_until(lambda: self.poll() is not None or self._has_session(), 60, "its session", interval=0.002)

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


def _run(arguments, environment, output, errors, cwd):
    gc.freeze()  # a collection would copy every page that is shared with the fork server
    for number, path in enumerate((os.devnull, output, errors)):
        with Path(path).open("ab" if number else "rb") as file:
            os.dup2(file.fileno(), number)
    os.environ.clear()
    os.environ.update({name: os.fspath(value) for name, value in environment.items()})
    time.tzset()
    tempfile.tempdir = None
    os.chdir(cwd)
    os.setsid()
    if arguments[1:2] == ["node"]:
        fork_spare(_SERVE_PROCESS)
    try:
        run_module(arguments)
    finally:
        atexit._run_exitfuncs()  # multiprocessing skips them
