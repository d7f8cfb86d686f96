"""The init process of a node's PID namespace. It reaps orphans; when it exits, all of the node's processes die."""

import contextlib
import os
import signal


def main() -> None:
    """Reap children forever."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    while True:
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        signal.sigwait({signal.SIGCHLD})


if __name__ == "__main__":
    main()
