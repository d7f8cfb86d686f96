"""What the long runs of `make` have in common: servers in a folder of their own, and a word about what happens."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from support.servers.fixtures import Pool

Say = Callable[[str], None]


def teller() -> Say:
    """Prints sentences with the time that has passed since now."""
    begun = time.monotonic()

    def say(text: str) -> None:
        sys.stdout.write(f"{time.monotonic() - begun:7.1f} s  {text}\n")
        sys.stdout.flush()

    return say


@contextmanager
def own_pool(name: str) -> Iterator[Pool]:
    """Servers and nodes for one run. When it fails, the ends of all their logs are printed."""
    with tempfile.TemporaryDirectory(prefix=f"kingbus-{name}-") as folder:
        pool = Pool(Path(folder))
        try:
            yield pool
        except BaseException:
            for title, text in pool.logs():
                sys.stdout.write(f"--- {title}\n{text}\n")
            raise
        finally:
            pool.close()
