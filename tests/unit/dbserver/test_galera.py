"""The settings that a Galera cluster needs for equal GTIDs, and how its members are told apart."""

from dataclasses import replace

import pytest

from kingbus_node.dbserver.facts.group import GaleraSettings, Group, GroupKind
from kingbus_node.dbserver.facts.identity import ServerIdentity, member_of
from kingbus_node.dbserver.galera import drift_warning, gtid_problem, lacking_settings
from kingbus_node.store.metadata import Metadata, StoredSource, without_member

SETTINGS = GaleraSettings(gtid_mode=True, cluster_domain=7, own_domain=1, logs_others=True)


def member(**changes) -> Group:
    return Group(GroupKind.GALERA, "cluster", is_online=True, member="abc", galera=replace(SETTINGS, **changes))


@pytest.mark.parametrize(
    ("members", "lacking"),
    [
        ([member(), member(own_domain=2)], ()),
        ([None, Group(GroupKind.GROUP_REPLICATION, "group", is_online=True)], ()),
        ([member(), member(gtid_mode=False)], ("wsrep_gtid_mode = ON",)),
        ([member(logs_others=False), member(logs_others=False)], ("log_slave_updates = ON",)),
        ([member(), member(cluster_domain=8)], ("one wsrep_gtid_domain_id",)),
    ],
)
def test_lacking_settings_of_any_member_are_a_problem(members, lacking):
    assert lacking_settings(members) == lacking
    assert bool(gtid_problem(members)) == bool(lacking)


def test_local_writes_in_the_cluster_domain_are_only_a_warning():
    assert not drift_warning([member()])
    assert drift_warning([member(own_domain=7)])
    assert not gtid_problem([member(own_domain=7)])


def test_member_is_part_of_the_identity_only_with_equal_gtids():
    assert ServerIdentity(1, member=member_of(member())).key == "server_id:1/abc"
    assert ServerIdentity(1, member=member_of(member(gtid_mode=False))).key == "server_id:1"


def test_stored_identity_stays_what_earlier_releases_compare():
    key = ServerIdentity(1, member="abc").key
    stored = Metadata(Metadata.source.to(StoredSource(identity=without_member(key), member="abc")))
    assert (stored["source"]["identity"], stored["source"]["member"]) == ("server_id:1", "abc")
    assert stored.source.key == key
    assert "member" not in Metadata.source.to(StoredSource(identity="server_id:1"))["source"]
