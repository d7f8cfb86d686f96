"""What the operator's alerts and the dashboard's panels say when data is bad or missing, as promtool evaluates them."""

import json
from dataclasses import replace

import pytest
import yaml
from support.paths import ROOT
from support.tools.prometheus import promtool
from unit.admin.fakes import STATUS, FakeNode
from unit.operator.builders import inputs

from kingbus_node.admin.metrics import snapshot
from kingbus_node.api.binlogs import ArchiveStatus
from kingbus_node.api.failover import ServerHealth
from kingbus_operator.build.monitoring import prometheus_rule
from kingbus_operator.shell.metrics import Metrics

NODE = 'kingbus_build_info{namespace="default", job="orders", instance="a"}'
LISTED = 'kingbus_operator_cluster_info{job="op", instance="o", cluster_namespace="default", cluster_name="orders"}'
ACTIVE = 'kingbus_operator_is_leader{job="op", instance="o"}'
WAS_DOWN = 'ALERTS{namespace="default", job="orders", alertname="KingbusClusterDown", alertstate="pending"}'
ENDS, STAYS = "1x9 stale", "1x500"  # by minutes
SERVERS = [
    ServerHealth("db1:3306", "source", "up", takes_reads=True),
    ServerHealth("db2:3306", "candidate", "up", applied_lag_seconds=900),
]


def check(directory, series, query, minute, expected, rules=()):
    """Assert the samples of a query. `series` and `expected` map labels to values."""
    samples = [{"labels": labels, "value": value} for labels, value in expected.items()]
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": f"{minute}m", "exp_samples": samples}],
    }
    (directory / "rules.yaml").write_text(yaml.safe_dump({"groups": [{"name": "kingbus", "rules": [*rules]}]}))
    (directory / "test.yaml").write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [test]}))
    promtool("test", "rules", "test.yaml", cwd=directory)


@pytest.mark.parametrize(
    ("series", "minute", "fires"),
    [
        pytest.param({NODE: ENDS, LISTED: STAYS, ACTIVE: STAYS}, 11, True, id="all pods are pending"),
        pytest.param({NODE: ENDS, LISTED: ENDS, ACTIVE: ENDS}, 11, True, id="the operator is gone too"),
        pytest.param({WAS_DOWN: ENDS}, 480, True, id="down for days, and Prometheus was restarted"),
        pytest.param({NODE: ENDS}, 1500, True, id="for a day, and no operator is scraped"),
        pytest.param({NODE: ENDS, NODE.replace("default", "other"): STAYS}, 11, True, id="a namesake runs"),
        pytest.param({NODE: ENDS, LISTED: ENDS, ACTIVE: STAYS}, 11, False, id="deleted"),
        pytest.param({LISTED: STAYS, ACTIVE: STAYS}, 11, False, id="being created"),
        pytest.param({NODE: ENDS, NODE.replace('"a"', '"b"'): "_x15 1x9"}, 16, False, id="back at another address"),
    ],
)
def test_cluster_without_targets_is_down_unless_it_was_deleted(tmp_path, series, minute, fires):
    rules = [one for one in prometheus_rule(inputs())["spec"]["groups"][0]["rules"] if "ClusterDown" in one["alert"]]
    expected = {'{namespace="default", job="orders"}': 1} if fires else {}
    check(tmp_path, series, 'count by (namespace, job) (ALERTS{alertstate="firing"})', minute, expected, rules)


def test_operator_lists_a_cluster_until_it_is_deleted():
    metrics = Metrics()
    for name in ("orders", "users"):
        metrics.set_phase("default", name, "Pending")
    for name in ("users", "never-seen"):
        metrics.forget("default", name)
    listed = [line for line in metrics.exposition().decode().splitlines() if "cluster_info{" in line]
    assert listed == ['kingbus_operator_cluster_info{cluster_name="orders",cluster_namespace="default"} 1.0']


def scraped(target='instance="10.0.0.1:8080"', **changes):
    """Return the series of a node whose status has these changes."""
    series = {}
    for family in snapshot(replace(STATUS, **changes), FakeNode().counters(), "1"):
        for one in family.samples:
            labels = "".join(f", {name}={json.dumps(value)}" for name, value in one.labels.items())
            series[f'{one.name}{{job="orders", {target}{labels}}}'] = f"{float(one.value)}x1"
    return series


@pytest.mark.parametrize(
    ("title", "series", "expected"),
    [
        ("Newest backup", {}, {}),
        ("Newest backup", scraped(archive=ArchiveStatus("s3://unlisted")), {}),
        ("Newest backup", scraped(archive=ArchiveStatus("s3://b", 50)), {"{}": -1}),
        ("Newest backup", scraped(archive=ArchiveStatus("s3://b", 50, last_backup=20)), {"{}": 40}),
        ("Maximum replica lag", scraped(servers=SERVERS), {"{}": 900}),
        ("Applied lag", scraped(servers=SERVERS), {'{server="db2:3306"}': 900}),
        ("Servers that take reads", scraped(servers=SERVERS), {'{server="db2:3306"}': 0}),
        ("Source server", scraped(servers=SERVERS), {'{server="db1:3306"}': 1}),
        ("Leader", scraped(), {'{name="10.0.0.1:8080"}': 1}),
        ("Leader", scraped('instance="10.0.0.1:8080", pod="orders-1"'), {'{name="orders-1"}': 1}),
        ("Leader", scraped(role="follower"), {'{name="NONE"}': 0}),
        ("Source", scraped(), {'{state="connected"}': 1}),
        ("Source", scraped(role="follower"), {'{state="unknown"}': 0}),
        ("Source server", {}, {'{server="failover off, or no leader"}': 0}),
        ("Verdict", scraped(role="follower"), {"{}": 0}),
        ("Verdict", scraped(role="follower") | scraped('instance="b"', quorum=False), {"{}": 1}),
        ("Verdict", scraped(quorum=False), {"{}": 2}),
    ],
)
def test_panel_shows_what_status_says(tmp_path, title, series, expected):
    query = panels()[title]["targets"][0]["expr"].replace("$namespace", ".*").replace("$cluster", "orders")
    check(tmp_path, series, f"max by (name, server, state) ({query})", 1, expected)


def test_dashboard_still_offers_a_cluster_that_is_down(tmp_path):
    series = {WAS_DOWN: STAYS, 'ALERTS{namespace="other", job="web", alertname="WebDown"}': STAYS}
    _, *variables = dashboard()["templating"]["list"]
    for variable in variables:
        selector = variable["query"]["query"].removeprefix("label_values(").rpartition(",")[0]
        check(tmp_path, series, f"count by (job) ({selector.replace('$namespace', '.*')})", 1, {'{job="orders"}': 1})


def test_only_a_listed_archive_reads_as_no_backup():
    shown = {title: panel.get("fieldConfig", {}).get("defaults", {}) for title, panel in panels().items()}
    assert [title for title, one in shown.items() if one.get("noValue", "").startswith(("no backup", "never"))] == []
    assert shown["Newest backup"]["mappings"][0]["options"]["-1"]["text"] == "no backup"


def panels():
    return {one["title"]: one for one in dashboard()["panels"] if one["type"] != "row"}


def dashboard():
    return json.loads((ROOT / "deploy/monitoring/dashboard.json").read_text())
