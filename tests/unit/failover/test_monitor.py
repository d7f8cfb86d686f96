"""What the poller records with each poll."""

from contextlib import closing
from dataclasses import replace
from itertools import count
from types import SimpleNamespace

import pytest
from unit.failover.leader import ScriptedServer
from unit.failover.observations import (
    DB2,
    FENCED,
    MARIADB,
    MYSQL,
    NO_SEMI_SYNC,
    UPSTREAM,
    gtids,
    observation,
    replica_status,
    source_status,
)

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.managed.lost_accounts import VisibleAccounts
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover.polling import monitor, unused_domains
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import CurrentFile


class CountingServer(ScriptedServer):
    """Raises `login_error` at the first login of the replication account."""

    def __init__(self, login_error=None):
        super().__init__(MYSQL)
        self.login_error, self.logins, self.polls = login_error, 0, 0

    def poll(self, **_):
        self.polls += 1
        return self.status

    def binlog_filters(self):
        return ()

    def check_replication_user(self, _endpoint, _settings):
        self.logins += 1
        if self.logins == 1 and self.login_error is not None:
            raise self.login_error


def start_polling(monkeypatch, server, state, is_comparable=lambda *_: True, **log_methods):
    connections = SimpleNamespace(as_admin=lambda *_: server)
    monkeypatch.setattr(monitor, "_INTERVAL", 0.001)
    settings = SimpleNamespace(servers=[DB2], failover=SimpleNamespace(mode="off"))
    log = SimpleNamespace(state=state, **log_methods)
    return closing(monitor.ServerMonitor(settings, log, lambda *_: False, is_comparable, connections, {}))


@pytest.mark.parametrize(
    ("error", "logins", "blockers"),
    [(Disconnected("timed out"), 2, ()), (Refused("denied"), 1, ("refuses the replication account: denied",))],
)
def test_login_that_timed_out_is_retried_by_the_next_poll_but_a_refused_one_is_not(
    monkeypatch, error, logins, blockers
):
    server = CountingServer(error)
    monkeypatch.setattr(monitor, "_PRIVILEGE_CHECK_INTERVAL", 3600.0)
    with start_polling(monkeypatch, server, observation().state) as servers:
        wait_until(lambda: server.polls > 3, 60, "some polls")
        assert (server.logins, servers.polls[DB2].status.blockers) == (logins, blockers)


def test_poll_is_compared_with_the_log_from_before_it_began(monkeypatch):
    """The source commits, and the log grows, while the poll is on its way back."""
    state, commits, server = observation(log=gtids(1)).state, count(1), CountingServer()

    def poll(**_):
        committed = next(commits)
        state.executed = gtids(committed + 1)
        return source_status(committed)

    server.poll = poll
    with start_polling(monkeypatch, server, state) as servers:
        wait_until(lambda: servers.polls[DB2].status, 60, "a poll")
        found = servers.polls[DB2]
    assert (found.log_gtids, found.lost_gtids) == (found.status.gtids.executed, "")
    assert found.lag.at_most == 0


@pytest.mark.parametrize(
    ("before", "listed", "is_behind", "lost"),
    [
        pytest.param("1-1-5", "1-1-5", True, "2-2-3", id="new in the current file"),
        pytest.param("1-1-5,2-2-3", "1-1-5,2-2-3", True, "", id="idle"),
        pytest.param("1-1-5,2-2-3", None, True, "", id="the GTID_LIST has not arrived"),
        pytest.param("1-1-5,2-2-3", "1-1-5", False, "", id="deleted"),
        pytest.param("1-1-5,2-2-2", "1-1-5", True, "2-2-3", id="deleted and used again"),
    ],
)
def test_domain_that_a_server_has_never_seen_counts_unless_it_was_deleted(monkeypatch, before, listed, is_behind, lost):
    state = observation(flavor=Flavor.MARIADB, log="1-1-5,2-2-3").state
    state.file = CurrentFile(2, "binlog.000002", "binlog.000002", 10, 1000, False)
    earlier = observation(flavor=Flavor.MARIADB, log=before).state
    monkeypatch.setattr(unused_domains, "gtid_list", lambda _: listed and MariadbState.parse(listed))
    server = CountingServer()
    server.status = replace(MARIADB, gtids=ServerGtids(MariadbState.parse("1-1-5")))
    with start_polling(monkeypatch, server, state, state_at={9: earlier}.get, read=None) as servers:
        wait_until(lambda: server.polls > 3, 60, "some polls")
        found = servers.polls[DB2]
    assert (found.lag.at_least > 0, found.lost_gtids) == (is_behind, lost)
    assert monitor.unapplied_gtids(found.status, state.executed) == "2-2-3"


def test_poller_measures_how_far_the_log_is_behind_and_notes_when_it_has_caught_up(monkeypatch):
    state = observation(log=gtids(5)).state
    server = CountingServer()
    server.status = source_status(10)
    with start_polling(monkeypatch, server, state) as servers:
        wait_until(lambda: servers.polls[DB2].log_lag.at_least, 60, "a lag")
        behind = servers.polls[DB2]
        state.executed = gtids(10)
        wait_until(lambda: (poll := servers.polls[DB2]).at > poll.backlog_at, 60, "the backlog to end")
        found = servers.polls[DB2]
    assert found.log_lag.at_most == 0
    assert found.backlog_at > behind.at


def test_poll_that_cannot_be_compared_with_the_log_is_dropped_and_is_no_failure(monkeypatch):
    server = CountingServer()
    with start_polling(monkeypatch, server, observation().state, lambda *_: False) as servers:
        wait_until(lambda: server.polls > 3, 60, "some polls")
        found = servers.polls[DB2]
    assert (found.status, found.failed) == (None, False)


@pytest.mark.parametrize(
    ("status", "is_risk"),
    [
        (source_status(other_readers=("has other readers",)), True),
        (source_status(semi_sync=NO_SEMI_SYNC), True),
        (source_status(semi_sync=NO_SEMI_SYNC, access=FENCED), False),
        (source_status(1, semi_sync=NO_SEMI_SYNC), False),
        (replica_status(), False),
    ],
    ids=["other readers", "no semi-sync", "restarted", "emptied", "another server"],
)
def test_risk_of_the_source_is_kept_until_the_log_has_ended_its_protection(monkeypatch, status, is_risk):
    state, server = observation(metadata=Metadata.protected.to([str(DB2)])).state, CountingServer()
    monkeypatch.setattr(monitor, "source_identity", lambda _: source_status().identity.key)
    server.status = status
    with start_polling(monkeypatch, server, state) as servers:
        wait_until(lambda: servers.polls[DB2].status, 60, "a poll")
        server.status = source_status()
        wait_until(lambda: servers.polls[DB2].status is server.status, 60, "a poll without a risk")
        assert servers.polls[DB2].was_at_risk is is_risk
        state.metadata |= Metadata.protected.to([])
        wait_until(lambda: not servers.polls[DB2].was_at_risk, 60, "the poller to forget the risk")


def test_server_that_has_lost_its_accounts_cannot_be_promoted(monkeypatch):
    server = CountingServer()
    server.status = replica_status(visible_accounts=VisibleAccounts.ALL)
    server.lost_accounts = lambda *_: ["kingbus_admin"]
    with start_polling(monkeypatch, server, observation().state) as servers:
        wait_until(lambda: servers.polls[DB2].status, 60, "a poll")
        seen = observation({DB2: servers.polls[DB2]})
    assert "kingbus_admin" in str(seen.obstacles()[DB2])


@pytest.mark.parametrize(("upstream", "has_applied"), [(UPSTREAM, True), (None, False)])
def test_only_a_replica_is_known_to_have_its_newest_transaction_from_the_log(monkeypatch, upstream, has_applied):
    """Another server may have used the same GTID for a transaction of its own."""
    server = CountingServer()
    server.status = replica_status(9, upstream=upstream)
    with start_polling(monkeypatch, server, observation(log=gtids(9)).state) as servers:
        wait_until(lambda: servers.polls[DB2].status, 60, "a poll")
        server.status = replica_status(10, upstream=upstream)
        wait_until(lambda: servers.polls[DB2].status.gtids.executed == gtids(10), 60, "a poll with the whole log")
        seen = observation({DB2: servers.polls[DB2]})
    assert seen.has_applied_newest(DB2) is has_applied
