"""Sets a real server's clock back, without root: a preloaded library changes the time that it reads. Needs cc."""

import subprocess
from pathlib import Path


def with_settable_clock(server):
    """Start a server that is not running, so that `set_clock_back` works on it."""
    library = server.directory / "slow_clock.so"
    server.directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(
        ["cc", "-std=gnu2x", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True
    )
    server.environment = {**server.environment, "LD_PRELOAD": str(library), "SLOW_CLOCK": f"{server.directory}/clock"}
    return server.start()


def set_clock_back(server, seconds):
    """Make the server's clock that many seconds slow."""
    (server.directory / "clock").write_bytes(bytes(seconds))
