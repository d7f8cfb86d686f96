"""The monitor goes on when one of its own queries hangs, which a real server does not do on demand."""

from unittest.mock import Mock

import pytest

from kingbus_node.api.source import WaitsFor
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.commits import CommitCounters, IoQueue
from kingbus_node.source import commit_monitor
from kingbus_node.source.commit_monitor import CommitMonitor, Target

WRITER = {"Id": 9, "User": "app", "Host": "", "Command": "Query", "Time": 5, "State": "", "Info": "DELETE FROM t"}


def test_hung_data_volume_is_seen_although_system_tables_hang(monkeypatch):
    server = Mock(table=lambda _: [WRITER], required_value=lambda _: "151")
    server.query = server.value = Mock(side_effect=Disconnected("timed out"))
    monkeypatch.setattr(commit_monitor, "_TIMEOUT", 0.0)
    monkeypatch.setattr(commit_monitor, "read_commit_counters", lambda _: CommitCounters(data=(IoQueue(True, 3),)))
    monitor, target = CommitMonitor(Mock(), Mock(), Mock()), Target(Mock(), None)
    monitor._connect, monitor._sees_sessions, monitor._sees_bytes = lambda *_: server, True, True
    with pytest.raises(Disconnected):
        monitor._poll(target)
    for _ in range(3):
        monitor._poll(target)
    assert monitor.progress(server.endpoint).waits_for is WaitsFor.DISK
