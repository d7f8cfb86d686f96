"""Nodes that lack a guard, or stop at a certain moment: Python imports a module of this name when it starts, if
PYTHONPATH has this folder. What it does is up to FAILOVER_UNGUARDED and FAILOVER_PAUSE.

``FAILOVER_UNGUARDED=lease``: a statement that opens a server means something however late it comes.
``FAILOVER_UNGUARDED=together``: a MariaDB's clients are sent away in the wrong order.
``FAILOVER_UNGUARDED=looks``: each look at a server comes just too late for the round in which looks are noted.
``FAILOVER_PAUSE=FILE``: the process that is about to open a server takes FILE away, if it is there, and stops.
``FAILOVER_PAUSE_AT=TEXT``: it does so before the statement with this text instead.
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
MODULES = "kingbus_node.source.managed", "kingbus_node.source.connection", "kingbus_node.leader.minding"


class Changed(MetaPathFinder):
    """Changes one module when it is imported."""

    def find_spec(self, name: str, path: object = None, _target: object = None) -> ModuleSpec | None:
        """None for all others."""
        spec = PathFinder.find_spec(name, path) if name in MODULES else None  # type: ignore[arg-type]
        if spec is not None and spec.loader is not None:
            spec.loader = Changing(spec.loader)
        return spec


class Changing(Loader):
    """Loads it, and changes it then."""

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
    """One after the other, those first for whose end the others wait."""
    before = vars(server)["_kill"]

    def kill(self: object, sessions: list[object], until: float) -> None:
        for one in sorted(sessions, key=lambda one: "semi-sync ACK" not in one.state):  # type: ignore[attr-defined]
            before(self, [one], until)
            time.sleep(0.05)

    server._kill = kill  # type: ignore[attr-defined]


def change(connection: type) -> None:
    """What a node says to a server in one go."""
    before = vars(connection)["run"]

    def run(self: object, statements: list[str]) -> None:
        if any(PAUSE_AT in one for one in statements) and PAUSE and Path(PAUSE).exists():
            Path(PAUSE).unlink()
            os.kill(os.getpid(), signal.SIGSTOP)
            time.sleep(0.5)  # the process stops a moment later
        before(self, [one for one in statements if WHAT != "lease" or "too late" not in one])

    connection.run = run  # type: ignore[attr-defined]


sys.meta_path.insert(0, Changed())
