"""Which MySQL servers count as restarted unfenced, given what this release or an earlier one has recorded."""

from dataclasses import replace

import pytest
from unit.failover.observations import FENCED, MYSQL, WRITABLE

from kingbus_node.failover.restarts import boot_changes, ignores_persisted_settings
from kingbus_node.store.metadata import Metadata
from kingbus_node.util.addresses import Address

DB = Address("db2", 3306)
CANDIDATE = replace(MYSQL, unproven_boot=1000)
SOURCE = replace(CANDIDATE, access=WRITABLE)


def stored(last=None, exact=None):
    return Metadata({"unproven_boots": last and {str(DB): last}, "exact_boots": exact and {str(DB): exact}})


@pytest.mark.parametrize(
    ("metadata", "status", "ignores"),
    [
        pytest.param(stored(), SOURCE, False, id="first poll"),
        pytest.param(stored([1000, False], [1000, False]), SOURCE, False, id="same start"),
        pytest.param(stored([999, False], [999, False]), SOURCE, True, id="quick restart"),
        pytest.param(stored([5000, False], [5000, False]), SOURCE, True, id="restart with the clock set back"),
        pytest.param(stored([1000, True], [1000, True]), CANDIDATE, True, id="confirmed mark"),
        pytest.param(stored([900, True], [900, True]), replace(SOURCE, access=FENCED), False, id="starts fenced"),
        pytest.param(stored([1007, False]), SOURCE, False, id="older leader polled slowly"),
        pytest.param(stored([900, False]), CANDIDATE, True, id="restart since the older leader"),
        pytest.param(stored([1000, True]), CANDIDATE, False, id="older leader marked a candidate"),
        pytest.param(stored([1007, True]), replace(CANDIDATE, mode_changed=True), False, id="and it has rejoined"),
        pytest.param(stored([1007, True], [1000, False]), SOURCE, False, id="older leader marked a known start"),
        pytest.param(
            stored([1001, True], [900, False]), replace(CANDIDATE, mode_changed=True), True, id="and a real restart"
        ),
    ],
)
def test_only_a_real_restart_marks_a_server_and_both_releases_read_the_record(metadata, status, ignores):
    assert ignores_persisted_settings(DB, status, metadata) is ignores
    recorded = metadata | boot_changes(DB, status, metadata)
    assert recorded == stored([1000, ignores], [1000, ignores])
    assert boot_changes(DB, status, recorded) == {}


def test_unconfirmed_mark_of_a_source_lasts_until_it_is_a_replica():
    metadata = stored([1000, True])
    assert ignores_persisted_settings(DB, SOURCE, metadata)
    assert boot_changes(DB, SOURCE, metadata) == {}
    assert boot_changes(DB, replace(CANDIDATE, mode_changed=True), metadata) == stored([1000, False], [1000, False])


def test_record_of_a_server_that_reads_option_files_is_deleted_and_others_are_kept():
    metadata = stored([1000, True], [1000, True])
    metadata["unproven_boots"]["db3:3306"] = [7, True]
    changes = boot_changes(DB, replace(SOURCE, unproven_boot=None), metadata)
    assert changes == {"unproven_boots": {"db3:3306": [7, True]}, "exact_boots": None}


def test_server_whose_fence_is_no_longer_persisted_has_not_ignored_it():
    metadata = stored([900, False], [900, False])
    assert not ignores_persisted_settings(DB, replace(SOURCE, starts_fenced=False), metadata)
