"""How long the poller holds a failed login of the replication account against a server."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import Mock

import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover import monitor
from kingbus_node.failover.server.status import AccessMode, ServerStatus
from kingbus_node.source.errors import Disconnected, Refused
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
    with closing(monitor.ServerMonitor(Mock(servers=[DB]), "", Mock())) as servers:
        wait_until(lambda: server.poll.call_count > 3, 60, "some polls")
        assert (server.check_replication_user.call_count, servers.polls[DB].status.blockers) == (logins, blockers)
