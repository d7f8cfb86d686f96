"""Imports the jobs once, and runs each client's command in a fork. It ends when its standard input is closed."""

from __future__ import annotations

import contextlib
import importlib
import io
import marshal
import os
import pkgutil
import select
import signal
import socket
import sys
import tempfile
import time

from kingbus_node import cli, jobs
from kingbus_node.util.startup import loading_modules

# A fork waits about as long as its imports would take on an idle machine. Otherwise it overtakes what the test has set
# in motion, above all the next upload to the archive.
_START_SECONDS = 0.4
_ARCHIVE_READER_START_SECONDS = 1.0
_ARCHIVE_READERS = ("archive", "backup", "binlogs", "restore")


def read_at_start(environment):
    """Return the variables that an interpreter or its libraries read only once."""
    prefixes = ("PYTHON", "LANG", "LC_", "TZ", "LD_", "OPENSSL", "SSL_")
    return {name: value for name, value in environment.items() if name.startswith(prefixes)}


def accept_in_fork(listener):
    """Return a client's connection, in a new process for each."""
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        client, _ = listener.accept()
        if os.fork() == 0:
            listener.close()
            return client
        client.close()
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
    os._exit(0)


def supervise(client, pid):
    """Report the command's pid and exit code. Kill its process group if the client goes before that group has."""

    def is_client_gone():
        return bool(select.select([client], [], [], 0.1)[0])

    with contextlib.suppress(ProcessLookupError):
        with contextlib.suppress(ConnectionError):
            client.sendall(pid.to_bytes(4))
            if client not in select.select([client, os.pidfd_open(pid)], [], [])[0]:
                client.sendall(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]).to_bytes(4, signed=True))
                os.killpg(pid, 0)
                while not is_client_gone():
                    os.killpg(pid, 0)
        os.killpg(pid, signal.SIGKILL)


def adopt_streams(streams):
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(streams[number], number)
        os.close(streams[number])
        old = getattr(sys, name)  # it remembers what kind of file it had
        file = os.fdopen(number, "wb" if number else "rb", 0 if number and old.write_through else -1, closefd=False)
        new = io.TextIOWrapper(file, old.encoding, old.errors, "\n", name == "stderr", old.write_through)
        setattr(sys, name, new)


def serve(listener):
    client = accept_in_fork(listener)
    size, streams, _, _ = socket.recv_fds(client, 4, 3)
    arguments, environment, directory, umask = marshal.loads(client.recv(int.from_bytes(size), socket.MSG_WAITALL))
    if read_at_start(environment) != read_at_start(os.environ):
        client.sendall(bytes(4))
        os._exit(0)
    os.setsid()
    time.sleep(_ARCHIVE_READER_START_SECONDS if arguments[0] in _ARCHIVE_READERS else _START_SECONDS)
    if pid := os.fork():
        os.setpgid(pid, pid)
        for stream in streams:
            os.close(stream)
        supervise(client, pid)
        os._exit(0)
    os.setpgid(0, 0)  # both do it, so that it is done before either goes on
    client.close()
    adopt_streams(streams)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    os.umask(umask)
    tempfile.tempdir = None
    sys.argv = ["kingbus", *arguments]
    cli.main(prog_name="kingbus")


with loading_modules():
    for package in (cli, jobs):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
serve(socket.socket(fileno=int(sys.argv[1])))
