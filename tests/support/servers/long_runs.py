"""Helpers for stress runs and benchmarks outside pytest: a temporary pool, and progress output."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from support.servers.fixtures import Pool

Report = Callable[[str], None]


def progress_printer() -> Report:
    """Return a function that prints a line with the time elapsed since this call."""
    started = time.monotonic()

    def report(text: str) -> None:
        sys.stdout.write(f"{time.monotonic() - started:7.1f} s  {text}\n")
        sys.stdout.flush()

    return report


@contextmanager
def temporary_pool(name: str) -> Iterator[Pool]:
    """Yield a pool in a temporary directory. On failure, print the end of each log."""
    with tempfile.TemporaryDirectory(prefix=f"kingbus-{name}-") as directory:
        pool = Pool(Path(directory))
        try:
            yield pool
        except BaseException:
            for title, text in pool.logs():
                sys.stdout.write(f"--- {title}\n{text}\n")
            raise
        finally:
            pool.close()
