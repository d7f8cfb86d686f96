"""``pytest --fork-jobs``: runs commands such as `kingbus restore` in forks of a process that has imported their code.

Imports are most of what those commands cost. `client.py` stands in for `kingbus`, and `server.py` forks. Without the
option, as in `make test` and `make test-all`, every command gets a new interpreter, so a missing import still shows.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

_HERE = Path(__file__).parent
_MODULE = (sys.executable, "-m", "kingbus_node.cli")

directories: list[Path] = []
"""What must come first in PATH for a shell to find the stand-in. It is empty without the option."""


def pytest_addoption(parser):
    parser.addoption("--fork-jobs", action="store_true", help="fork the commands that run jobs, to save their imports")


@pytest.fixture(scope="session", autouse=True)
def _fork_server(request):
    if not request.config.getoption("--fork-jobs"):
        yield
        return
    with tempfile.TemporaryDirectory(prefix="kingbus-") as name, socket.socket(socket.AF_UNIX) as listener:
        client = Path(name, "kingbus")
        client.write_text(f"#!{sys.executable} -S\n{(_HERE / 'client.py').read_text()}")
        client.chmod(0o700)
        listener.bind(f"{name}/socket")
        listener.listen()
        command = [sys.executable, "-P", _HERE / "server.py", str(listener.fileno())]
        server = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, pass_fds=[listener.fileno()]
        )
        listener.close()
        directories.append(client.parent)
        with server:
            yield
            directories.clear()
            server.kill()


def forked(command, environment=None):
    """Return `command` with the stand-in, if it runs the CLI of this tree. SIGKILL then takes effect a little later."""
    is_this_tree = (environment or os.environ).get("PYTHONPATH") == os.environ.get("PYTHONPATH")
    if directories and is_this_tree and tuple(command[:3]) == _MODULE:
        return [directories[0] / "kingbus", *command[3:]]
    return command
