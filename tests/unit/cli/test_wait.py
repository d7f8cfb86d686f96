"""``kingbus wait`` waits only for its own condition, and says what is missing after the timeout."""

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from unit.admin.servers import trio
from unit.cli.runner import run

from kingbus_node.util import waiting


@pytest.fixture
def cluster():
    with trio() as cluster:
        for name in cluster.nodes:
            change_member(cluster, name, connected=True, match_index=10)
            cluster.nodes[name].now = replace(cluster.nodes[name].now, commit_index=10)
        yield cluster


def change_leader(cluster, **changes):
    cluster.nodes["node-1"].now = replace(cluster.nodes["node-1"].now, **changes)


def change_member(cluster, name, **changes):
    members = cluster.nodes["node-1"].now.members
    change_leader(cluster, members=[replace(one, **changes) if one.name == name else one for one in members])


def kingbus(cluster, *arguments):
    code, _, error = run(cluster.nodes["node-1"].now.members[0].admin, *arguments)
    return code, error


@pytest.mark.parametrize("changes", [{"connected": False}, {"match_index": 9}, {"joining": True}], ids=str)
def test_member_that_is_down_or_behind_delays_only_nodes(cluster, changes):
    change_member(cluster, "node-3", **changes)
    code, error = kingbus(cluster, "wait", "nodes", "--timeout", "1ms")
    assert (code, "node-3" in error, "node-2" in error) == (1, True, False)
    assert kingbus(cluster, "wait", "source") == (0, "")


def test_member_without_an_admin_url_counts_by_its_raft_connection(cluster):
    change_member(cluster, "node-3", admin=None)
    assert kingbus(cluster, "wait", "nodes", "--timeout", "1ms") == (0, "")


def test_refused_source_delays_only_source(cluster):
    change_leader(cluster, source=replace(cluster.nodes["node-1"].now.source, state="refused", error="access denied"))
    code, error = kingbus(cluster, "wait", "source", "--timeout", "1ms")
    assert (code, "access denied" in error) == (1, True)
    assert kingbus(cluster, "status", "--check")[0] == 1
    assert kingbus(cluster, "wait", "nodes") == (0, "")


@pytest.mark.parametrize("condition", ["nodes", "source"])
@pytest.mark.parametrize("changes", [{"leader": None}, {"quorum": False}], ids=str)
def test_both_conditions_need_a_leader_with_a_quorum(cluster, condition, changes):
    change_leader(cluster, **changes)
    assert kingbus(cluster, "wait", condition, "--timeout", "1ms")[0] == 1


def test_member_need_not_reach_commits_made_during_the_wait(cluster, monkeypatch):
    def advance(_seconds):
        change_member(cluster, "node-3", match_index=10)
        change_leader(cluster, commit_index=20)
        pauses.append(1)

    pauses = []
    change_member(cluster, "node-3", match_index=9)
    monkeypatch.setattr(waiting, "runtime", SimpleNamespace(monotonic=time.monotonic, sleep=advance))
    assert kingbus(cluster, "wait", "nodes", "--timeout", "30s") == (0, "")
    assert pauses == [1]
