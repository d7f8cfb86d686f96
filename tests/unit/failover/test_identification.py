"""A server is changed, or gets a route, only once it is known to be this cluster's."""

from dataclasses import replace

import pytest
from unit.failover.leader import Leader
from unit.failover.observations import (
    DB1,
    DB2,
    FENCED,
    MARIADB,
    MYSQL,
    RECONNECTING,
    UPSTREAM,
    UUID3,
    gtids,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.api.failover import AutomaticRejoin, RejoinState
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.errors import Disconnected, LoginRefused
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.decisions import SourceAction, decide_source
from kingbus_node.failover.detection.outage_watch import _classify, _is_suspect
from kingbus_node.failover.nodes import replica_address
from kingbus_node.failover.observation import looks_errant, may_change
from kingbus_node.failover.outage import Found
from kingbus_node.failover.polling.applied_lag import LagMeter
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.rejoin_decisions import _attempt, decide_rejoin, why_not_clean
from kingbus_node.failover.replica_decisions import decide_replica
from kingbus_node.failover.restarts import ignores_persisted_settings
from kingbus_node.failover.switching.promotion import Progress, PromotionRunner
from kingbus_node.failover.switching.rejoin import check_rejoin
from kingbus_node.store.metadata import Boot, KnownSource, Metadata, Promotion, StoredSource
from kingbus_node.store.state import CurrentFile
from kingbus_node.util.errors import CommandRejected

NAMED = Metadata.source.to(StoredSource(identity=source_status().identity.key, server_id=1, since_file=1))
PROMOTION = Promotion(1, str(DB2), str(DB1))
REJOINING = Metadata.rejoins.to({str(DB2): AutomaticRejoin(RejoinState.WAITING, 1, 0)})
FOREIGN = source_status(identity=ServerIdentity(3, UUID3), gtids=ServerGtids(GtidSet.parse(f"{UUID3}:1-5")))
FILLED_MARIADB = replace(MARIADB, gtids=ServerGtids(MariadbState.parse("0-2-5")))
FILE = CurrentFile(1, "bin.000001", "bin.000001", 1, 4, closed=False)  # a source counts from its first file
IP = "192.0.2.1"


@pytest.mark.parametrize("status", [FOREIGN, FILLED_MARIADB], ids=["another history", "another flavor"])
def test_foreign_server_at_the_address_of_the_source_loses_the_route_but_is_not_fenced(status):
    seen = observation({DB1: LastPoll(status, log_gtids=gtids(10))}, metadata=NAMED)
    seen.state.file = FILE
    assert decide_source(seen).action is SourceAction.WITHDRAW_ROUTE


def test_source_under_another_name_is_not_fenced_as_a_former_source():
    known = Metadata.known_sources.to({"1": KnownSource(source_status().identity.key, str(DB2))})
    seen = observation({DB2: source_status()}, metadata=NAMED | known)
    seen.state.file = FILE
    assert decide_replica(seen, DB2, may_have_clients=False) is None


def test_replica_is_not_unfenced_in_the_middle_of_a_rewind():
    seen = observation({DB2: replica_status(access=FENCED, unfinished=True)})
    assert decide_replica(seen, DB2, may_have_clients=False) is None


def test_replica_of_another_flavor_is_not_searched_for_errant_transactions():
    assert not looks_errant(observation().state, replace(FILLED_MARIADB, upstream=UPSTREAM))


def test_mariadb_replica_knows_the_cluster_by_its_server_id():
    assert not observation(flavor=Flavor.MARIADB).is_this_cluster(replace(UPSTREAM, uuid="", server_id=77))


@pytest.mark.parametrize(
    ("server", "status", "ip"),
    [
        pytest.param(DB1, source_status(), IP, id="the source"),
        pytest.param(DB1, source_status(9), None, id="the source without its last transaction"),
        pytest.param(DB1, None, None, id="not polled"),
        pytest.param(DB2, replica_status(9), IP, id="the target of the promotion"),
        pytest.param(DB2, replica_status(11), None, id="an errant target"),
    ],
)
def test_only_an_identified_server_has_an_ip_address_for_the_route(server, status, ip):
    poll = LastPoll(status, ip=IP, log_gtids=gtids(10))
    leader = Leader({server: poll}, metadata=NAMED | Metadata.promotion.to(PROMOTION))
    leader.state.file = FILE
    assert leader.identified_ip(server) == ip


def test_second_ip_address_is_not_accepted_before_the_first_poll():
    leader = Leader({})
    leader.server.status = source_status()
    assert not leader.is_same_server(DB1, IP)


def test_nothing_is_promoted_or_rewound_before_the_log_has_read_a_source():
    leader = Leader({DB2: replica_status()})
    leader.state.executed = None
    leader.state.flavor = None
    with pytest.raises(CommandRejected, match="has read nothing"):
        check_rejoin(leader, DB2, MYSQL.identity.key, "2")
    with pytest.raises(CommandRejected):
        PromotionRunner(leader, None, None, leader)._await_applied(
            leader.term, PROMOTION, leader.server, Progress(), None
        )


def test_replica_is_managed_with_an_unknown_lag_before_the_log_has_read_a_source():
    seen = observation({DB2: replica_status()})
    seen.state.executed = None
    seen.state.flavor = None
    assert may_change(seen.config, seen.state, DB2, replica_status())
    assert seen.missing_count(DB2) == 0
    assert not LagMeter().measure(lambda _gtids: False).is_bounded


@pytest.mark.parametrize(
    ("error", "found"),
    [(LoginRefused("denied", code=1045), Found.UNKNOWN_LOGIN), (Disconnected("too many", code=1040), Found.REFUSAL)],
)
def test_error_from_a_server_shows_whether_it_can_be_the_source(error, found):
    assert _classify(error, has_timed_out=False) is found


@pytest.mark.parametrize(
    "seen",
    [
        observation({DB1: LastPoll(error="in a group", run_by_others=True)}, reader=RECONNECTING),
        observation(mode="off", reader=RECONNECTING, has_other_voter=False),
    ],
    ids=["run by another system", "one node without failover"],
)
def test_source_is_not_looked_for_if_nothing_could_follow(seen):
    assert not _is_suspect(seen)


def test_replica_of_this_cluster_keeps_its_own_account():
    assert observation().upstream_for(DB2, UPSTREAM, has_list=False) == UPSTREAM


def test_retired_former_source_does_not_rejoin():
    seen = observation({DB1: source_status()}, metadata=REJOINING)
    assert decide_rejoin(seen, DB2, 0).state is RejoinState.LEFT


def test_former_mariadb_source_that_has_started_unfenced_may_have_another_disk():
    known = Metadata.known_sources.to({"2": KnownSource(MARIADB.identity.key, str(DB2))})
    polls = {DB2: replace(FILLED_MARIADB, starts_fenced=False)}
    seen = observation(polls, metadata=REJOINING | known, flavor=Flavor.MARIADB, log="0-2-5")
    assert "without the fence" in _attempt(seen, DB2, polls[DB2]).reason


def test_unfinished_rewind_is_named_as_the_reason_for_another():
    assert "has not finished" in why_not_clean(observation(), DB2, replica_status(unfinished=True))


def test_server_that_reads_option_files_is_cleared_of_ignoring_its_persisted_settings():
    metadata = Metadata(Metadata.boots.to({str(DB1): Boot(7, ignored=True)}))
    assert not ignores_persisted_settings(DB1, source_status(), metadata)


def test_node_with_a_random_port_has_no_address_for_replicas():
    source = {"endpoints": [str(DB1)], "user": "kingbus"}
    assert replica_address(Config.model_validate({"source": source, "serve": {"listen": "127.0.0.1:0"}})) is None
