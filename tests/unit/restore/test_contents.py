"""The state from which ``restore --into`` begins or resumes, from plain values."""

from itertools import product

import pytest

from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.recovery.restore.contents import NO_BACKUP, ServerContents, classify_contents
from kingbus_node.jobs.recovery.restore.record import RestoreJournal

LOADING = RestoreJournal(Phase.LOADING, backup="dump.sql")
LOADED = RestoreJournal(Phase.LOADED, backup="dump.sql")
REPLAYING = RestoreJournal(Phase.REPLAYING, backup="dump.sql")
BY_POSITION = RestoreJournal(Phase.REPLAYING, backup="dump.sql", position="binlog.000002:4")
ON_USER_DATA = RestoreJournal(Phase.REPLAYING)
WANTED = (None, NO_BACKUP, "dump.sql", "other.sql")


def classify(journal, wanted=None, *, is_empty=False, target_by_position=False) -> ServerContents:
    return classify_contents(journal, wanted, is_empty=is_empty, target_by_position=target_by_position)


@pytest.mark.parametrize(
    ("journal", "wanted", "expected"),
    [
        (None, None, ServerContents.USER_DATA),
        (ON_USER_DATA, "dump.sql", ServerContents.USER_DATA),
        (LOADED, None, ServerContents.BACKUP_BY_GTID),
        (REPLAYING, "/backups/dump.sql", ServerContents.BACKUP_BY_GTID),
        (REPLAYING, "other.sql", ServerContents.OTHER_BACKUP),
        (REPLAYING, NO_BACKUP, ServerContents.USER_DATA),
        (BY_POSITION, None, ServerContents.BACKUP_BY_POSITION),
        (BY_POSITION, NO_BACKUP, ServerContents.USER_DATA_WITHOUT_GTIDS),
    ],
)
def test_server_with_tables(journal, wanted, expected) -> None:
    assert classify(journal, wanted) is expected


@pytest.mark.parametrize(
    ("journal", "wanted", "expected"),
    [
        (None, None, ServerContents.EMPTY),
        (None, NO_BACKUP, ServerContents.USER_DATA),
        (REPLAYING, None, ServerContents.EMPTY),
        (BY_POSITION, None, ServerContents.BACKUP_BY_POSITION),
    ],
)
def test_server_without_tables(journal, wanted, expected) -> None:
    assert classify(journal, wanted, is_empty=True) is expected


def test_interrupted_load_is_never_taken_for_data() -> None:
    for wanted, is_empty, by_position in product(WANTED, (False, True), (False, True)):
        found = classify(LOADING, wanted, is_empty=is_empty, target_by_position=by_position)
        assert found is ServerContents.PARTIAL_BACKUP


def test_user_data_needs_gtids_at_the_target() -> None:
    for journal, wanted in product((None, ON_USER_DATA), WANTED):
        assert classify(journal, wanted, target_by_position=True) is ServerContents.USER_DATA_WITHOUT_GTIDS
