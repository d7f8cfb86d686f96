"""Forks a child before its parent has threads, and gives it to the `subprocess.Popen` that would have started it."""

from __future__ import annotations

import fcntl
import json
import os
import runpy
import socket
import subprocess
import sys
import traceback


def run_module(arguments):
    """Do what `python -m ARGUMENTS` does."""
    sys.argv = arguments
    sys.modules.pop(arguments[0], None)  # runpy warns of a module that is imported already
    runpy.run_module(arguments[0], run_name="__main__", alter_sys=True)


def fork_spare(module):
    """Use a fork of this process for its first `python -m MODULE`, which may pass `stdin` and `pass_fds`."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    if (pid := os.fork()) == 0:
        try:
            _wait_and_run(module, theirs)
        except Exception:  # noqa: BLE001 - as the interpreter does
            traceback.print_exc()
        finally:
            os._exit(1)
    theirs.close()
    spares = {(sys.executable, "-m", module): pid}

    class Popen(subprocess.Popen):
        def __init__(self, args, *rest, **options):
            self._spare = spares.pop(tuple(args), None)
            if self._spare is not None:
                with ours:
                    fds = list(options["pass_fds"])
                    socket.send_fds(ours, [json.dumps([0, *fds]).encode()], [options["stdin"], *fds])
            super().__init__(args, *rest, **options)

        def _execute_child(self, *arguments):
            if self._spare is None:
                super()._execute_child(*arguments)
            else:
                self.pid, self._child_created = self._spare, True

    subprocess.Popen = Popen


def _wait_and_run(module, channel):
    os.closerange(3, channel.fileno())
    os.closerange(channel.fileno() + 1, os.sysconf("SC_OPEN_MAX"))
    with channel:
        message, received, _, _ = socket.recv_fds(channel, 1024, 16)
    if not message:  # the parent has ended
        return
    numbers = json.loads(message)
    aside = [fcntl.fcntl(fd, fcntl.F_DUPFD, max(numbers) + 1) for fd in received]
    for fd in received:
        os.close(fd)
    for fd, number in zip(aside, numbers, strict=True):
        os.dup2(fd, number)
        os.close(fd)
    run_module([module])
