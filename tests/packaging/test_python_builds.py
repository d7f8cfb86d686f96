"""Kingbus uses only those parts of the standard library that every build of Python for Linux has.

Python decides at build time which system calls and constants it offers, and type checkers assume all of them.
"""

import ast
import json
import subprocess
import sys

from support.paths import ROOT
from support.tools import conda_python

PRINT_MISSING = """
import json, pkgutil, sys
for name in json.load(sys.stdin):
    try:
        pkgutil.resolve_name(name)
    except (AttributeError, ImportError):
        print(name)
"""


def standard_names(source):
    """Return the dotted names from the standard library that a module imports or uses, such as `os.eventfd`."""
    tree = ast.parse(source)
    imported = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            imported |= {alias.asname or alias.name: alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            imported |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    names = set(imported.values())
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in imported:
            names.add(f"{imported[node.value.id]}.{node.attr}")
    return {name for name in names if name.partition(".")[0] in sys.stdlib_module_names}


def missing_in(python, names):
    done = subprocess.run(
        [python, "-I", "-c", PRINT_MISSING], input=json.dumps(sorted(names)), capture_output=True, text=True, check=True
    )
    return done.stdout.split()


def test_conda_python_has_every_standard_name_that_kingbus_uses():
    python = conda_python.ensure()
    example = "import os\nfrom signal import pidfd_send_signal\nos.memfd_create(os.getcwd())"
    assert missing_in(python, standard_names(example)) == ["os.memfd_create", "signal.pidfd_send_signal"]

    files = [*(ROOT / "node").rglob("*.py"), *(ROOT / "operator").rglob("*.py")]
    used = set().union(*(standard_names(file.read_text()) for file in files))
    assert {"os.eventfd", "select.POLLRDHUP", "socket.TCP_USER_TIMEOUT"} <= used
    assert missing_in(python, used) == []
