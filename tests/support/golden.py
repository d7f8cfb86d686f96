"""Golden files: generated documentation and expected command output.

``make docs`` rewrites them. Otherwise a test fails with a diff if a file is out of date.
"""

from __future__ import annotations

import difflib
import os
from pathlib import Path

WRITE = "KINGBUS_WRITE_GOLDEN"
"""The environment variable that makes tests write the files instead of comparing them."""


def check(path: Path, text: str) -> None:
    """Assert that `path` contains exactly `text`."""
    if os.environ.get(WRITE):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return
    there = path.read_text(encoding="utf-8") if path.is_file() else ""
    differs = "\n".join(
        difflib.unified_diff(there.splitlines(), text.splitlines(), "the file", "the code", lineterm="")
    )
    assert not differs, f"{path.name} is not what the code makes of it (`make docs` writes it anew):\n{differs}"
    assert there == text
