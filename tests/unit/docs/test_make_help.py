"""`make help` lists every target, and the targets' modules can be imported."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest
from support.paths import ROOT


def test_help_lists_every_target():
    targets = re.findall(r"^\.PHONY: (\S+)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    printed = subprocess.run(["make", "help"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert re.findall(r"^  make (\S+)", printed, re.MULTILINE) == targets
    assert {"e2e", "test-unit", "test-kills"} <= set(targets)
    everyday = printed.partition("Everyday\n")[2].partition("\n\n")[0]
    assert re.findall(r"^  make (\S+)", everyday, re.MULTILINE) == targets[:10]


IMPORT_AS_WITH_M = """
import importlib, sys
for name in sys.argv[1:]:
    if hasattr(importlib.import_module(name), "__path__"):
        importlib.import_module(f"{name}.__main__")
"""


@pytest.mark.parametrize("python_path", ["", "tests"])
def test_modules_that_targets_run_can_be_imported(python_path):
    """No other test runs most of the benchmarks and stress runs."""
    makefile = (ROOT / "Makefile").read_text()
    commands = re.findall(r"^\t@?(?:PYTHONPATH=(\S+) )?\$\(PY\) -m ([\w.]+)", makefile, re.MULTILINE)
    modules = sorted({module for path, module in commands if path == python_path} - {"pytest", "ruff", "mypy"})
    assert modules
    environment = {**os.environ, "PYTHONPATH": python_path}
    subprocess.run([sys.executable, "-c", IMPORT_AS_WITH_M, *modules], cwd=ROOT, env=environment, check=True)
