"""Dumps that catch up read a few at a time, and none waits for one that hangs."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from kingbus_node.serve.dump.catch_up_limit import CatchUpLimiter


def test_four_have_their_turn_at_a_time_and_all_get_one() -> None:
    turns, together = CatchUpLimiter(slot_seconds=60), threading.Barrier(4, timeout=60)
    inside: set[int] = set()

    def read(number: int) -> int:
        with turns.slot():
            inside.add(number)
            together.wait()
            seen = len(inside)
            together.wait()
            inside.remove(number)
        return seen

    with ThreadPoolExecutor(40) as readers:
        assert list(readers.map(read, range(40))) == [4] * 40


def test_a_turn_that_does_not_end_is_over_all_the_same() -> None:
    turns = CatchUpLimiter(slot_seconds=0.01)
    with ExitStack() as hanging:
        assert len([hanging.enter_context(turns.slot()) for _ in range(20)]) == 20
