"""A partitioned node reports that its data may be stale, and the CLI prefers another node if there is one."""

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from unit.admin.fakes import STATUS, FakeNode
from unit.admin.servers import serving
from unit.cli.runner import kingbus

WHY = "it has not been level with a quorum for 99 s"


@pytest.fixture
def old() -> Iterator[str]:
    """Yield the URL of a partitioned node."""
    with serving(FakeNode(replace(STATUS, node="old", leader=None), stale=WHY)) as server:
        yield f"http://{server.address}"


@pytest.fixture
def new() -> Iterator[str]:
    """Yield the URL of a node with quorum contact."""
    with serving(FakeNode(replace(STATUS, node="new", leader="new"))) as server:
        yield f"http://{server.address}"


def test_node_with_quorum_contact_is_preferred(old: str, new: str) -> None:
    for order in (f"{old},{new}", f"{new},{old}"):
        assert json.loads(kingbus("status", "-o", "json", KINGBUS_ADMIN=order).stdout)["node"] == "new"
    checked = kingbus("status", "--check", KINGBUS_ADMIN=f"{old},{new}")
    assert (checked.exit_code, f"{old} may be out of date ({WHY})" in checked.stdout) == (1, True)
    assert kingbus("source", "stop", KINGBUS_ADMIN=f"{old},{new}").exit_code == 0
    assert kingbus("binlogs", "list", KINGBUS_ADMIN=f"{old},{new}").stderr == ""


def test_stale_node_is_used_with_a_warning_if_it_is_the_only_one(old: str, tmp_path: Path) -> None:
    for command in (("binlogs", "list"), ("gtid", "executed")):
        answer = kingbus(*command, KINGBUS_ADMIN=old)
        assert (answer.exit_code, answer.stderr) == (0, f"{old} may be out of date: {WHY}\n")
    copied = kingbus("binlogs", "export", "binlog.000001", "--to", str(tmp_path), KINGBUS_ADMIN=old)
    assert copied.exit_code == 1
    assert (tmp_path / "binlog.000001").exists()


@pytest.mark.parametrize("place", [0, 1, 2])
def test_only_reachable_node_is_used_at_any_list_position(old: str, place: int) -> None:
    nodes = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
    nodes.insert(place, old)
    answer = kingbus("status", "-o", "json", KINGBUS_ADMIN=",".join(nodes))
    assert (answer.exit_code, json.loads(answer.stdout)["node"]) == (0, "old")


def test_init_is_refused_if_a_working_cluster_exists(old: str, new: str) -> None:
    for command in (("init", "--force-new-cluster"), ("init", "--voters", "3")):
        refused = kingbus(*command, KINGBUS_ADMIN=f"{old},{new}")
        assert refused.exit_code == 1
        assert f"{new} belongs to a working cluster, led by new" in refused.stderr
