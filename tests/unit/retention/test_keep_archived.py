"""`binlogs purge --keep-archived` deletes local segments only, and only those that the archive has."""

import time
from contextlib import closing

import pytest
from unit.retention.node import Node

from kingbus_node.raft.errors import ChangeRefusedError
from kingbus_node.retention.policy import RetentionPolicy


@pytest.fixture
def node(tmp_path):
    with closing(Node(tmp_path)) as node:
        yield node


def on_disk(node):
    return sum(one.size + one.index_size for one in node.log.segment_files())


@pytest.mark.parametrize("by_time", [False, True])
def test_disk_space_is_freed_and_no_file_is_purged(node, by_time):
    controller = node.controller(RetentionPolicy(), archived_index=lambda: node.log.last_index)
    files, size, last = node.files(), on_disk(node), node.log.last_index
    selection = (None, time.time()) if by_time else (files[5], None)
    node.required_indexes = [1]  # a replica at the very beginning holds nothing back
    planned = controller.free_disk(*selection, dry_run=True)
    assert on_disk(node) == size
    assert controller.free_disk(*selection) == planned == size - on_disk(node) > 0
    assert node.log.first_index == node.log.segment_of(node.start_of(10 if by_time else 6))
    assert (node.files(), node.log.last_index) == (files, last)


@pytest.mark.parametrize(
    ("stored", "present", "reason"),
    [(None, True, "not in the archive yet"), (20, True, "not in the archive yet"), (999, False, "no longer in the")],
)
def test_nothing_is_deleted_that_the_archive_lacks(node, stored, present, reason):
    controller = node.controller(RetentionPolicy(), archived_index=lambda: stored, is_archived=lambda _: present)
    with pytest.raises(ChangeRefusedError, match=reason):
        controller.free_disk(node.files()[5], None)
    assert node.log.first_index == 1
