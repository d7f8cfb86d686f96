"""Clock faults that affect one node, not the machine."""

import itertools
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from support.nodes.processes import NodeProcess
from support.workloads.repeating import repeating

from kingbus_node.demo.waiting import wait_until

_HOUR = 3600
_STEPS = (_HOUR, -_HOUR, 0, 1000 * _HOUR, -1000 * _HOUR)  # longer than the retention period


@contextmanager
def stepping_clock(node: NodeProcess, timeout: float) -> Iterator[None]:
    """Restart the node with a clock that steps back and forth, and try to make it leader. On exit, restart it with the
    correct time.
    """
    place, offset_file = node.place, node.directory / "clock"
    offset_file.write_text("0")
    path = f"{Path(__file__).parent / 'clock'}{os.pathsep}{os.environ.get('PYTHONPATH', '')}"
    steps = itertools.cycle(_STEPS)

    def step() -> None:
        offset_file.write_text(str(next(steps)))
        with suppress(OSError):  # it leads already, or is not ready yet
            node.command("POST", "/v1/leader/transfer", {"to": node.name})

    node.kill()
    node.place = replace(
        place, command=(*place.command, "env", f"PYTHONPATH={path}", f"CLOCK_IS_WRONG_BY={offset_file}")
    )
    node.launch()
    wait_until(node.is_alive, timeout, f"{node!r} to answer", found=node.log_tail)
    with repeating(step, 0.5):
        yield
    node.kill()
    node.place = place
    node.launch()
