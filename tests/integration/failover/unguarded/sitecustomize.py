"""Disables a guard in a node, or pauses it at a chosen point. Python imports this module at startup if its directory is
in PYTHONPATH. A module or name to patch that no longer exists ends the process with an error.

``FAILOVER_UNGUARDED=lease``: statements that make a server writable have no deadline.
``FAILOVER_UNGUARDED=together``: MariaDB's clients are killed in the wrong order.
``FAILOVER_UNGUARDED=looks``: each poll arrives just too late for the round that records polls.
``FAILOVER_PAUSE=FILE``: if FILE exists, a process that is about to make a server writable deletes it and pauses.
``FAILOVER_PAUSE_AT=TEXT``: it pauses before the statement with this text instead.
"""

import os
import signal
import sys
import time
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

GUARD, PAUSE = os.environ.get("FAILOVER_UNGUARDED", ""), os.environ.get("FAILOVER_PAUSE", "")
PAUSE_AT = os.environ.get("FAILOVER_PAUSE_AT", "read_only = 0")
PACKAGE = "kingbus_node"


def replace(owner: Any, name: str, value: object) -> Any:
    """Replace a name that a module or class defines itself, and return its old value."""
    if name not in vars(owner):
        raise SystemExit(f"{__file__}: cannot patch {owner.__name__}.{name}: it does not exist")
    original = vars(owner)[name]
    setattr(owner, name, value)
    return original


def kill_ack_waiters_first(module: ModuleType) -> None:
    """Kill the sessions one by one, starting with the semi-sync waiters that block the others."""

    def kill_clients(self: Any, deadline: float) -> None:
        clients = [one for one in module.read_sessions(self._server) if module.is_or_was_client(one, self.cluster)]
        for session in sorted(clients, key=lambda session: "semi-sync ACK" not in session.state):
            self._kill("KILL", [session.id], deadline)
            time.sleep(0.05)

    replace(module.MariadbServer, "_kill_clients", kill_clients)


def skip_recording_polls(module: ModuleType) -> None:
    replace(module.TopologyReconciler, "record_polls", lambda *_: None)


def intercept_statements(module: ModuleType) -> None:
    """Patch the method that sends a batch of statements to a server."""

    def run(self: object, statements: list[str]) -> None:
        if any(PAUSE_AT in sql for sql in statements) and PAUSE and Path(PAUSE).exists():
            Path(PAUSE).unlink()
            os.kill(os.getpid(), signal.SIGSTOP)
            time.sleep(0.5)  # the process stops a moment later
        original(self, [sql for sql in statements if GUARD != "lease" or "too late" not in sql])

    original = replace(module.ServerConnection, "run", run)


PATCHES_BY_GUARD = {
    "": {},
    "lease": {},
    "together": {"kingbus_node.dbserver.managed.mariadb": kill_ack_waiters_first},
    "looks": {"kingbus_node.failover.reconciler": skip_recording_polls},
}
if GUARD not in PATCHES_BY_GUARD:
    raise SystemExit(f"{__file__}: unknown FAILOVER_UNGUARDED={GUARD}")  # Python would only print an ordinary exception
PATCHES = {"kingbus_node.dbserver.client.connection": intercept_statements, **PATCHES_BY_GUARD[GUARD]}


class PatchingFinder(MetaPathFinder):
    """An import hook for the modules in `PATCHES`."""

    def find_spec(self, name: str, path: object = None, _target: object = None) -> ModuleSpec | None:
        """Return a patching spec for those modules, and None for all others."""
        if name.startswith(f"{PACKAGE}."):
            check_modules_exist()
        spec = PathFinder.find_spec(name, path) if name in PATCHES else None  # type: ignore[arg-type]
        if spec is not None and spec.loader is not None:
            spec.loader = PatchingLoader(spec.loader)
        return spec


def check_modules_exist() -> None:
    """Fail if a module has moved: it would never be imported, and so never be patched."""
    root = Path(sys.modules[PACKAGE].__path__[0]).parent
    for name in PATCHES:
        if not (root / f"{name.replace('.', '/')}.py").exists():
            raise SystemExit(f"{__file__}: cannot patch {name}: it does not exist")


class PatchingLoader(Loader):
    """A loader that patches the module after loading it."""

    def __init__(self, loader: Loader) -> None:
        self._loader = loader

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return self._loader.create_module(spec)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        PATCHES[module.__name__](module)


sys.meta_path.insert(0, PatchingFinder())
