"""The listening socket that the Raft, serve and admin ports share."""

import errno
import os

import pytest

from kingbus_node.util.addresses import listen


def test_port_in_use_is_reported_without_a_python_tuple() -> None:
    with listen("127.0.0.1", 0, 1) as first, pytest.raises(OSError, match="in use") as raised:
        listen("127.0.0.1", first.getsockname()[1], 1)
    assert (raised.value.errno, raised.value.strerror) == (errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
