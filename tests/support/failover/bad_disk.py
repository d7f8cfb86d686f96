"""Makes a real server's disk hang or fill up, without root: a preloaded library intercepts its writes. Needs cc."""

import subprocess
from contextlib import contextmanager
from pathlib import Path


def with_breakable_disk(server):
    """Start a server that is not running, so that `broken_disk` works on it."""
    library = server.directory / "bad_disk.so"
    server.directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(
        ["cc", "-std=gnu2x", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True
    )
    server.environment = {**server.environment, "LD_PRELOAD": str(library)}
    return server.start()


@contextmanager
def broken_disk(server, how):
    """`how` is "hung", "full", or "tables" for a disk on which only the binlog still has room.
    With "hung-data", "hung-redo" or "hung-binlog", only those files hang.
    """
    flag = server.directory / f"disk-{how}"
    flag.touch()
    try:
        yield
    finally:
        flag.unlink()
