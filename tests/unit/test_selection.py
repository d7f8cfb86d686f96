"""The choice of tests: the entries of quick.txt, the shards, and runs without root."""

import argparse
import os
from types import SimpleNamespace

import pytest
from support import selection
from support.commands import run
from support.paths import ROOT
from support.scheduling import WAITING, WaitingWorkerScheduling
from support.selection import covers, files_of_shard, parse_shard, read_entries


@pytest.mark.parametrize(
    ("entry", "node_id", "covered"),
    [
        ("tests/unit", "tests/unit/wire/test_packet.py::test_frame", True),
        ("tests/unit", "tests/units/test_packet.py::test_frame", False),
        ("tests/test_a.py", "tests/test_a.py::test_frame[1]", True),
        ("tests/test_a.py::test_frame", "tests/test_a.py::test_frame[1]", True),
        ("tests/test_a.py::test_frame", "tests/test_a.py::test_frame_limit", False),
        ("tests/test_a.py::test_frame[1]", "tests/test_a.py::test_frame[1]", True),
        ("tests/test_a.py::test_frame[1]", "tests/test_a.py::test_frame[10]", False),
    ],
)
def test_entry_covers_whole_names_only(entry, node_id, covered):
    assert covers(entry, node_id) is covered


def test_waiting_list_names_tests_that_exist():
    for entry in read_entries(WAITING):
        file, _, name = entry.partition("::")
        assert f"def {name or 'test_'}" in (ROOT / file).read_text(), entry


class Worker:
    """What xdist's scheduler needs of a worker."""

    def __init__(self, name):
        self.gateway, self.shutting_down, self.requested = SimpleNamespace(id=name), False, None

    def send_runtest_some(self, _indices):
        assert not self.shutting_down

    def send_steal(self, indices):
        self.requested = indices

    def shutdown(self):
        self.shutting_down = True


@pytest.mark.parametrize(("waiting", "ordinary"), [(0, 20), (1, 20), (5, 40), (40, 5)])
def test_waiting_worker_gets_no_ordinary_test_and_is_helped_if_it_would_finish_last(waiting, ordinary):
    tests = [f"tests/test_a.py::test_{number}" for number in range(ordinary)]
    tests += [f"{read_entries(WAITING)[0]}[{number}]" for number in range(waiting)]
    scheduler = WaitingWorkerScheduling(SimpleNamespace(getvalue={"tx": ["3*popen"]}.get))
    ran = {Worker(name): [] for name in "abc"}
    for worker in ran:
        scheduler.add_node(worker)
    for worker in ran:
        scheduler.add_node_collection(worker, tests)
    scheduler.schedule()
    for worker in [*ran] * len(tests):
        if worker.requested is not None:
            indices, worker.requested = worker.requested, None
            scheduler.remove_pending_tests_from_node(worker, indices)
        if queue := scheduler.node2pending[worker]:
            ran[worker].append(queue[0])
            scheduler.mark_test_complete(worker, queue[0])

    assert sorted(index for indices in ran.values() for index in indices) == list(range(len(tests)))
    assert all(worker.shutting_down for worker in ran)
    *_, of_waiting_worker = ran.values()
    assert all(index >= ordinary for index in of_waiting_worker)
    assert (len(of_waiting_worker) < waiting) == (waiting > ordinary)


@pytest.mark.parametrize("count", [1, 2, 7, 12])
def test_each_file_is_in_exactly_one_shard(count):
    files = [f"test_{number}.py" for number in range(10)]
    shards = [files_of_shard(files * 2, number, count) for number in range(1, count + 1)]
    assert sorted(file for shard in shards for file in shard) == files
    assert max(map(len, shards)) - min(map(len, shards)) <= 1


@pytest.mark.parametrize("shard", ["0/4", "5/4", "2", "1/0", "a/b", "1/2/3"])
def test_invalid_shard_is_refused_before_any_work(shard):
    with pytest.raises(argparse.ArgumentTypeError):
        parse_shard(shard)
    done = run(ROOT / ".ci" / "run", shard, check=False, timeout=30)
    assert (done.returncode, done.stdout) == (2, "")
    assert "usage: .ci/run [K/N]" in done.stderr


def test_only_a_run_without_root_leaves_a_test_out_and_names_it(monkeypatch):
    item = SimpleNamespace(nodeid="test_a.py::test_mount", get_closest_marker={"namespaces": True}.get)
    left_out = {}
    for user in (0, 1000):
        monkeypatch.setattr(os, "geteuid", lambda user=user: user)
        try:
            selection.pytest_runtest_setup(item)
        except pytest.skip.Exception as skipped:
            left_out[user] = skipped.msg
    assert left_out == {1000: "left out, because it needs root: test_a.py::test_mount"}
