"""The evidence for docs/decisions/0010: the stories on pysyncobj. A release that does better fails this test."""

import re
import subprocess
import sys

import pytest
from support.paths import ROOT


@pytest.mark.long
def test_pysyncobj_still_has_the_known_violations() -> None:
    command = [sys.executable, "-m", "tests.simulation", "--core", "pysyncobj"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 2, result.stderr
    story, found = "", list[tuple[str, str]]()
    for line in result.stdout.splitlines():
        story = line if re.match(r"\d\d-", line) else story
        if line.startswith("VIOLATION: "):
            found.append((story[:2], line.removeprefix("VIOLATION: ")))
    assert found == [
        ("05", "n1 is deposed, although it is in touch with a majority"),
        ("06", "n1 and n2 both lead in term 1"),
        ("06", "a, b was committed, and is gone: n2 leads without it"),
    ]
    assert result.stdout.count("does not support this") == 8, "bootstrap, restored disks, learners"
