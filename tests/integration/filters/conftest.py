"""The fixture that starts a source and a node with filtered users."""

from contextlib import ExitStack, closing

import pytest
from support.filters.testbed import FilterTestbed


@pytest.fixture
def start(pool):
    """Yield a function that starts a `FilterTestbed`, from its arguments after the pool."""
    with ExitStack() as stack:
        yield lambda *arguments, **named: stack.enter_context(closing(FilterTestbed(pool, *arguments, **named)))
