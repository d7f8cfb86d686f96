"""HAProxy, unpacked from Debian's packages into the cache and started through their own dynamic loader."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.tools import unpacked


def ensure() -> Path:
    """Return the root of the unpacked packages, fetching them on first use."""
    return unpacked("haproxy", ("haproxy",))


@contextmanager
def running(configuration: Path) -> Iterator[None]:
    """Run HAProxy with this configuration inside the context."""
    root = ensure()
    loader = next(root.glob("usr/lib/*/ld-linux*.so.*"))
    command = (loader, "--library-path", loader.parent, root / "usr/sbin/haproxy", "-db", "-f", configuration)
    with configuration.with_suffix(".log").open("wb") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield
    finally:
        process.kill()
        process.wait()
