"""Runs Kingbus commands that are killed at random moments, and then run again."""

import copy
import os
import random
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress

from kingbus_node.demo.dba import Dba
from kingbus_node.demo.waiting import wait_until
from support.forking.client import through_launcher

_TIMEOUT = 120


class Commands:
    """Runs commands, and kills them at random moments first."""

    def __init__(self, dba: Dba, rng: random.Random, kills: Sequence[int]) -> None:
        """`kills` are the numbers from which each command draws how often it is killed."""
        self._dba = copy.copy(dba)
        if not any(kills):  # the children of a killed command must run on, and those of a fork would end with it
            self._dba.program = through_launcher(dba.program)
        self._rng = rng
        self._kills = kills
        self._longest: dict[str, float] = {}
        self.kills: Counter[str] = Counter()
        """The signals that reached a running command, by command and signal."""
        self.transcript = ""
        """The output of all runs of the last command."""
        self.exit_code = 0
        """The exit code of its last run."""

    def run(self, arguments: list[str], name: str = "", exit_codes: Collection[int] = (0,)) -> str:
        """Run a command until it has ended without a signal, with one of `exit_codes`. Return its standard output.

        Commands with the same `name`, by default their first word, are expected to take about equally long.
        """
        name, groups, transcript = name or arguments[0], [], ""
        # The first run of each command is not killed: it shows how long one takes.
        for kills_left in reversed(range(self._rng.choice(self._kills) + 1 if name in self._longest else 1)):
            output, errors = (self._dba.directory / f"{stream}-{kills_left}" for stream in ("stdout", "stderr"))
            with output.open("w") as stdout, errors.open("w") as stderr:
                process, started = self._dba.start(arguments, stdout, stderr), time.monotonic()
            groups.append(process.pid)
            try:
                sent = self._kill_later(process, name) if kills_left else ""
                process.wait(_TIMEOUT)
            except subprocess.TimeoutExpired:
                sent = ""
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
            took = time.monotonic() - started
            transcript += f"\n--- {sent or 'no signal'}, exit code {process.wait()} after {took:.2f} s\n"
            transcript += errors.read_text() + output.read_text()
            assert sent or process.returncode in exit_codes, f"kingbus {' '.join(arguments)}{transcript}"
            if not sent:
                self._longest[name] = max(took, 0.9 * self._longest.get(name, 0))
        self.transcript, self.exit_code = transcript, process.returncode
        wait_until(lambda: not any(map(_is_running, groups)), _TIMEOUT, f"the children of {name} to end")
        return output.read_text()

    def _kill_later(self, process: subprocess.Popen[str], name: str) -> str:
        """Send a signal at a random moment of a usual run. Return its name, or '' if the command ended before."""
        with suppress(subprocess.TimeoutExpired):
            process.wait(self._longest[name] * self._rng.uniform(0.15, 1))  # the start is spent on imports
            return ""
        number = self._rng.choice((signal.SIGKILL, signal.SIGINT))
        # Ctrl-C reaches the whole group. The OOM killer ends one process, whose children then run on.
        (os.killpg if number is signal.SIGINT else os.kill)(process.pid, number)
        self.kills[f"{name} {number.name}"] += 1
        return number.name


def _is_running(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True
