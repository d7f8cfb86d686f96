"""Resource limits of the process."""

from __future__ import annotations

import resource


def raise_open_file_limit() -> None:
    """Raise the open-file limit to the hard limit. The usual soft limit exists for programs that use select(2)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
