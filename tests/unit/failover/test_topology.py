"""The leader's view of the managed servers while it changes some of them."""

from __future__ import annotations

import time
from unittest.mock import Mock

import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.server.status import AccessMode, ServerStatus
from kingbus_node.failover.topology import Topology
from kingbus_node.source.errors import Disconnected
from kingbus_node.util.addresses import Address

SOURCE, OTHER = Address("db1", 3306), Address("db2", 3306)


def test_failed_change_of_one_server_keeps_source_status(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the metadata would keep calling the source protected, whatever its polls show."""
    status = ServerStatus(Flavor.MYSQL, "9.7.4", "1", "uuid:1", AccessMode.READ_WRITE, GtidSet())
    monkeypatch.setattr(Topology, "polls", dict.fromkeys((SOURCE, OTHER), LastPoll(status, None, time.monotonic() - 1)))
    monkeypatch.setattr(Topology, "connect", Mock(side_effect=Disconnected("it does not answer")))
    servers = Topology(Mock(), Mock(), Mock(), Mock(), list)
    with pytest.raises(Disconnected), servers.connect_for_changes(OTHER):
        pass
    assert servers.status(OTHER) is None
    assert servers.status(SOURCE) is status
