"""Pastes advice into a real shell."""

import os
import subprocess
from pathlib import Path


def pasted(advice: str, directory: Path) -> list[str]:
    """Return the words that bash makes of `advice`. An unquoted wildcard is an error, as it is in zsh."""
    command = ["bash", "-O", "failglob", "-c", f"printf '%s\\0' {advice}"]
    done = subprocess.run(command, cwd=directory, capture_output=True, check=True, timeout=60)
    return os.fsdecode(done.stdout).split("\0")[:-1]
