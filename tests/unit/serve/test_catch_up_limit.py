"""The catch-up limiter: only one dump reads at a time, and a hung dump blocks no other."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from kingbus_node.serve.dump.catch_up_limit import CatchUpLimiter


def test_one_dump_reads_at_a_time_and_all_get_the_slot() -> None:
    limiter, together = CatchUpLimiter(slot_seconds=60), threading.Barrier(40, timeout=60)
    inside: set[int] = set()

    def read(number: int) -> int:
        together.wait()
        with limiter.slot():
            inside.add(number)
            os.urandom(65536)  # releases the GIL, as a read does
            seen = len(inside)
            inside.remove(number)
        return seen

    with ThreadPoolExecutor(40) as readers:
        assert list(readers.map(read, range(40))) == [1] * 40


def test_slot_expires_when_its_holder_hangs() -> None:
    limiter = CatchUpLimiter(slot_seconds=0.01)
    with ExitStack() as hanging:
        assert len([hanging.enter_context(limiter.slot()) for _ in range(20)]) == 20


def test_all_queued_dumps_get_the_slot_although_each_hangs_in_it() -> None:
    limiter, all_inside = CatchUpLimiter(slot_seconds=0.002), threading.Barrier(80, timeout=60)

    def hang(_: int) -> int:
        with limiter.slot():
            return all_inside.wait()

    with ThreadPoolExecutor(80) as readers:
        assert len(set(readers.map(hang, range(80)))) == 80
