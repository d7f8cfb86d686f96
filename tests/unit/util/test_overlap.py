"""The next item is computed during a block, and at no other time."""

import sys
import threading

import pytest

from kingbus_node.util.overlap import Overlapped


def test_repeated_blocks_compute_only_one_item_ahead():
    numbers = iter(range(5))
    items = Overlapped(numbers)
    for _ in range(3):
        with items.computing_next():
            pass
    assert next(numbers) == 1
    assert list(items) == [0, 2, 3, 4]
    with items.computing_next():
        pass
    assert list(items) == []


def test_failed_block_waits_for_the_item_and_restores_the_switch_interval():
    is_inside, computed, interval = threading.Event(), [], sys.getswitchinterval()
    items = Overlapped(computed.append(is_inside.wait(60)) for _ in range(2))

    def fail():
        is_inside.set()
        raise KeyError

    with pytest.raises(KeyError), items.computing_next():
        fail()
    assert computed == [True]
    assert sys.getswitchinterval() == pytest.approx(interval, abs=2e-6)


def test_error_of_an_item_is_raised_when_it_is_taken():
    items = Overlapped(1 // number for number in [0])
    with items.computing_next():
        pass
    with pytest.raises(ZeroDivisionError):
        next(items)
