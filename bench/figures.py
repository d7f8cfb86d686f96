"""Helpers of all benchmarks: print a result, and prepare the machine for a measurement."""

import mmap
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

_TOUCH: Final = 3 << 30
_PAGE: Final = 4096


def figure(name: str, value: str, measured: float, target: float, unit: str, *, at_least: bool) -> None:
    """Print a result and its target: ``figure: name: value, ratio, wanted, holds or misses``.

    `measured` and `target` are in `unit`. With `at_least` the target is a minimum; otherwise the result must be below
    it.
    """
    good = measured >= target if at_least else measured < target
    sign = ">=" if at_least else "<"
    verdict = "holds" if good else "misses"
    print(f"figure: {name}: {value}, {measured:.2f} {unit}, wanted {sign} {target:g} {unit}: {verdict}", flush=True)


def settle() -> None:
    """Flush the previous run's dirty pages, and touch free memory once in a separate process.

    A VM often gets memory from its host on first use, and returns it when it is free. Writing a file to fresh pages
    then costs several times more, which penalises the first run. Call this before each run of both sides of a
    comparison.
    """
    os.sync()
    available = int(Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0]) << 10
    command = [sys.executable, "-m", "bench.figures", str(min(_TOUCH, available // 4))]
    subprocess.run(command, check=True)


def _touch(size: int) -> None:
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    memory.madvise(mmap.MADV_HUGEPAGE)
    for at in range(0, size, _PAGE):
        memory[at] = 1


if __name__ == "__main__":
    _touch(int(sys.argv[1]))
