"""After an upgrade, the unmarked dump of an earlier release must not pass for another semi-sync replica."""

from kingbus_node.ingest.dump_marks import LINGER, DumpMarks
from kingbus_node.store.metadata import Metadata

MARKED = Metadata.marked_dumps.to(True)


def test_marks_are_trusted_only_if_the_log_and_all_members_agree():
    assert DumpMarks(list).all_marked(Metadata(MARKED))
    assert not DumpMarks(list).all_marked(Metadata())
    assert not DumpMarks(lambda: ["node-2"]).all_marked(Metadata(MARKED))


def test_upgrade_ends_once_the_last_earlier_release_has_been_gone_for_long_enough():
    earlier = []
    marks = DumpMarks(lambda: earlier)
    assert marks.changes(0) == {}
    earlier.append("node-2")
    assert marks.changes(LINGER) == {}
    earlier.clear()
    assert marks.changes(2 * LINGER) == marks.changes(3 * LINGER - 1) == {}
    assert marks.changes(3 * LINGER) == MARKED
