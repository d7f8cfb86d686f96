"""The two parts of CI: an entry of quick.txt takes its own tests and no others."""

from __future__ import annotations

import pytest
from support.paths import ROOT
from support.scheduling import WAITING
from support.selection import covers, read_entries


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


def test_waiting_list_names_tests_that_exist():
    for entry in read_entries(WAITING):
        file, _, name = entry.partition("::")
        assert f"def {name or 'test_'}" in (ROOT / file).read_text(), entry
