"""The evidence on which a standby takes over, and which of the file and the log decides that it is one."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.errors import refused
from unit.failover.observations import (
    DB1,
    DB2,
    MARIADB,
    READING,
    RECONNECTING,
    UPSTREAM,
    UUID1,
    UUID3,
    gtids,
    observation,
    replica_status,
    with_failover,
)

from kingbus_node.api.failover import AutomaticRejoin, RejoinState
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.loader import ConfigError
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.external_source import ExternalCluster, ExternalServer
from kingbus_node.dbserver.external_writers import Replication, Writers
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.markers import Mark
from kingbus_node.failover.decisions import skipping_replicas
from kingbus_node.failover.external.lost_region import errant_in_log, has_taken_over, rewound_servers
from kingbus_node.failover.external.standby import (
    choose_target,
    event_changes,
    refuses_all_writes,
    standby_status,
    starting_events,
    takeover_warnings,
    why_writes_go_on,
)
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.external_poll import ExternalPoll
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.protection import mark_remedy, rebuild_command
from kingbus_node.failover.purge_decisions import Hold, why_held
from kingbus_node.failover.rejoin_decisions import decide_rejoin
from kingbus_node.failover.state import is_primary
from kingbus_node.source import settings
from kingbus_node.store.cluster_role import ClusterRole, Role
from kingbus_node.store.metadata import (
    FinishedPromotion,
    KnownSource,
    LastComparison,
    Metadata,
    Promotion,
    StoredSource,
    Unrewound,
)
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
    replication=Replication.NONE,
    writers=Writers(),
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
        (replace(CLOSED, replication=Replication.CURRENT), False, True, False),
        (replace(CLOSED, replication=Replication.UNKNOWN), False, True, False),
        (replace(CLOSED, replication=Replication.BEHIND), False, False, False),
        (replace(CLOSED, replication=Replication.STOPPED), False, False, False),
        (replace(CLOSED, writers=Writers(open_transactions=1)), False, False, True),
        (replace(CLOSED, writers=Writers(administrators=("app@web",))), False, True, True),
        (replace(CLOSED, writers=None), False, True, True),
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


@pytest.mark.parametrize(
    ("replication", "application_stopped", "advice"),
    [(Replication.UNKNOWN, False, "REPLICATION CLIENT"), (Replication.BEHIND, True, "let it catch up")],
)
def test_source_that_may_be_a_replica_gets_the_advice_that_fits(replication, application_stopped, advice):
    found = replace(CLOSED, replication=replication)
    assert advice in why_writes_go_on(standby(), found, application_stopped=application_stopped)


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


def test_scheduler_that_is_stopped_for_the_takeover_runs_afterwards():
    stopped = replace(CLOSED, scheduler_on=False, is_read_only=False)
    for has_run in (True, False):
        seen = standby(metadata=Metadata.event_scheduler.to(has_run))
        assert (seen.metadata | event_changes(seen, stopped)).event_scheduler is has_run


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


# Status and advice

COMPARED = Metadata.comparisons.to({str(DB1): LastComparison(replica_status().identity.key, 1)})
OF_CLUSTER = Metadata.source.to(StoredSource("mysql", identity=IDENTITY.key, since_file=1, clusters="theirs"))
HANDED_OVER = Metadata.known_sources.to({"1": KnownSource(IDENTITY.key, str(DB2))})
NO_LAG = AppliedLag(0, 0)


def ready(*, log_lag=NO_LAG, applied_lag=NO_LAG, metadata=None, **status):
    seen = standby({DB1: LastPoll(replica_status(**status), lag=applied_lag)}, COMPARED | (metadata or {}))
    return replace(seen, external=ExternalPoll(CLOSED, log_lag=log_lag))


@pytest.mark.parametrize(
    ("seen", "is_ready", "lag"),
    [
        (ready(), True, 0),
        (ready(log_lag=AppliedLag(60, 61)), False, 60),
        (ready(applied_lag=AppliedLag(30, 31)), False, 30),
        (ready(log_lag=AppliedLag()), True, None),
    ],
)
def test_standby_that_would_keep_the_application_waiting_is_not_ready(seen, is_ready, lag):
    status = standby_status(seen)
    assert (status.ready, status.lag_seconds) == (is_ready, lag)


def test_takeover_needs_a_log_with_gtids_and_polls_of_the_servers():
    seen = ready()
    assert choose_target(seen, DB1, accept_loss=True) == DB1
    with refused("conflict", naming=str(OLD)):
        choose_target(replace(seen, state=replace(seen.state, executed=None)), DB1, accept_loss=True)
    with refused("conflict", naming="gtid_mode = OFF"):
        choose_target(ready(metadata=Metadata.gtid_mode.to("OFF")), DB1, accept_loss=True)
    with refused("conflict"):
        choose_target(standby(), DB1, accept_loss=True)


def test_takeover_names_the_events_and_accounts_that_an_application_may_miss():
    metadata = Metadata.disabled_events.to(["hourly"]) | Metadata.uncopied_accounts.to(["app@%"])
    seen = ready(metadata=metadata, disabled_events=("hourly", "nightly"))
    accounts, events = takeover_warnings(seen, DB1)
    assert (accounts.rpartition(": ")[2], events.rpartition(": ")[2]) == ("app@%", "hourly")
    assert (
        starting_events(
            ready(metadata=metadata | Metadata.event_scheduler.to(False), disabled_events=("nightly",)), DB1
        )
        == []
    )
    assert starting_events(
        ready(metadata=metadata | Metadata.event_scheduler.to(True), disabled_events=("nightly",)), DB1
    ) == ["nightly"]


@pytest.mark.parametrize(("reader", "is_overdue"), [(READING, False), (RECONNECTING, True)])
def test_external_source_is_overdue_when_its_binlog_does_not_arrive(reader, is_overdue):
    assert replace(ready(), reader=reader).is_source_overdue is is_overdue


@pytest.mark.parametrize(
    ("comparisons", "is_in_doubt"), [({}, True), ({str(DB1): LastComparison(replica_status().identity.key, 1)}, False)]
)
def test_upgraded_standby_keeps_only_the_proofs_of_compared_servers(comparisons, is_in_doubt):
    seen = standby(metadata=Metadata.proofs.to(None) | Metadata.comparisons.to(comparisons))
    assert seen.with_poll(DB1, LastPoll(replica_status())).is_in_doubt(DB1) is is_in_doubt


def test_suggested_commands_name_a_server_that_has_the_tables():
    of_server = standby().state
    of_cluster = standby(metadata=OF_CLUSTER).state
    assert f"--from {OLD}" in str(rebuild_command(DB1, of_server))
    assert "--from HOST:PORT --source-defaults-file" in str(rebuild_command(DB1, of_cluster))
    assert "--source-defaults-file" in str(mark_remedy(DB1, Mark.DIFFERS, of_cluster))
    assert str(mark_remedy(DB1, Mark.DIFFERS, of_server)) == str(Mark.DIFFERS.remedy(DB1))


@pytest.mark.parametrize(("server_ids", "skipping"), [(["2"], [str(DB1)]), (["7"], [])])
def test_mariadb_replica_with_the_server_id_of_a_source_behind_the_other_cluster_skips_rows(server_ids, skipping):
    found = replace(cluster(Role.PRIMARY), role=ClusterRole(Role.PRIMARY, server_ids=server_ids))
    seen = replace(standby({DB1: replace(MARIADB, upstream=UPSTREAM)}), external=ExternalPoll(found))
    assert skipping_replicas(seen) == skipping


# A lost region


def primary_with(executed):
    return replace(cluster(Role.PRIMARY), gtids=ServerGtids(executed))


@pytest.mark.parametrize(
    ("metadata", "found", "errant"),
    [
        pytest.param(HANDED_OVER, primary_with(gtids(8)), f"{UUID1}:9-10", id="taken over without them"),
        pytest.param(HANDED_OVER, replace(cluster(Role.STANDBY), gtids=ServerGtids(gtids(8))), "", id="catching up"),
        pytest.param(HANDED_OVER, primary_with(GtidSet.parse(f"{UUID3}:1-5")), "", id="a foreign cluster"),
        pytest.param({}, primary_with(gtids(8)), "", id="the log is newer than the poll"),
    ],
)
def test_only_own_transactions_that_the_successor_has_left_behind_may_be_discarded(metadata, found, errant):
    assert errant_in_log(standby(metadata=metadata), found) == errant


@pytest.mark.parametrize(("logged", "hold"), [(8, None), (9, Hold.NOT_TAKEN_OVER)])
def test_server_keeps_the_binlogs_that_its_rewind_after_a_lost_region_needs(logged, hold):
    seen = replace(standby({DB1: replica_status()}, HANDED_OVER), external=ExternalPoll(primary_with(gtids(8))))
    assert why_held(seen, DB1, gtids(logged)) is hold


@pytest.mark.parametrize("found", [None, CLOSED, primary_with(MariadbState.parse("0-1-5"))])
def test_only_a_cluster_of_the_same_flavor_can_have_taken_over(found):
    assert not has_taken_over(standby(), found)


@pytest.mark.parametrize(("last_promotion", "rewound"), [(4, [str(DB1)]), (6, [])])
def test_gtids_prove_a_rewind_only_until_the_next_takeover(last_promotion, rewound):
    metadata = Metadata.unrewound.to(Unrewound(4, [str(DB1)], []))
    metadata |= Metadata.last_promotion.to(FinishedPromotion(last_promotion, str(OLD), str(DB2), 1))
    assert rewound_servers(ready(metadata=metadata)) == rewound


def test_standby_of_a_cluster_does_not_rewind_a_server_that_it_could_not_compare():
    metadata = OF_CLUSTER | Metadata.known_sources.to({"2": KnownSource(replica_status().identity.key, str(DB1))})
    metadata |= Metadata.rejoins.to({str(DB1): AutomaticRejoin(RejoinState.WAITING, 1, 0)})
    seen = standby({DB1: replica_status(upstream=None, marks=(Mark.NOT_COMPARED,))}, metadata)
    decision = decide_rejoin(with_failover(seen, rejoin="rewind"), DB1, 0)
    assert decision.action is None
    assert "--against" in str(decision.advice)


def test_standby_of_a_cluster_that_states_no_settings_is_ready_only_if_that_is_accepted():
    seen = ready(metadata=OF_CLUSTER | Metadata.behaviour.to(None))
    assert "add source_settings to" in str(standby_status(seen).obstacles[0])
    failover = OWN["failover"] | {"accept_differences": ["source_settings"]}
    config = Config.model_validate(
        {"source": OWN | {"failover": failover, "standby": {"endpoints": [str(OLD)], "user": "mover"}}}
    )
    assert standby_status(replace(seen, config=config)).ready
