"""The advice in the store's error messages."""

from pathlib import Path

import pytest

from kingbus_node.store.errors import CorruptLogError


@pytest.mark.parametrize(("name", "restorable"), [(f"{1:020d}.log", True), ("hardstate", False), ("identity", False)])
def test_restoring_a_file_is_advised_only_for_segments(name: str, restorable: bool) -> None:
    message = str(CorruptLogError(Path(name), 0, "bad checksum"))
    assert ("restore the file" in message) == restorable
    assert "remove the whole log directory" in message
