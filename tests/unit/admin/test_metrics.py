"""The names, types and samples of the Prometheus metrics."""

from dataclasses import replace

from prometheus_client.parser import text_string_to_metric_families
from unit.admin.fakes import REPLICA, STATUS, FakeNode

from kingbus_node.admin.backend import Counters
from kingbus_node.admin.metrics import Metrics, snapshot
from kingbus_node.api.cluster import CopyProgress
from kingbus_node.api.failover import Protection
from kingbus_node.api.source import Source
from kingbus_node.archive.calls import ArchiveState
from kingbus_node.serve.latency import LatencyHistogram

PROMISED = [
    "raft_term",
    "raft_is_leader",
    "raft_commit_index",
    "raft_last_index",
    "raft_leader_changes_total",
    "raft_quorum",
    "raft_commit_seconds",
    "fsync_seconds",
    "source_ack_latency_seconds",
    "replica_send_latency_seconds",
    "source_connected",
    "source_lag_seconds",
    "source_events_total",
    "source_bytes_total",
    "source_transactions_total",
    "source_reconnects_total",
    "source_semisync_acks_total",
    "replicas",
    "replica_lag_seconds",
    "replica_lag_bytes",
    "replica_sent_bytes_total",
    "replica_errors_total",
    "store_bytes",
    "store_segments",
    "store_free_bytes",
    "store_oldest_timestamp_seconds",
    "store_corruptions_total",
    "build_info",
]


def scrape(node: FakeNode) -> str:
    metrics = Metrics("1.2.3")
    metrics.attach(node)
    return metrics.exposition().decode()


def samples(text: str) -> dict[tuple[str, str], float]:
    found = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    named = {(one.name, ",".join(f"{k}={v}" for k, v in sorted(one.labels.items()))): one.value for one in found}
    assert len(named) == len(found)
    return named


def test_promised_metrics_have_help_and_no_library_extras() -> None:
    text = scrape(FakeNode())
    families = {family.name: family for family in text_string_to_metric_families(text)}
    for name in PROMISED:
        family = families[f"kingbus_{name.removesuffix('_total')}"]
        assert family.documentation
        assert (family.type == "counter") == name.endswith("_total")
    assert all(name.startswith("kingbus_") for name in families)
    assert "_created" not in text


def test_a_replica_with_two_connections_has_one_series_of_each() -> None:
    newer = replace(REPLICA, connection=9, lag_bytes=3, sent_bytes=5000)
    found = samples(scrape(FakeNode(replace(STATUS, replicas=[newer, REPLICA]))))
    label = f"replica={REPLICA.id}"
    assert found["kingbus_replicas", ""] == 2
    assert found["kingbus_replica_lag_bytes", label] == 3
    assert found["kingbus_replica_sent_bytes_total", label] == 5000


def test_only_a_filtered_replica_has_series_for_its_filter() -> None:
    filtered = replace(REPLICA, id="cdc", tables='shop.`a"b`', saved_bytes=700)
    found = samples(scrape(FakeNode(replace(STATUS, replicas=[filtered, REPLICA]))))
    assert {key: value for key, value in found.items() if "saved" in key[0] or "filter" in key[0]} == {
        ("kingbus_replica_filter_info", 'replica=cdc,tables=shop.`a"b`'): 1,
        ("kingbus_replica_saved_bytes_total", "replica=cdc"): 700,
        ("kingbus_replicas_saved_bytes_total", ""): 900,
    }


def test_disconnected_replica_has_no_series_but_stays_in_the_total() -> None:
    found = samples(scrape(FakeNode(replace(STATUS, replicas=[]))))
    assert not [name for name, label in found if label.startswith("replica=")]
    assert found["kingbus_replicas_sent_bytes_total", ""] == 8192


def test_only_the_leader_exports_the_source_state() -> None:
    leader = samples(scrape(FakeNode()))
    assert leader["kingbus_source_state", "state=connected"] == 1
    assert leader["kingbus_source_state", "state=refused"] == 0
    assert sum(leader["kingbus_verdict", f"state={state}"] for state in ("healthy", "degraded", "down")) == 1
    stopped = Source("db:3306", "stopped", None, False, None, None, None)
    follower = samples(scrape(FakeNode(replace(STATUS, role="follower", source=stopped))))
    assert not [name for name, _ in follower if name == "kingbus_source_state"]
    assert follower["kingbus_source_connected", ""] == 0
    assert ("kingbus_source_lag_seconds", "") not in follower


def test_copy_progress_is_exported_only_during_a_copy() -> None:
    quiet = samples(scrape(FakeNode()))
    assert not [name for name, _ in quiet if "cop" in name]
    found = samples(scrape(FakeNode(replace(STATUS, copying=CopyProgress("node-2", 5, 20)))))
    assert found["kingbus_store_copied_bytes", ""] == 5
    assert found["kingbus_store_copy_total_bytes", ""] == 20


def test_first_backup_follows_the_oldest_binlog_the_last_gap_and_the_last_reset() -> None:
    state = ArchiveState(earliest=15, backups=[(10.0, 0), (20.0, 0), (30.0, 0), (40.0, 7)])
    assert state.first_backup(gap_time=0, history=0) == 20
    assert state.first_backup(gap_time=25, history=0) == 30
    assert state.first_backup(gap_time=0, history=7) == 40
    assert state.first_backup(gap_time=45, history=7) is None
    assert replace(state, earliest=None).first_backup(gap_time=0, history=0) is None


def test_send_latency_buckets_are_cumulative_over_workers() -> None:
    first, second = LatencyHistogram(), LatencyHistogram()
    for histogram, seconds in ((first, -1.0), (first, 0.001), (second, 0.002), (second, 60.0)):
        histogram.observe(seconds)
    counters = Counters(send_latency=first + second)
    (family,) = (one for one in snapshot(STATUS, counters, "1") if one.name == "kingbus_replica_send_latency_seconds")
    found = {sample.labels.get("le", sample.name.rpartition("_")[2]): sample.value for sample in family.samples}
    assert [found[key] for key in ("0.0001", "0.001", "0.0025", "5.0", "+Inf", "count")] == [1, 2, 3, 3, 4, 4]
    assert round(found["sum"], 3) == 60.003


def test_ack_latency_counts_clock_skew_as_zero() -> None:
    metrics = Metrics("1.2.3")
    metrics.observe_ack(-0.5)
    metrics.observe_ack(0.25)
    found = samples(metrics.exposition().decode())
    assert found["kingbus_source_ack_latency_seconds_count", ""] == 2
    assert found["kingbus_source_ack_latency_seconds_sum", ""] == 0.25


def test_failover_time_has_a_sample_only_if_it_is_known():
    key = ("kingbus_source_failover_estimated_seconds", "")
    known = replace(STATUS, protected=Protection("protected", failover_seconds=1.5))
    assert samples(scrape(FakeNode(known)))[key] == 1.5
    assert key not in samples(scrape(FakeNode(replace(STATUS, protected=Protection("unprotected")))))
