"""Stands in for the program `kingbus`: has a fork server run the command, passes signals on, and exits as it does.

It starts in milliseconds because it imports next to nothing.
"""

# ruff: noqa: PTH109, PTH208 - pathlib is slow to import

import _signal
import _socket
import marshal
import os
import sys

CLI = "kingbus_node.cli"
_READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG")


def interpreter_settings(environment):
    """Return the variables that only a new interpreter would obey."""
    return tuple(sorted(item for item in environment.items() if item[0].startswith(_READ_AT_START)))


def request(address, arguments, environment, descriptors, umask):
    """Ask for a fork, and return the connection and the fork's process id. `descriptors`: ours, by its number there."""
    connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    connection.connect(address)
    message = {
        "arguments": list(arguments),
        "environment": dict(environment),
        "descriptors": list(descriptors),
        "directory": os.getcwd(),
        "umask": umask,
    }
    rights = b"".join(one.to_bytes(4, sys.byteorder) for one in descriptors.values())
    connection.sendmsg([marshal.dumps(message)], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, rights)])
    return connection, int(connection.recv(32))


def main(python, address, settings):
    arguments = [CLI, *sys.argv[1:]]
    if interpreter_settings(os.environ) != settings:
        os.execv(python, [python, "-m", *arguments])
    inherited = [int(name) for name in os.listdir("/proc/self/fd") if os.path.lexists(f"/proc/self/fd/{name}")]
    passed_on = (_signal.SIGINT, _signal.SIGTERM, _signal.SIGHUP)
    _signal.pthread_sigmask(_signal.SIG_BLOCK, passed_on)
    connection, pid = request(address, arguments, os.environ, {one: one for one in inherited}, os.umask(0))

    def pass_on(number, _frame):
        try:
            os.kill(pid, number)
        except ProcessLookupError:  # its exit code is on the way
            return

    for number in passed_on:
        _signal.signal(number, pass_on)
    _signal.pthread_sigmask(_signal.SIG_UNBLOCK, passed_on)
    if (code := int(connection.recv(32))) < 0:
        for number in (*passed_on, _signal.SIGPIPE):
            _signal.signal(number, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)
