"""Runs the model reader as a client, with each way of starting and of introducing itself."""

import sys
from pathlib import Path

from clients.followers import By, Follower

_TESTS = Path(__file__).parents[2]


class ModelFollower(Follower):
    """Sends no connection attributes, and does not register."""

    name = "the model reader"
    starts = (By.GTID,)
    reads_compressed = True
    _introduction = ""

    def _build(self):
        return ("env", f"PYTHONPATH={_TESTS}", sys.executable, "-m", "stress.switches.model"), ""

    def _write_settings(self, text):
        return super()._write_settings(text + self._introduction)


class NamedModelFollower(ModelFollower):
    """Names a library that nobody knows, and registers."""

    name = "the model reader with a name"
    starts = (By.POSITION,)
    _introduction = "library=unheard-of\nregisters=true\n"


class RegisteredModelFollower(ModelFollower):
    """Registers without any connection attributes."""

    name = "the model reader that registers"
    starts = (By.GTID, By.POSITION)
    _introduction = "registers=true\n"
