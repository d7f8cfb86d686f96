"""The two parts of CI: an entry of quick.txt takes its own tests and no others."""

from __future__ import annotations

import pytest
from support.selection import covers


@pytest.mark.parametrize(
    ("entry", "node_id", "covered"),
    [
        ("tests/unit", "tests/unit/wire/test_packet.py::test_frame", True),
        ("tests/unit", "tests/units/test_packet.py::test_frame", False),
        ("tests/test_a.py", "tests/test_a.py::test_frame[1]", True),
        ("tests/test_a.py::test_frame", "tests/test_a.py::test_frame[1]", True),
        ("tests/test_a.py::test_frame", "tests/test_a.py::test_frame_limit", False),
        ("tests/test_a.py::test_frame[1]", "tests/test_a.py::test_frame[1]", True),
        ("tests/test_a.py::test_frame[1]", "tests/test_a.py::test_frame[10]", False),
    ],
)
def test_entry_covers_whole_names_only(entry, node_id, covered):
    assert covers(entry, node_id) is covered
