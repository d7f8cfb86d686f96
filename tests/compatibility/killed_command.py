"""Runs the CLI of a release, and kills it once it has sent a certain statement to a server.

    PYTHONPATH=RELEASE python killed_command.py PATTERN ARGUMENTS...

Each line of PATTERN is a regular expression. The command is killed once all of them have matched, in their order.

It is a program of its own, because one process cannot import two versions of Kingbus.
"""

import os
import re
import signal
import sys

import kingbus_node
from kingbus_node.cli.app import main

try:
    from kingbus_node.provision.session import Session
except ModuleNotFoundError:  # after ba3d801
    from kingbus_node.dbserver.dba.session import DbaSession as Session


def kill_after(pattern: str) -> None:
    run, awaited = Session.run, pattern.splitlines()

    def run_singly(session: Session, *batch: str, **options: float) -> None:
        for statement in batch:
            run(session, statement, **options)
            if re.search(awaited[0], statement):
                del awaited[0]
            if not awaited:
                os.killpg(0, signal.SIGKILL)

    Session.run = run_singly


if __name__ == "__main__":
    assert kingbus_node.__file__.startswith(os.environ["PYTHONPATH"]), kingbus_node.__file__
    os.setsid()  # the command's children die with it, and the test does not
    kill_after(sys.argv[1])
    main(sys.argv[2:])
