"""The conversion between a user of ``spec.access.users`` and an item of the users file."""

import pytest

from kingbus_node.jobs.cluster_files.spec_users import entry_of, user_of


@pytest.mark.parametrize("given", [None, False, True])
def test_keep_table_ids_is_converted_only_if_set(given):
    """Nodes and CRDs of earlier releases refuse the setting, even if it is false."""
    entry = entry_of({"name": "copier", "keepTableIds": given}, ["copier"], pytest.fail)
    assert entry.get("keep_table_ids") is (given or None)
    assert user_of(entry, pytest.fail).get("keepTableIds") is (given or None)
