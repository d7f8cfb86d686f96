"""Tells Linux, which serving binlogs needs, from the other systems on which client commands run."""

import os


def is_linux() -> bool:
    return os.uname().sysname == "Linux"


def needs_linux(subject: str) -> str:
    """Return the start of the message that refuses `subject` on this system."""
    return f"{subject} needs Linux, but this system is {os.uname().sysname.replace('Darwin', 'macOS')}"
