"""A replica is accused of lacking a database only if no order of polls and statements can explain that."""

from dataclasses import replace

import pytest
from unit.failover.observations import DB1, DB2, DB3, UPSTREAM, observation, replica_status, source_status

from kingbus_node.dbserver.managed.database_list import DatabaseList
from kingbus_node.failover.drift.missing_databases import MissingDatabases
from kingbus_node.failover.polling.monitor import LastPoll

SECONDS = range(8)


def source(second, names, count=10, creations=0):
    databases = DatabaseList(frozenset(names.split()), creations)
    return LastPoll(source_status(count, databases=databases), at=second)


def replica(second, names, count=10, **changes):
    changes = {"databases": DatabaseList(frozenset(names.split()), 0), "uptime": second, **changes}
    return LastPoll(replica_status(count, **changes), at=second)


def accused(rounds):
    """Return all findings of a series of polls."""
    watch = MissingDatabases()
    found = {}
    for polls in rounds:
        found |= watch.find(observation(polls))
    return found


def test_empty_replica_is_found_although_it_always_lags():
    rounds = ({DB1: source(now, "shop", 10 + now), DB2: replica(now, "", 8 + now)} for now in SECONDS)
    assert accused(rounds) == {DB2: ["shop"]}


def test_replica_that_lacks_a_database_of_the_source_and_another_replica_is_found():
    rounds = ({DB1: source(now, "old new"), DB2: replica(now, "new"), DB3: replica(now, "old new")} for now in SECONDS)
    assert accused(rounds) == {DB2: ["old"]}


def test_database_that_only_one_server_has_costs_no_candidate():
    rounds = ({DB1: source(now, "shop tmp"), DB2: replica(now, "shop"), DB3: replica(now, "shop x")} for now in SECONDS)
    assert accused(rounds) == {}


@pytest.mark.parametrize(
    "changes",
    [
        {"count": 9},
        {"uptime": 5},
        {"unfinished": True},
        {"databases": None},
        {"upstream": None},
        {"upstream": replace(UPSTREAM, has_filters=True)},
    ],
    ids=["behind", "polled briefly", "being filled", "not listed", "no replica", "marked"],
)
def test_replica_is_not_accused_while_it_is(changes):
    assert accused({DB1: source(now, "shop"), DB2: replica(now, "", **changes)} for now in SECONDS) == {}


def test_drop_after_the_last_poll_of_a_lost_source_costs_no_candidate():
    assert accused({DB1: source(0, "shop"), DB2: replica(now, "", 11)} for now in SECONDS) == {}


def test_replica_between_the_drop_and_the_recreation_of_a_database_is_not_accused():
    before = {DB1: source(-1, "shop"), DB2: replica(-1, "shop")}
    after = ({DB1: source(now, "shop", 12, creations=1), DB2: replica(now, "", 11)} for now in SECONDS)
    assert accused([before, *after]) == {}
