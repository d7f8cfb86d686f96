"""Runs Python code as on macOS: without the calls, constants and files that only Linux has.

python not_linux.py CODE [ARGUMENT...]
"""

import ctypes
import importlib
import os
import re
import sys

LINUX_ONLY = {
    "os": r"eventfd.*|EFD_.*|memfd_create|MFD_.*|pidfd_open|fdatasync|posix_fa.*|POSIX_FADV_.*|sched_[gs]etaffinity|"
    r"pipe2|splice|copy_file_range|getrandom|waitid|.*xattr|timerfd.*|RWF_.*|O_(DIRECT|TMPFILE|PATH|NOATIME)",
    "select": r"epoll|EPOLL.*|POLLRDHUP",
    "socket": r"TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|INFO)|MSG_(MORE|NOSIGNAL|CMSG_CLOEXEC)|SO_PEERCRED|"
    r"SOCK_(CLOEXEC|NONBLOCK)",
    "fcntl": r"F_[GS]ETPIPE_SZ|F_.*SEAL.*",
    "mmap": r"MADV_.*HUGEPAGE|MAP_POPULATE",
    "resource": r"prlimit|RUSAGE_THREAD",
    "signal": r"pidfd_send_signal|sigtimedwait|sigwaitinfo",
    "time": r"CLOCK_BOOTTIME",
}
PYTHON = (sys.executable, "-P", __file__)
KINGBUS = (*PYTHON, "from kingbus_node.cli import main; main(prog_name='kingbus')")


class _Library(ctypes.CDLL):
    def __getitem__(self, name):
        if name in ("memfd_create", "mallopt", "prctl"):
            raise AttributeError(name)
        return super().__getitem__(name)


def _hide_proc(event, arguments):
    if event in ("open", "os.symlink", "subprocess.Popen") and "/proc/" in str(arguments[:2]):
        raise FileNotFoundError("this system has no /proc")


if __name__ == "__main__":
    for module_name, pattern in LINUX_ONLY.items():
        module = importlib.import_module(module_name)
        for removed in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, removed)
    system = os.uname_result(("Darwin", *os.uname()[1:]))
    os.uname = lambda: system
    ctypes.CDLL = _Library
    sys.addaudithook(_hide_proc)
    exec(sys.argv.pop(1), {})
