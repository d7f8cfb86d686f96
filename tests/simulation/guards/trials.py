"""Looks for a test or a seed that fails without a guard. Only one that triggers the guard can, so only those run."""

import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

_SLOWDOWN = 10  # a trial hangs once it has used this many times its usual CPU time, and one second more
_QUICK = 0.05  # seconds of CPU time, within which a unit test ends
_TIMEOUT = 120  # seconds, for one that hangs without using the CPU


@dataclass(frozen=True)
class Trial:
    """A test or a seed, and what it does while all guards are on."""

    name: str
    passes: Callable[[], bool]
    seconds: float  # of CPU time
    triggered: Counter


class Verdict(StrEnum):
    FAILS = "fails"
    HANGS = "hangs"
    PASSES = "all pass"
    OUT_OF_TIME = "none fails in time"
    NOT_TRIGGERED = "never triggered"

    @property
    def is_noticed(self):
        return self in (Verdict.FAILS, Verdict.HANGS)


def measure(switches, name, passes):
    """Run a trial with all guards on. Return None if it fails even so."""
    switches.triggered = Counter()
    started = time.process_time()
    if not passes():
        return None
    return Trial(name, passes, time.process_time() - started, switches.triggered.copy())


def judge(switches, guard, trials, seconds, favorite=""):
    """Return the verdict on a guard, and the name of the trial that has noticed its removal, or ''.

    The trial named `favorite` runs first, then the quick ones, and then those that trigger the guard most often for
    their cost, up to a total of `seconds`.
    """
    relevant = [trial for trial in trials if guard.name in trial.triggered]
    if not relevant:
        return Verdict.NOT_TRIGGERED, ""
    relevant.sort(
        key=lambda trial: (trial.name != favorite, trial.seconds > _QUICK, trial.seconds / trial.triggered[guard.name])
    )
    chosen = []
    for trial in relevant:
        if seconds > 0:
            chosen.append(trial)
            seconds -= trial.seconds
    passed, status = _run_in_child(switches, guard, chosen)
    if passed < len(chosen):
        return Verdict.HANGS if os.WIFSIGNALED(status) else Verdict.FAILS, chosen[passed].name
    return Verdict.PASSES if passed == len(relevant) else Verdict.OUT_OF_TIME, ""


def _run_in_child(switches, guard, trials):
    """Run the trials without a guard until one fails. Return how many have passed, and the child's exit status."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            switches.removed = guard.name
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            for trial in trials:
                signal.setitimer(signal.ITIMER_PROF, 1 + _SLOWDOWN * trial.seconds)
                signal.alarm(_TIMEOUT)
                if not trial.passes():
                    break
                os.write(writer, b".")
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        passed = len(pipe.read())
    return passed, os.waitpid(child, 0)[1]
