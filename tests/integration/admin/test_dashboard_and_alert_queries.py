"""Every dashboard panel and every alert finds its data in a real Prometheus that scrapes three real nodes.

Alert expressions are evaluated with `bool` after each comparison. A healthy cluster then returns zeros, while a missing
metric or mismatched labels still return nothing.
"""

import json
import math
import re
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from prometheus_client import start_http_server
from support.failover.healing import wait_rejoin, with_table
from support.failover.rejoining import CHANGE, TABLE, crash, roles
from support.failover.testbed import MARIADB, FailoverEnv
from support.paths import ROOT
from support.servers.semi_sync import OPTIONS
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool
from support.tools import prometheus
from support.workloads.repeating import repeating

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.transport.certificates import CERTIFICATE, KEY, create_certificates
from kingbus_node.demo.dba import Dba, backup_arguments
from kingbus_node.demo.waiting import wait_until
from kingbus_operator.shell.metrics import Metrics as OperatorMetrics

MONITORING = ROOT / "deploy" / "monitoring"
SETTINGS = {"raft": {"election_timeout": "4s"}}  # no spurious election on a busy machine
LATENCY_ALERTS = {
    "KingbusCommitSlow": ("kingbus_raft_commit_seconds", 0.5),
    "KingbusFsyncSlow": ("kingbus_fsync_seconds", 0.1),
}
"""The latency alerts, each with its histogram and the largest bucket that counts as fast enough."""
FAILOVER_ALERTS = (
    "KingbusSourceUnprotected",
    "KingbusFailoverTimeGrowing",
    "KingbusSourceFailedOver",
    "KingbusManagedServerDown",
    "KingbusSourceCrashLooping",
    "KingbusErrantTransactions",
    "KingbusRewindRefused",
    "KingbusErrantTransactionsSaved",
    "KingbusAppliedLagHigh",
    "KingbusNoReadReplica",
)
ARCHIVE_ALERTS = ("KingbusArchiveBehind", "KingbusForeignArchive", "KingbusBackupOld", "KingbusBackupMissing")
COMPARISON = re.compile(r'("[^"]*")|(?<![=!<>~])(==|!=|<=|>=|<|>)(?![=~"])(?!\s*bool)')


def dashboard() -> dict[str, list[dict[str, object]]]:
    document = json.loads((MONITORING / "dashboard.json").read_text())
    assert isinstance(document, dict)
    return document


def panels() -> list[tuple[str, str]]:
    """Return the title and the expression of every dashboard query."""
    found = []
    for panel in dashboard()["panels"]:
        targets = panel.get("targets", [])
        assert isinstance(targets, list)
        found += [(str(panel["title"]), str(target["expr"])) for target in targets]
    return found


def filled(expression: str) -> str:
    """Replace Grafana's variables."""
    return expression.replace("$namespace", ".*").replace("$cluster", "orders").replace("$__rate_interval", "30s")


def metrics_of(expression: str) -> set[str]:
    return set(re.findall(r"\b(kingbus_\w+|up)\b", expression))


def alerts(file: str = "rules.yaml") -> list[tuple[str, str]]:
    document = yaml.safe_load((MONITORING / file).read_text())
    return [(rule["alert"], rule["expr"]) for group in document["groups"] for rule in group["rules"]]


def values(expression: str) -> str:
    """Add `bool` to every comparison, so that it returns 0 or 1 instead of filtering series."""
    return COMPARISON.sub(lambda match: match[1] or f"{match[2]} bool", expression)


@dataclass(frozen=True, slots=True)
class MonitoredCluster:
    """A cluster with a replica, under load, and the Prometheus that scrapes it."""

    chain: ClusterChain
    prometheus: prometheus.Prometheus

    def wait_values(self, expression: str, *values: float) -> None:
        """Wait until the query gives exactly these values."""
        wanted = sorted(values)

        def found() -> list[float]:
            return sorted(sample.value for sample in self.prometheus.query(expression))

        what = f"{expression} to be {wanted}"
        wait_until(lambda: found() == wanted, 90, what, interval=0.2, found=lambda: str(found()))


def certificate(directory: Path) -> dict[str, str]:
    """Return the nodes' `serve.tls`, without which they report no certificate's expiry."""
    create_certificates(directory, ["127.0.0.1"])
    return {"cert": str(directory / "127.0.0.1" / CERTIFICATE), "key": str(directory / "127.0.0.1" / KEY)}


def test_every_panel_shows_data_after_a_failover_and_a_backup(pool: Pool, tmp_path: Path) -> None:
    """A node is missing after a scrape times out, so wait for the next. Quantiles need ongoing load."""
    (bucket := tmp_path / "bucket").mkdir()
    archive, serve = {"url": f"file://{bucket}", "interval": "200ms"}, {"tls": certificate(tmp_path / "certificates")}
    with ExitStack() as stack:
        stage = FailoverEnv.start(pool, MARIADB, tmp_path / "stage", rejoin="rewind", archive=archive, serve=serve)
        stack.callback(stage.close)
        operator_metrics = OperatorMetrics()
        operator_metrics.namespace_forbidden.labels("shop").set(0)  # as with watchNamespaces
        operator, _ = start_http_server(0, "127.0.0.1", operator_metrics.registry)
        stack.callback(operator.server_close)
        stack.callback(operator.shutdown)
        ports = {"orders": [node.admin_port for node in stage.cluster.nodes], "operator": [operator.server_port]}
        jobs = [
            {"job_name": name, "static_configs": [{"targets": [f"127.0.0.1:{port}" for port in own]}]}
            for name, own in ports.items()
        ]
        running = stack.enter_context(prometheus.running(tmp_path, {"scrape_configs": jobs}))

        def shown(query: str) -> list[float]:
            """Wait until the query gives numbers, none of which is NaN."""

            def numbers() -> list[float] | None:
                found = [sample.value for sample in running.query(filled(query))]
                return None if any(map(math.isnan, found)) else found

            return wait_until(numbers, 60, f"numbers for {query}", found=lambda: str(running.query(filled(query))))

        def wait_panel(title: str, condition: str) -> None:
            shown(f"({dict(panels())[title]}) {condition}")

        old, new = roles(with_table(stage))
        dba = Dba(tmp_path / "dba", old.binaries, archive)

        def run(*arguments: str) -> str:
            with dba.start(arguments, subprocess.PIPE, subprocess.PIPE) as process:
                output, errors = process.communicate()
            assert process.returncode == 0, output + errors
            return output

        first = json.loads(run(*backup_arguments(old), "-o", "json"))["started"]
        wait_panel("Protected", "== 1")
        failed = time.time()
        crash(stage, old, CHANGE)
        wait_panel("Protected", "== 0")
        wait_panel("Servers down", "== 1")
        old.start()
        wait_rejoin(stage, old, "rewound")
        second = json.loads(run(*backup_arguments(new), "-o", "json"))["started"]
        wait_panel("Restore up to", f"> {1000 * second}")
        spare = f"127.0.0.1:{pool.server(MARIADB).port}"
        run("backup", "verify", "--config", "kingbus.yaml", "--defaults-file", "my.cnf", "--into", spare)

        with repeating(lambda: new.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 1"), 0.05):
            for _, expression in panels():
                for query in (expression, *metrics_of(expression)):  # `or` could hide a wrong name
                    shown(query)
            for name, expression in alerts():
                if name != "KingbusBackupMissing":  # it looks back two days
                    shown(values(expression))
            wait_panel("Commits", "== 0")
            wait_panel("Protected", "== 1")
            wait_panel("Last failover", f">= 0 < time() - {int(failed) - 1}")
            wait_panel("Newest backup", f">= 0 < time() - {second - 0.01}")
            wait_panel("Restore from", f">= {1000 * first - 1} <= {1000 * first + 1}")
            assert shown('kingbus_managed_servers_rejoins{state="rewound"}') == [1]
            with closing(new.connect()) as locker:
                locker.query("FLUSH TABLES WITH READ LOCK")
                wait_panel("Commits", "> 0")

        new.kill()
        commits = filled(dict(panels())["Commits"])
        wait_until(lambda: not running.query(commits), 60, "the commits of a dead source to be unknown")


@pytest.fixture(scope="module")
def watched(module_pool: Pool, module_directory) -> Iterator[MonitoredCluster]:
    shown = certificate(module_directory("certificates"))
    chain = ClusterChain.start(
        module_pool, Flavor.MYSQL, options=OPTIONS[Flavor.MYSQL], settings={**SETTINGS, "serve": {"tls": shown}}
    )
    chain.replica(chain.follower)
    targets = [f"127.0.0.1:{node.admin_port}" for node in chain.cluster.nodes]
    job = {"job_name": "orders", "static_configs": [{"targets": targets}]}
    configuration = {"rule_files": [str(MONITORING / "rules.yaml")], "scrape_configs": [job]}
    with prometheus.running(module_directory("prometheus"), configuration) as running:
        watched = MonitoredCluster(chain, running)
        watched.wait_values("count(kingbus_replica_lag_seconds)", 1)
        chain.workload.everything()
        chain.settle()
        # A rate needs two scrapes after the last write.
        count = "min(count_over_time(kingbus_source_bytes_total[1h]))"
        before = running.query(count)[0].value
        wait_until(lambda: running.query(count)[0].value >= before + 4, 90, "more scrapes", interval=0.2)
        yield watched


def test_every_alert_expression_finds_its_series(watched: MonitoredCluster) -> None:
    """Skips the alerts for `source.failover` and the archive, which are disabled here."""
    for name, expression in alerts():
        if name in (*FAILOVER_ALERTS, *ARCHIVE_ALERTS):
            continue
        query = values(expression)
        wait_until(lambda query=query: watched.prometheus.query(query), 90, f"{name}: something for {query}")  # type: ignore[misc]


def test_healthy_cluster_raises_no_alerts(watched: MonitoredCluster) -> None:
    """Ignores disk alerts, which depend on the host, and latency alerts if something really was slow. After a scrape
    times out, the node is up again at the next one.
    """

    def alarmed() -> list[str]:
        found = watched.prometheus.query('ALERTS{alertname=~"Kingbus.*", alertname!~"KingbusDisk.*"}')
        return [name for sample in found if not was_slow(watched, name := sample.labels["alertname"])]

    wait_until(lambda: not alarmed(), 90, "no alert", interval=0.2, found=lambda: str(alarmed()))


def was_slow(watched: MonitoredCluster, alert: str) -> bool:
    """Return whether this is a latency alert and some node really has been slow."""
    if alert not in LATENCY_ALERTS:
        return False
    histogram, limit = LATENCY_ALERTS[alert]
    share = f'{histogram}_bucket{{le="{limit}"}} / ignoring(le) {histogram}_count'
    shares = [sample.value for sample in watched.prometheus.query(share)]
    assert shares, f"nothing for {share}"
    return min(shares) < 1


def test_dashboard_variables_find_the_cluster(watched: MonitoredCluster) -> None:
    query = dashboard()["templating"]["list"][-1]["query"]["query"]
    selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", filled(query)).groups()
    assert watched.prometheus.label_values(label, selector) == ["orders"]


def test_dashboard_shows_correct_values(watched: MonitoredCluster) -> None:
    wanted: dict[str, list[float] | list[str]] = {
        "Commits": [0.0],
        "Protected": [],
        "Restore up to": [],
        "Archive": [],
        "Quorum": [1.0],
        "Source": ["connected"],
        "Nodes up": [3.0],
        "Replicas connected": [1.0],
        "Leader": [f"127.0.0.1:{watched.chain.leader.admin_port}"],
        "Follower lag": [node.name for node in watched.chain.cluster.nodes],
    }
    value_labels = {"Source": "state", "Leader": "name", "Follower lag": "member"}

    def panel_values() -> dict[str, list[float] | list[str]]:
        found: dict[str, list[float] | list[str]] = {}
        for title, expression in panels():
            if title in wanted:
                samples = watched.prometheus.query(filled(expression))
                label = value_labels.get(title)
                if label is None:
                    found[title] = sorted(one.value for one in samples)
                else:
                    found[title] = sorted(one.labels[label] for one in samples)
        return found

    # After a scrape times out, the node is missing until the next one.
    wait_until(
        lambda: panel_values() == wanted, 90, f"the dashboard to say {wanted}", found=lambda: str(panel_values())
    )


def test_lost_follower_raises_alert(watched: MonitoredCluster) -> None:
    """The alert takes minutes to fire, so the test accepts the pending state."""
    follower = watched.chain.follower
    follower.kill()
    try:
        watched.wait_values(f'ALERTS{{alertname="KingbusMemberUnreachable", member="{follower.name}"}}', 1)
        watched.wait_values(f'ALERTS{{alertname="KingbusNodeDown", instance="127.0.0.1:{follower.admin_port}"}}', 1)
        watched.wait_values('ALERTS{alertname=~"KingbusNoQuorum|KingbusNoLeader|KingbusClusterDown"}')
    finally:
        follower.start()
    watched.wait_values('ALERTS{alertname=~"KingbusMemberUnreachable|KingbusNodeDown"}')


def test_lost_source_raises_alert(watched: MonitoredCluster) -> None:
    watched.chain.source.kill()
    try:
        watched.wait_values('ALERTS{alertname="KingbusSourceDisconnected", job="orders"}', 1)
    finally:
        watched.chain.source.start()


def test_lost_quorum_raises_alert(watched: MonitoredCluster) -> None:
    for node in watched.chain.cluster.nodes[1:]:
        node.kill()
    try:
        watched.wait_values('ALERTS{alertname="KingbusNoQuorum", job="orders"}', 1)
        watched.wait_values('ALERTS{alertname="KingbusNoLeader", job="orders"}', 1)
    finally:
        watched.chain.cluster.start()


def test_every_alert_has_panels_that_name_it_and_show_its_metrics() -> None:
    shown = defaultdict(set)
    for panel in dashboard()["panels"]:
        for name in re.findall(r"Kingbus[A-Z]\w+", panel.get("description", "")):
            shown[name].update(*(metrics_of(target["expr"]) for target in panel["targets"]))
    used = {name: metrics_of(expression) for name, expression in (*alerts(), *alerts("operator-rules.yaml"))}
    assert shown.keys() == used.keys()
    assert {name: missing for name in used if (missing := used[name] - shown[name])} == {}


def test_no_panel_invents_a_value_for_a_missing_series() -> None:
    """A panel that shows a series' name instead of its value needs a series to say that there is none."""
    named = [one["title"] for one in dashboard()["panels"] if one.get("options", {}).get("textMode") == "name"]
    assert [title for title, expression in panels() if re.search(r"\b(vector|absent\w*)\(", expression)] == named


def test_dashboard_has_valid_ids_layout_and_descriptions() -> None:
    """Grafana needs unique ids and a data source. Every panel must also have a description and overlap no other."""
    shown = [panel for panel in dashboard()["panels"] if panel["type"] != "row"]
    assert len({str(panel["id"]) for panel in dashboard()["panels"]}) == len(dashboard()["panels"])
    taken: set[tuple[int, int]] = set()
    for panel in dashboard()["panels"]:
        place = panel["gridPos"]
        assert isinstance(place, dict)
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, panel["title"]
        assert max(x for x, _ in cells) < 24
        taken |= cells
    for panel in shown:
        assert panel["description"], panel["title"]
        assert panel["datasource"] == {"type": "prometheus", "uid": "${datasource}"}
