"""The catch-up limiter: only a few dumps read at a time, and a hung dump blocks no other."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from kingbus_node.serve.dump.catch_up_limit import CatchUpLimiter


def test_four_dumps_read_at_a_time_and_all_get_a_slot() -> None:
    limiter, together = CatchUpLimiter(slot_seconds=60), threading.Barrier(4, timeout=60)
    inside: set[int] = set()

    def read(number: int) -> int:
        with limiter.slot():
            inside.add(number)
            together.wait()
            seen = len(inside)
            together.wait()
            inside.remove(number)
        return seen

    with ThreadPoolExecutor(40) as readers:
        assert list(readers.map(read, range(40))) == [4] * 40


def test_slot_expires_when_its_holder_hangs() -> None:
    limiter = CatchUpLimiter(slot_seconds=0.01)
    with ExitStack() as hanging:
        assert len([hanging.enter_context(limiter.slot()) for _ in range(20)]) == 20
