"""Stands in for `kingbus`: has the fork server run a job, and executes the real program for anything else.

It imports only what is built into the interpreter, because its own start is what remains of a command's cost.
"""

# ruff: noqa: I002, PTH109, PTH120, PTH208 - each further import adds to that cost

import _signal
import _socket
import marshal
import os
import sys

JOBS = (
    *("archive", "backup", "binlogs", "candidates", "certs", "config"),
    *("passwords", "replicas", "restore", "setup", "source", "users"),
)


def is_plain_job():
    has_other_files = len(os.listdir("/proc/self/fd")) > 4  # the fourth is the listing's own
    return len(sys.argv) > 1 and sys.argv[1] in JOBS and not has_other_files and not any(map(os.isatty, range(3)))


def forward_signals(send):
    def forward(number, _frame):
        try:
            send(number)
        except ProcessLookupError:
            return

    for number in (_signal.SIGINT, _signal.SIGTERM):
        _signal.signal(number, forward)


def receive_number(server):
    return int.from_bytes(server.recv(4, _socket.MSG_WAITALL) or sys.exit("the fork server has failed"), signed=True)


def run_job():
    """Run the command in the fork server and exit as it does. Return if the server declines it."""
    server = _socket.socket(_socket.AF_UNIX)
    server.connect(f"{os.path.dirname(sys.argv[0])}/socket")
    os.umask(umask := os.umask(0))
    request = marshal.dumps((sys.argv[1:], dict(os.environ), os.getcwd(), umask))
    streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
    server.sendmsg([len(request).to_bytes(4)], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
    server.sendall(request)
    if not (pid := receive_number(server)):
        return
    forward_signals(lambda number: os.kill(pid, number))
    code = receive_number(server)
    if os.fork() == 0:  # represents, in the caller's process group, the nodes that the command has left running
        os.closerange(0, 3)
        forward_signals(lambda number: os.killpg(pid, number))
        server.recv(1)
        os._exit(0)
    if code < 0:
        if code != -_signal.SIGKILL:
            _signal.signal(-code, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


if is_plain_job():
    run_job()
os.execv(sys.executable, [sys.executable, f"{os.path.dirname(sys.executable)}/kingbus", *sys.argv[1:]])
