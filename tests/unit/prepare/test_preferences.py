"""The edits of a candidate's zone, priority and manual-only in a cluster's directory."""

from functools import partial
from unittest.mock import MagicMock

import pytest
from support.errors import refused

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.changes.candidates.add import AddCandidateRequest, add_candidate
from kingbus_node.jobs.changes.candidates.preferences import Preferences, remove_preferences, set_preferences
from kingbus_node.jobs.cluster_files.check import check_files
from kingbus_node.jobs.cluster_files.files import ClusterFiles, read_configuration, write_private
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.util.addresses import Address

SERVER = Address("db2.example.com", 3306)
SHARED = """\
source:
  endpoints: [db1]
  user: kingbus
  failover: {mode: manual, candidates: [db2.example.com]}
"""


@pytest.fixture
def files(tmp_path):
    write_private(tmp_path / "kingbus.yaml", SHARED.encode())
    for host in "ab":
        write_private(tmp_path / host / "kingbus.yaml", f"{SHARED}node: {{name: {host}}}\n".encode())
    return ClusterFiles(tmp_path)


def edit(files, function, **arguments):
    """Store an edit, and return the configuration that a host's node would read."""
    files.change_configuration(partial(function, server=SERVER, **arguments))
    files.write()
    return read_configuration(files.directory / "b")[1]


def test_names_with_dots_reach_every_host_and_other_values_stay(files):
    edit(files, set_preferences, preferences=Preferences("eu.west", 10, manual_only=True))
    config = edit(files, set_preferences, preferences=Preferences(priority=5))
    assert config.placement.zones == {"eu.west": (str(SERVER),)}
    assert (config.source.failover.priorities, config.source.failover.manual_only) == ({SERVER: 5}, (SERVER,))
    config = edit(files, set_preferences, preferences=Preferences("east", manual_only=False))
    assert (config.placement.zones, config.source.failover.manual_only) == ({"east": (str(SERVER),)}, ())
    assert files.overrides("a") == files.overrides("b") == []


def test_repeated_edit_changes_nothing(files):
    preferences = Preferences("west", 10, manual_only=True)
    edit(files, set_preferences, preferences=preferences)
    files.change_configuration(partial(set_preferences, server=SERVER, preferences=preferences))
    assert files.changes == {}


def test_retired_server_leaves_no_key_that_an_earlier_release_refuses(files):
    before = files.document("b")
    edit(files, set_preferences, preferences=Preferences("west", 10, manual_only=True))
    edit(files, remove_preferences, used_hosts=())
    assert files.document("b") == before


@pytest.mark.parametrize(("used_hosts", "zones"), [((), ["kb2"]), ((SERVER.host,), [SERVER.host, "kb2"])])
def test_entries_without_a_port_are_removed_unless_the_host_is_in_use(used_hosts, zones):
    failover = {"priorities": {SERVER.host: 1, "db3": 2}, "manual_only": f"db3, {SERVER.host}"}
    document = {"source": {"failover": failover}, "placement": {"zones": {"west": [SERVER.host, "kb2"]}}}
    remove_preferences(document, SERVER, used_hosts)
    assert failover == {"priorities": {"db3": 2}, "manual_only": ["db3"]}
    assert document["placement"] == {"zones": {"west": zones}}


def test_check_warns_of_a_server_that_is_not_managed(files):
    files.change_source(lambda source: source["failover"].update(manual_only=["db2"]))
    assert any("manual_only names db2:3306" in warning for warning in check_files(files.config).warnings)


def test_preferences_of_a_read_replica_are_refused_before_any_change(files):
    context = MagicMock()
    context.client.status.return_value.is_standby = False
    deployment = context.cluster.change.return_value.__enter__.return_value
    deployment.files = files
    request = AddCandidateRequest(SERVER, FillOptions(), reads_only=True, preferences=Preferences(priority=1))
    with refused(Reason.SETTINGS, naming="--priority"):
        add_candidate(context, request)
    assert files.changes == {}
