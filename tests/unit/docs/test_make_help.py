"""`make help` and its groups list every target, and the targets' modules can be imported."""

import os
import re
import subprocess
import sys

import pytest
from support.paths import ROOT

GROUPS = ["help-tests", "help-stress", "help-bench", "help-build"]


def listed_by(target: str) -> list[str]:
    printed = subprocess.run(["make", target], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    return re.findall(r"^  make (\S+)", printed, re.MULTILINE)


def test_help_lists_ten_targets_and_then_the_groups():
    listed = listed_by("help")
    assert {"demo", "test", "test-rest", "lint", "site"} <= set(listed[:10])
    assert listed[10:] == ["help", *GROUPS, "help-all"]


def test_every_target_is_listed_in_one_group_and_by_help_all():
    targets = re.findall(r"^\.PHONY: (\S+)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert listed_by("help-all") == targets
    assert sorted(target for group in ("help", *GROUPS) for target in listed_by(group)) == sorted(targets)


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
