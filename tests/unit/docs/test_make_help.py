"""`make help` is the list of what contributors can run."""

from __future__ import annotations

import re
import subprocess

from support.servers.documents import ROOT


def test_help_lists_every_target():
    targets = re.findall(r"^\.PHONY: (\S+)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    printed = subprocess.run(["make", "help"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert re.findall(r"^  make (\S+)", printed, re.MULTILINE) == targets
    assert {"e2e", "test-unit", "test-kills"} <= set(targets)
