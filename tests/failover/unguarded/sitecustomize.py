"""Disables a guard in a node, or pauses it at a chosen point. Python imports this module at startup if its directory is
in PYTHONPATH.

``FAILOVER_UNGUARDED=lease``: statements that make a server writable have no deadline.
``FAILOVER_UNGUARDED=together``: MariaDB's clients are killed in the wrong order.
``FAILOVER_UNGUARDED=looks``: each poll arrives just too late for the round that records polls.
``FAILOVER_PAUSE=FILE``: if FILE exists, a process that is about to make a server writable deletes it and pauses.
``FAILOVER_PAUSE_AT=TEXT``: it pauses before the statement with this text instead.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

WHAT, PAUSE = os.environ.get("FAILOVER_UNGUARDED", ""), os.environ.get("FAILOVER_PAUSE", "")
PAUSE_AT = os.environ.get("FAILOVER_PAUSE_AT", "read_only = 0")
MODULES = "kingbus_node.failover.managed", "kingbus_node.source.connection", "kingbus_node.failover.reconciler"


class Changed(MetaPathFinder):
    """An import hook that patches one module."""

    def find_spec(self, name: str, path: object = None, _target: object = None) -> ModuleSpec | None:
        """Return a patching spec for that module, and None for all others."""
        spec = PathFinder.find_spec(name, path) if name in MODULES else None  # type: ignore[arg-type]
        if spec is not None and spec.loader is not None:
            spec.loader = Changing(spec.loader)
        return spec


class Changing(Loader):
    """A loader that patches the module after loading it."""

    def __init__(self, loader: Loader) -> None:
        self._loader = loader

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return self._loader.create_module(spec)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        if WHAT == "together" and hasattr(module, "_ACKNOWLEDGEMENT"):
            vars(module)["_ACKNOWLEDGEMENT"] = "nobody's state"
            send_waiting_first(module.SERVERS["mariadb"])
        if WHAT == "looks" and module.__name__ == MODULES[2]:
            module.Minding.note_servers = lambda *_: None
        if module.__name__ == MODULES[1]:
            change(module.SourceConnection)


def send_waiting_first(server: type) -> None:
    """Kill the sessions one by one, starting with the semi-sync waiters that block the others."""
    before = vars(server)["_kill"]

    def kill(self: object, sessions: list[object], until: float) -> None:
        for one in sorted(sessions, key=lambda one: "semi-sync ACK" not in one.state):  # type: ignore[attr-defined]
            before(self, [one], until)
            time.sleep(0.05)

    server._kill = kill  # type: ignore[attr-defined]


def change(connection: type) -> None:
    """Patch the function that sends a batch of statements to a server."""
    before = vars(connection)["run"]

    def run(self: object, statements: list[str]) -> None:
        if any(PAUSE_AT in one for one in statements) and PAUSE and Path(PAUSE).exists():
            Path(PAUSE).unlink()
            os.kill(os.getpid(), signal.SIGSTOP)
            time.sleep(0.5)  # the process stops a moment later
        before(self, [one for one in statements if WHAT != "lease" or "too late" not in one])

    connection.run = run  # type: ignore[attr-defined]


sys.meta_path.insert(0, Changed())
