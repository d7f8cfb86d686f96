"""Waiting for a shutdown signal."""

import signal
import subprocess
import sys

import pytest

# Another process sends the signal at a random point of a tight wait loop.
SIGNAL_AT_RANDOM_TIME = """
import os, random, signal, time
from kingbus_node.util.signals import catch_shutdown_signals

for _ in range(600):
    with catch_shutdown_signals() as stop:
        if (sender := os.fork()) == 0:
            time.sleep(random.uniform(0.001, 0.003))
            os.kill(os.getppid(), signal.SIGTERM)
            os._exit(0)
        while not stop.wait(0.000001):
            pass
        os.waitpid(sender, 0)
        assert stop.wait(60), "a signal stays recorded"
print("each time")
"""

SIGNAL_TWICE = """
import os, signal, sys
from kingbus_node.util.signals import catch_shutdown_signals

with catch_shutdown_signals() as stop:
    assert not stop.wait(0)
    os.kill(os.getpid(), signal.SIGTERM)
    assert stop.wait(60)
    os.kill(os.getpid(), int(sys.argv[1]))
    stop.wait(60)
print("still here")
"""


def run(script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", script, *arguments], capture_output=True, text=True, timeout=120)


def test_signal_at_any_time_ends_the_wait() -> None:
    done = run(SIGNAL_AT_RANDOM_TIME)
    assert (done.returncode, done.stdout, done.stderr) == (0, "each time\n", "")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_second_signal_ends_the_process(number: signal.Signals) -> None:
    done = run(SIGNAL_TWICE, str(int(number)))
    assert (done.returncode, done.stdout) == (128 + number, "")
