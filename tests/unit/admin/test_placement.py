"""The placement in the cluster's health, in ``kingbus status`` and in the metrics."""

from dataclasses import asdict, replace

import pytest
from rich.console import Console
from unit.admin.fakes import STATUS

from kingbus_node.admin.backend import Counters
from kingbus_node.admin.health import assess, combine, from_rpc, to_rpc
from kingbus_node.admin.metrics import snapshot
from kingbus_node.api.placement import PlacedMember, Placement
from kingbus_node.cli.status import report

MEMBERS = [PlacedMember("kb1", "kb1:7401", "node", "a", "east"), PlacedMember("db1:3306", "db1:3306", "server")]
AT_RISK = Placement("process", "host a is critical", "Move kb1", True, MEMBERS, critical_hosts=["a"])
UNKNOWN = Placement("unknown", "no host is known")


@pytest.mark.parametrize(
    ("placement", "text"),
    [
        (None, "all is well"),
        (Placement("process", "all are on one host"), "all is well"),
        (AT_RISK, AT_RISK.summary),
        (UNKNOWN, UNKNOWN.summary),
        (Placement("host", "", unmatched=["db9"]), "placement lists db9, but no node or server has such an address"),
    ],
)
def test_risky_placement_stays_healthy_but_not_all_is_well(placement, text):
    leader = assess(replace(STATUS, placement=placement))
    merged = combine([asdict(leader), asdict(assess(STATUS))])
    for health in (leader, merged, from_rpc(to_rpc(leader))):
        assert (health.state, health.text, health.summary) == ("healthy", text, text)


def test_problem_of_a_follower_replaces_the_warning():
    merged = combine([asdict(assess(replace(STATUS, placement=AT_RISK))), {"state": "degraded", "text": "slow"}])
    assert (merged.state, str(merged.text)) == ("degraded", "slow")


@pytest.mark.parametrize(
    ("placement", "values"),
    [
        (None, {}),
        (UNKNOWN, {"kind=host": 0, "kind=zone": 0}),
        (AT_RISK, {"loss=process": 1, "loss=host": 0, "loss=zone": 0, "kind=host": 1, "kind=zone": 0}),
        (Placement("zone", ""), {"loss=process": 1, "loss=host": 1, "loss=zone": 1, "kind=host": 0, "kind=zone": 0}),
    ],
)
def test_metrics_say_what_is_survived(placement, values):
    families = snapshot(replace(STATUS, placement=placement), Counters(), "1")
    samples = [sample for family in families if "placement" in family.name for sample in family.samples]
    assert {"=".join(*sample.labels.items()): sample.value for sample in samples} == values


def test_status_shows_the_advice_and_each_place():
    console = Console(width=200)
    with console.capture() as captured:
        console.print(report(replace(STATUS, placement=AT_RISK)).renderable)
    lines = [" ".join(line.split()) for line in captured.get().splitlines()]
    assert {"Placement host a is critical. Move kb1", "kb1 node a east", "db1:3306 server unknown -"} <= set(lines)
