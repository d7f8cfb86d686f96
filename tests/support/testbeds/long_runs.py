"""Helpers for stress runs and benchmarks outside pytest: a temporary pool, and progress output."""

import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from support.testbeds.fixtures import LEAN_MYSQL, Pool

Report = Callable[[str], None]


def progress_printer() -> Report:
    """Return a function that prints a line with the time elapsed since this call."""
    started = time.monotonic()

    def report(text: str) -> None:
        sys.stdout.write(f"{time.monotonic() - started:7.1f} s  {text}\n")
        sys.stdout.flush()

    return report


@contextmanager
def temporary_pool(name: str, *, lean: bool = False) -> Iterator[Pool]:
    """Yield a pool in a temporary directory. On failure, print the end of each log, and keep the logs.

    A `lean` pool saves CPU time as the tests' pools do.
    """
    with tempfile.TemporaryDirectory(prefix=f"kingbus-{name}-") as directory:
        pool = Pool(Path(directory), fork_nodes=lean, mysql_options=LEAN_MYSQL if lean else None)
        try:
            yield pool
        except BaseException as error:
            for title, text in pool.logs():
                sys.stdout.write(f"--- {title}\n{text}\n")
            if isinstance(error, Exception):
                sys.stdout.write(f"--- the whole logs are in {keep_logs(pool.directory)}\n")
            raise
        finally:
            pool.close()


def keep_logs(directory: Path) -> Path:
    """Copy the log files below `directory` to a directory beside it, and return that."""
    kept = directory.with_name(f"{directory.name}-logs")
    kept.mkdir()
    for log in directory.rglob("*.log"):
        if "data" not in (parts := log.relative_to(directory).parts):
            shutil.copyfile(log, kept / "-".join(parts))
    return kept
