"""Golden files: generated documentation and expected command output.

``make docs`` rewrites them. Otherwise a test fails with a diff if a file is out of date.
"""

import difflib
import os
import textwrap
from pathlib import Path

WRITE = "KINGBUS_WRITE_GOLDEN"
"""The environment variable that makes tests write the files instead of comparing them."""


def filled(text: str) -> str:
    """Return a paragraph in lines of at most 120 characters."""
    return textwrap.fill(" ".join(text.split()), 120, break_long_words=False, break_on_hyphens=False)


def check(path: Path, text: str) -> None:
    """Assert that `path` contains exactly `text`."""
    if os.environ.get(WRITE):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return
    actual = path.read_text(encoding="utf-8") if path.is_file() else ""
    diff = "\n".join(difflib.unified_diff(actual.splitlines(), text.splitlines(), "the file", "the code", lineterm=""))
    assert not diff, f"{path.name} is not what the code makes of it (`make docs` rewrites it):\n{diff}"
    assert actual == text
