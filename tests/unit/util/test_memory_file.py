"""Files in memory, for converted keys and for tables that processes share."""

import errno
import os
from pathlib import Path

import pytest

from kingbus_node.util.memory_file import create_memory_file


def test_memory_file_is_on_no_disk_and_is_not_inherited(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with os.fdopen(create_memory_file("key"), "wb", buffering=0) as file:
        file.write(b"secret")
        path = Path(f"/proc/self/fd/{file.fileno()}")
        assert path.read_bytes() == b"secret"
        assert str(path.readlink()) == "/memfd:key (deleted)"
        assert not os.get_inheritable(file.fileno())


def test_failure_raises_the_system_error():
    with pytest.raises(OSError) as raised:
        create_memory_file("x" * 300)
    assert raised.value.errno == errno.EINVAL
