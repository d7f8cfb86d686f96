"""Acts in the middle of a clone backup that runs in this process."""

import contextlib
from collections.abc import Callable, Iterator

import pytest

from kingbus_node.wire import clone


@contextlib.contextmanager
def at_end_of(stage: clone.Stage, action: Callable[[], object]) -> Iterator[None]:
    """Run `action` while the donor waits for the acknowledgement of a stage."""
    parse = clone.parse_descriptor

    def parse_and_act(payload: bytes, locator: bytes) -> clone.Descriptor:
        descriptor = parse(payload, locator)
        if descriptor.ack and descriptor.stage is stage:
            action()
        return descriptor

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clone, "parse_descriptor", parse_and_act)
        yield
