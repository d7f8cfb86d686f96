"""Which disconnected readers hold back retention, and the warning before they lose their binlogs."""

from dataclasses import replace

from kingbus_node.api.replicas import ReaderAtRisk
from kingbus_node.retention.disconnected_replicas import DisconnectedReader, readers_at_risk, resumable_readers
from kingbus_node.retention.policy import RetentionPolicy, SegmentUse
from kingbus_node.serve.connections import ReplicaReport

HOUR = 3600.0
SEGMENTS = [SegmentUse(first, 100, (4 - at) * HOUR, first) for at, first in enumerate(range(1, 500, 100))]


def left(server_id: int, user: str, index: int, *, registered: bool = False) -> ReplicaReport:
    return ReplicaReport(
        1, server_id, "", "h", 1, user, "", registered, "", 0, "binlog.1", 4, index, 0, "", 0, 0.0, last_seen=index
    )


def test_each_replica_counts_but_only_the_latest_tool_per_user() -> None:
    tools = [left(2, "cdc", 20), left(1, "cdc", 10), left(3, "audit", 5)]
    servers = [left(4, "repl", 7, registered=True), left(5, "repl", 30, registered=True)]
    assert sorted(one.index for one in resumable_readers(tools + servers, [], 1, 100)) == [5, 7, 20, 30]
    back = [left(9, "cdc", 40), left(8, "repl", 40, registered=True), replace(left(7, "audit", 40), once=True)]
    assert sorted(one.index for one in resumable_readers(tools + servers, back, 1, 100)) == [5, 7, 30]


def test_reader_that_cannot_resume_does_not_hold_retention() -> None:
    assert resumable_readers([left(1, "a", 5), replace(left(2, "b", 50), error="1236", file="")], [], 10, 100) == []


def test_at_risk_reports_the_time_until_binlogs_are_purged() -> None:
    reader = [DisconnectedReader("x", "cdc", 150, 3 * HOUR)]
    for policy, hours in (
        (RetentionPolicy(max_age=8 * HOUR), 5),
        (RetentionPolicy(max_age=8 * HOUR, max_bytes=600), 2),
        (RetentionPolicy(max_bytes=100, keep_for_replicas_for=10 * HOUR), 7),
    ):
        assert readers_at_risk(reader, SEGMENTS, policy) == [ReaderAtRisk("x", "cdc", hours * HOUR)]
    assert readers_at_risk(reader, SEGMENTS, RetentionPolicy(max_age=100 * HOUR)) == []
    assert (
        readers_at_risk(
            [DisconnectedReader("x", "cdc", 450, HOUR), DisconnectedReader("y", "cdc", 1, 30)],
            SEGMENTS,
            RetentionPolicy(max_age=1),
        )
        == []
    )
