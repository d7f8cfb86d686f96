"""Finding sysbench, running its inserts, and parsing its report."""

import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self

from bench.live.errors import BenchmarkError
from support.tools import ToolMissing, unpacked

DATABASE: Final = "sbtest"
TABLE: Final = f"{DATABASE}.sbtest1"

_GRACE_SECONDS: Final = 60
_HISTOGRAM_LINE: Final = re.compile(r"^ *(\d+\.\d+) \|\** *(\d+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Report:
    """The figures that sysbench prints at the end of a run."""

    commits: int
    seconds: float
    histogram: Sequence[tuple[float, int]]
    """Latency in milliseconds and number of commits, in ascending order. Buckets are about 2 % wide."""

    @classmethod
    def parse(cls, output: str) -> Self:
        commits = re.search(r"transactions: +(\d+)", output)
        seconds = re.search(r"(?:total time|time elapsed): +([\d.]+)s", output)
        histogram = [(float(latency), int(count)) for latency, count in _HISTOGRAM_LINE.findall(output)]
        if commits is None or seconds is None or not histogram:
            raise BenchmarkError(f"sysbench reported no commits:\n{output}")
        return cls(int(commits[1]), float(seconds[1]), histogram)

    def latency_ms(self, percentile: float) -> float:
        """Return a percentile (0 to 100) of the commit latency, by the nearest-rank method."""
        remaining = sum(count for _, count in self.histogram) * percentile / 100
        for latency, count in self.histogram:
            remaining -= count
            if remaining <= 0:
                return latency
        return self.histogram[-1][0]


def _sleep() -> None:
    time.sleep(0.02)


@dataclass(frozen=True, slots=True)
class Sysbench:
    """The command line that runs sysbench, and the script that it runs."""

    command: tuple[str, ...]
    script: str
    socket: Path | None = None
    """The server's Unix socket, to use instead of its port."""

    @classmethod
    def find(cls) -> Self:
        """Use the sysbench on PATH, or else unpack Debian's package into the cache directory."""
        if program := shutil.which("sysbench"):
            return cls((program,), "oltp_insert")
        try:
            root = unpacked("sysbench", ("sysbench",))
        except ToolMissing as error:
            raise BenchmarkError(f"sysbench is not on PATH and could not be fetched; install it.\n{error}") from error
        loader = next(root.glob("usr/lib/*/ld-linux*.so.*"))
        scripts = root / "usr/share/sysbench"
        environment = (f"LUA_PATH={scripts}/?.lua", f"MARIADB_PLUGIN_DIR={loader.parent}/libmariadb3/plugin")
        start = (str(loader), "--library-path", str(loader.parent), str(root / "usr/bin/sysbench"))
        return cls(("env", *environment, *start), str(scripts / "oltp_insert.lua"))

    def for_region(self, socket: Path) -> Self:
        """Return a sysbench that takes `row_bytes`, and whose own statements avoid the region's delay."""
        return replace(self, script=str(Path(__file__).with_name("sized_rows.lua")), socket=socket)

    def prepare(self, port: int) -> None:
        """Create the empty table. The database must exist."""
        self._execute(port, ["--table-size=0", "prepare"], _GRACE_SECONDS, _sleep)

    def run(
        self,
        port: int,
        *,
        clients: int,
        seconds: int,
        rate: int = 0,
        commits: int = 0,
        row_bytes: int = 0,
        while_waiting: Callable[[], None] = _sleep,
    ) -> Report:
        """Insert rows for `seconds`, or until there are `commits` of them if that is not 0.

        `rate` is in commits per second, with exponentially distributed gaps; 0 is unlimited.
        `while_waiting` is called repeatedly until sysbench exits, and should return within about 20 ms.
        """
        options = [f"--threads={clients}", f"--time={seconds}", f"--rate={rate}", f"--events={commits}"]
        if row_bytes:
            options.append(f"--row-bytes={row_bytes}")
        output = self._execute(port, [*options, "--histogram=on", "run"], seconds + _GRACE_SECONDS, while_waiting)
        return Report.parse(output)

    def _execute(self, port: int, arguments: Sequence[str], timeout: float, while_waiting: Callable[[], None]) -> str:
        address = (
            [f"--mysql-socket={self.socket}"] if self.socket else ["--mysql-host=127.0.0.1", f"--mysql-port={port}"]
        )
        server = [*address, "--mysql-user=root", f"--mysql-db={DATABASE}"]
        command = [*self.command, self.script, "--db-driver=mysql", *server, *arguments]
        deadline = time.monotonic() + timeout
        with tempfile.TemporaryFile("w+", errors="replace") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            try:
                while process.poll() is None:
                    if time.monotonic() > deadline:
                        raise BenchmarkError(f"sysbench did not finish within {timeout:g} s")
                    while_waiting()
            finally:
                process.kill()
                process.wait()
            log.seek(0)
            output = log.read()
        if process.returncode != 0:
            raise BenchmarkError(f"sysbench exited with code {process.returncode}:\n{output[-2000:]}")
        return output
