"""A fill's report is stored in the form that earlier releases write and read."""

import json
from unittest.mock import Mock

import pytest

from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.fill import preferred_dump
from kingbus_node.jobs.copies.report import FillReport

BACKUP = "20260101T000000Z-1a2b"
INTERRUPTED = {
    "proof": "not_compared",
    "origin": BACKUP,
    "gtids": None,
    "position": "",
    "tables": 0,
    "objects": 0,
    "differences": [],
    "remarks": [],
    "kept_accounts": [],
    "kept_extensions": [],
}
FAILED = INTERRUPTED | {"remarks": ["The load has failed."]}


@pytest.mark.parametrize(("has_failed", "stored"), [(False, INTERRUPTED), (True, FAILED)])
def test_state_of_a_load_adds_no_stored_field(has_failed, stored):
    report = FillReport(origin=BACKUP, has_load_failed=has_failed)
    assert report.statement() == journal.attach(journal.Attachment.REPORT, stored)


@pytest.mark.parametrize(("stored", "preferred"), [(INTERRUPTED, BACKUP), (FAILED, "")])
def test_stored_load_is_continued_unless_it_has_failed(monkeypatch, stored, preferred):
    monkeypatch.setattr(journal, "has_table", lambda *_: True)
    session = Mock(**{"value.return_value": json.dumps(stored)})
    assert preferred_dump(session, accept_differences=False) == preferred
    assert FillReport.read(session) == FillReport(origin=BACKUP, has_load_failed=stored is FAILED)
