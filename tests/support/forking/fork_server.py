"""Imports Kingbus, and then runs `python -m MODULE ARGUMENTS` in a fork for each connection to its socket.

This is a script that imports no test code, so that PYTHONPATH can choose a release. It ends with its standard input.
A client sends one request (see `launcher.request`), and receives the fork's process id and later its exit code. If the
client disconnects before that, the fork's process group is killed.
"""

import atexit
import contextlib
import fcntl
import gc
import importlib
import marshal
import os
import pkgutil
import runpy
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path

_NOT_IMPORTED = ("kingbus_node.demo", "kingbus_node.cli.kubectl", "kingbus_node.cli.__main__")
_CHILDREN = ("kingbus_node.serve.worker", "kingbus_node.archive.worker")
_COMPARISON = "kingbus_node.jobs.copies.verify.automatic"  # for the first one, if this node leads


def import_kingbus():
    gc.disable()
    package = importlib.import_module("kingbus_node")
    for module in pkgutil.walk_packages(package.__path__, "kingbus_node."):
        if not module.name.startswith(_NOT_IMPORTED):
            importlib.import_module(module.name)
    gc.freeze()  # a collection in a fork would copy every page that it shares with this process
    gc.enable()


def serve(listener):
    """Fork for each connection. Returns only in a fork, with its request and the file descriptors of that."""
    clients = {}  # by the process id of their fork
    wakeup, signalled = socket.socketpair()
    signalled.setblocking(False)
    signal.set_wakeup_fd(signalled.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    selector = selectors.PollSelector()
    for source in (sys.stdin, wakeup, listener):
        selector.register(source, selectors.EVENT_READ)

    def reap(pid, options):
        ended, status = os.waitpid(pid, options)
        if ended:
            selector.unregister(clients[pid])
            with clients.pop(pid) as client, contextlib.suppress(ConnectionError):
                client.send(b"%d" % os.waitstatus_to_exitcode(status))

    while True:
        ready = [key.fileobj for key, _ in selector.select()]
        if wakeup in ready:
            wakeup.recv(4096)
        for pid, client in list(clients.items()):
            if is_abandoned := client in ready or sys.stdin in ready:
                os.kill(pid, signal.SIGKILL)
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(pid, signal.SIGKILL)
            reap(pid, 0 if is_abandoned else os.WNOHANG)
        if sys.stdin in ready:
            os._exit(0)
        if listener in ready:
            client, _ = listener.accept()
            message, descriptors, _, _ = socket.recv_fds(client, 1 << 20, 64)
            if (pid := os.fork()) == 0:
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                os.setsid()  # before the client knows the id: tests send signals to the process group
                client.send(b"%d" % os.getpid())
                for one in (listener, wakeup, signalled, client, *clients.values()):
                    one.close()
                return marshal.loads(message), descriptors
            for descriptor in descriptors:
                os.close(descriptor)
            clients[pid] = client
            selector.register(client, selectors.EVENT_READ)


def renumber(descriptors, numbers):
    """Give received file descriptors the numbers that they had in the sender."""
    aside = [fcntl.fcntl(one, fcntl.F_DUPFD, max(numbers) + 1) for one in descriptors]
    for one in descriptors:
        os.close(one)
    for one, number in zip(aside, numbers, strict=True):
        os.dup2(one, number)
        os.close(one)


def take_on(request, descriptors):
    """Give this fork what a new process would inherit from the client."""
    renumber(descriptors, request["descriptors"])
    os.chdir(request["directory"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    tempfile.tempdir = None
    signal.signal(signal.SIGINT, signal.default_int_handler)


def run_module(arguments):
    """Do what `python -m ARGUMENTS` does, and exit without freeing the modules, which would copy their pages."""
    sys.argv, code = arguments, 0
    if not hasattr(sys.modules.get(arguments[0]), "__path__"):
        sys.modules.pop(arguments[0], None)  # runpy warns of a module that is imported already
    try:
        runpy.run_module(arguments[0], run_name="__main__", alter_sys=True)
    except SystemExit as stop:
        code = stop.code or 0
    except BaseException:  # noqa: BLE001 - as the interpreter does
        code = traceback.format_exc().rstrip()
    if not isinstance(code, int):
        print(code, file=sys.stderr)
        code = 1
    threading._shutdown()
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)


def fork_children(modules):
    """Fork before there are threads, and give each fork to the `subprocess.Popen` that would start its module."""
    spares = {}
    for module in modules:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            if (pid := os.fork()) == 0:
                for channel in (ours, *(channel for _, channel in spares.values())):
                    channel.close()
                _await_start(module, theirs)
        spares[sys.executable, "-m", module] = pid, ours

    class Popen(subprocess.Popen):
        def __init__(self, args, *rest, **options):
            self._spare, channel = spares.pop(tuple(args), (None, None))
            if channel is not None:
                with channel:
                    passed = list(options.get("pass_fds", ()))
                    socket.send_fds(channel, [marshal.dumps([0, *passed])], [options["stdin"], *passed])
            super().__init__(args, *rest, **options)

        def _execute_child(self, *arguments):
            if self._spare is None:
                super()._execute_child(*arguments)
            else:
                self.pid, self._child_created = self._spare, True

    subprocess.Popen = Popen


def _await_start(module, channel):
    with channel:
        message, descriptors, _, _ = socket.recv_fds(channel, 1024, 16)
    if not message:  # the parent has ended
        os._exit(0)
    renumber(descriptors, marshal.loads(message))
    run_module([module])


def children_of(arguments):
    """Return the modules that a command starts as child processes. Tests count a node's, unless it has failover."""
    if "kingbus_node.util.children" not in sys.modules:  # the first releases start them in another way
        return ()
    if arguments[1:2] == ["restore"] or arguments[1:3] == ["backup", "verify"]:
        return _CHILDREN[:1]
    if arguments[1:3] != ["node", "--config"] or not (config := Path(arguments[-1])).is_file():
        return ()
    text = b"\n" + config.read_bytes()
    workers = _CHILDREN if b"\narchive:" in text else _CHILDREN[:1]
    return (*workers, _COMPARISON) if b"admin_user_file:" in text else workers


def main():
    listener = socket.socket(fileno=int(sys.argv[1]))
    import_kingbus()
    request, descriptors = serve(listener)
    take_on(request, descriptors)
    fork_children(children_of(request["arguments"]))
    run_module(request["arguments"])


if __name__ == "__main__":
    main()
