"""The evidence on which a standby takes over, and which of the file and the log decides that it is one."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
from unit.failover.observations import DB1, DB2, UUID1, UUID3, gtids, observation, replica_status

from kingbus_node.config.loader import ConfigError
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.external_source import ExternalCluster, ExternalServer
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.standby import event_changes, refuses_all_writes, why_writes_go_on
from kingbus_node.failover.state import is_primary
from kingbus_node.source import settings
from kingbus_node.store.cluster_role import ClusterRole, Role
from kingbus_node.store.metadata import KnownSource, Metadata, Promotion, StoredSource
from kingbus_node.util.addresses import Address

OLD = Address("old", 3306)
OWN = {"endpoints": [str(DB1)], "user": "kingbus", "failover": {"mode": "automatic", "candidates": [str(DB2)]}}
PRIMARY = Config.model_validate({"source": OWN})
STANDBY = Config.model_validate({"source": OWN | {"standby": {"endpoints": [str(OLD)], "user": "mover"}}})
NEW_STANDBY = Metadata(Metadata.settings.to(settings.seed(STANDBY)))
IDENTITY = ServerIdentity(1, UUID1)
CLOSED = ExternalServer(
    IDENTITY,
    ServerGtids(gtids(10)),
    is_read_only=True,
    refuses_administrators=True,
    is_replica=False,
    scheduler_on=True,
    enabled_events=frozenset({"`shop`.`nightly`"}),
)


def standby(polls=None, metadata=None):
    source = Metadata.source.to(StoredSource("mysql", identity=IDENTITY.key, since_file=1))
    seen = observation(polls, metadata={**NEW_STANDBY, **source, **(metadata or {})}, config=STANDBY, source=OLD)
    return replace(seen, state=replace(seen.state, file=SimpleNamespace(id=1)))


def cluster(role, chain=("theirs",)):
    return ExternalCluster(IDENTITY, ServerGtids(gtids(10)), ClusterRole(role), chain)


@pytest.mark.parametrize(
    ("found", "has_ended", "has_ended_if_stopped", "is_final"),
    [
        (CLOSED, True, True, True),
        (replace(CLOSED, refuses_administrators=False), True, True, False),
        (replace(CLOSED, is_read_only=False, refuses_administrators=False), False, True, False),
        (replace(CLOSED, is_replica=True), False, True, False),
        (replace(CLOSED, identity=ServerIdentity(3, UUID3)), False, False, True),
        (cluster(Role.HANDED_OVER), True, True, True),
        (cluster(Role.PRIMARY), False, True, False),
        (cluster(Role.STANDBY, ("theirs", "a third")), False, True, False),
        (cluster(Role.STANDBY, ("theirs", "ours")), True, True, True),
    ],
)
def test_writes_count_as_ended_only_on_evidence(found, has_ended, has_ended_if_stopped, is_final):
    seen = standby()
    assert (not why_writes_go_on(seen, found, application_stopped=False)) is has_ended
    assert (not why_writes_go_on(seen, found, application_stopped=True)) is has_ended_if_stopped
    assert refuses_all_writes(seen, found) is is_final


@pytest.mark.parametrize("stated", [None, "", "{}", '{"role": "of a later release"}', "[1]"])
def test_cluster_with_an_unknown_role_counts_as_taking_writes(stated):
    assert ClusterRole.parse(stated).role is Role.PRIMARY


def test_cluster_counts_as_taking_writes_from_the_start_of_its_takeover():
    handed_over = standby(metadata=Metadata.known_sources.to({"1": KnownSource(IDENTITY.key, str(DB1))})).metadata
    taking_back = handed_over | Metadata.promotion.to(Promotion(2, str(DB1), str(OLD), is_takeover=True))
    roles = [ClusterRole.parse(ClusterRole.of(one).to_text()).role for one in (NEW_STANDBY, handed_over, taking_back)]
    assert roles == [Role.STANDBY, Role.HANDED_OVER, Role.PRIMARY]


def test_only_events_that_are_seen_enabled_at_the_source_will_start():
    seen = standby({DB1: replica_status(disabled_events=("`shop`.`nightly`", "`hidden`.`hourly`"))})
    assert list((seen.metadata | event_changes(seen, CLOSED)).disabled_events) == ["`hidden`.`hourly`"]


def test_standby_sends_each_login_only_to_its_own_servers():
    reading = settings.effective_settings(STANDBY, NEW_STANDBY)
    managing = settings.managed_settings(STANDBY, NEW_STANDBY)
    assert (reading.user, reading.servers, reading.semi_sync, reading.failover.mode) == ("mover", (OLD,), False, "off")
    assert (managing.user, managing.servers) == ("kingbus", (DB1, DB2))
    assert not any(is_primary(STANDBY, NEW_STANDBY, str(server)) for server in (OLD, DB1, DB2))


def test_file_decides_the_role_only_of_a_new_cluster():
    taken_over = Metadata(Metadata.settings.to(settings.after_promotion(STANDBY, NEW_STANDBY, DB2)))
    never_standby = Metadata(Metadata.settings.to(settings.seed(PRIMARY)))
    assert [settings.first_endpoint(STANDBY, one) for one in (Metadata(), taken_over, never_standby)] == [OLD, DB2, DB1]

    assert settings.first_endpoint(PRIMARY, NEW_STANDBY) == OLD
    with pytest.raises(ConfigError):
        settings.effective_settings(PRIMARY, NEW_STANDBY)
