"""Expects an error by its code, so that a test does not depend on a message's words."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pytest

from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import ProblemError


@contextmanager
def refused(code: str, naming: str | Sequence[str] = ()) -> Iterator[pytest.ExceptionInfo[ProblemError]]:
    """Expect an error with this code. `naming` is data that its message must contain, such as a server or a table."""
    with pytest.raises(ProblemError) as raised:
        yield raised
    assert raised.value.problem.code == code, raised.value
    for name in [naming] if isinstance(naming, str) else naming:
        assert name in str(raised.value)


@contextmanager
def rejected(kind: Rejection, naming: str | Sequence[str] = ()) -> Iterator[None]:
    """Expect a node to reject a command in this way. `naming` is as for `refused`."""
    with refused(kind.name.lower(), naming) as raised:
        yield
    assert isinstance(raised.value, CommandRejected)
