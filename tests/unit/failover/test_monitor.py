"""What the poller records with each poll."""

from __future__ import annotations

from contextlib import closing
from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from unit.failover.observations import gtids, source_status

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.status import ServerStatus
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover import monitor
from kingbus_node.util.addresses import Address

DB = Address("db2", 3306)
STATUS = ServerStatus(Flavor.MYSQL, "8.4.2", "2", "uuid:2", AccessMode.READ_ONLY, GtidSet())


@pytest.mark.parametrize(
    ("error", "logins", "blockers"),
    [(Disconnected("timed out"), 2, ()), (Refused("denied"), 1, ("refuses the replication account: denied",))],
)
def test_login_that_timed_out_is_retried_by_the_next_poll_but_a_refused_one_is_not(
    monkeypatch, error, logins, blockers
):
    server = Mock(poll=Mock(return_value=STATUS))
    server.check_replication_user.side_effect = [error, None]
    monkeypatch.setattr(monitor, "connect_admin", lambda *_: server)
    monkeypatch.setattr(monitor._Poller, "_filters", lambda *_: ())
    monkeypatch.setattr(monitor, "_INTERVAL", 0.001)
    monkeypatch.setattr(monitor, "_PRIVILEGE_CHECK_INTERVAL", 3600.0)
    with closing(monitor.ServerMonitor(Mock(servers=[DB]), Mock(), Mock(return_value=False))) as servers:
        wait_until(lambda: server.poll.call_count > 3, 60, "some polls")
        assert (server.check_replication_user.call_count, servers.polls[DB].status.blockers) == (logins, blockers)


def test_poll_is_compared_with_the_log_from_before_it_began(monkeypatch):
    """The source commits, and the log grows, while the poll is on its way back."""
    state, commits = SimpleNamespace(executed=gtids(1), metadata=Mock()), count(1)

    def poll(**_):
        committed = next(commits)
        state.executed = gtids(committed + 1)
        return source_status(committed)

    server = Mock(poll=poll, check_replication_user=Mock(return_value=None))
    monkeypatch.setattr(monitor, "connect_admin", lambda *_: server)
    monkeypatch.setattr(monitor._Poller, "_filters", lambda *_: ())
    monkeypatch.setattr(monitor, "_INTERVAL", 0.001)
    monkeypatch.setattr(monitor, "MAX_LAG", 0.01)
    with closing(monitor.ServerMonitor(Mock(servers=[DB]), SimpleNamespace(state=state), lambda *_: False)) as servers:
        wait_until(lambda: servers.polls[DB].earlier_gtids, 60, "polls for longer than the lag limit")
        found = servers.polls[DB]
    assert (found.log_gtids, found.lost_gtids) == (found.status.executed, "")
    assert found.earlier_gtids.count < found.log_gtids.count
