"""Decides which tests run: the markers `long` and `on_request`, and the two parts that CI runs one after the other."""

from __future__ import annotations

import pytest

from support.paths import ROOT

QUICK = ROOT / "tests" / "quick.txt"


def pytest_addoption(parser):
    parser.addoption("--slice", action="store_true", help="leave out what is marked `long`, as CI does")
    parser.addoption("--part", choices=("quick", "rest"), help="of that slice, what quick.txt lists or what it omits")
    parser.addoption("--on-request", action="store_true", help="also run the tests that are marked `on_request`")


def read_entries(path):
    return [f"tests/{line}" for line in path.read_text().splitlines() if line and not line.startswith("#")]


def covers(entry, node_id):
    """Return whether `node_id` is the folder, file, test or case `entry`, or is in it."""
    return node_id == entry or node_id.startswith((f"{entry}/", f"{entry}::", f"{entry}["))


def pytest_ignore_collect(collection_path, config):
    """Do not import the test files that the selected part has no use for."""
    if not (part := config.getoption("--part")) or not collection_path.match("test_*.py"):
        return None
    file = str(collection_path.relative_to(ROOT))
    if part == "rest":
        return any(covers(entry, file) for entry in read_entries(QUICK)) or None
    return None if any(covers(entry.partition("::")[0], file) for entry in read_entries(QUICK)) else True


def pytest_collection_modifyitems(config, items):
    part = config.getoption("--part")
    deselected = _long_tests(items) if part or config.getoption("--slice") else set()
    if not config.getoption("--on-request"):
        deselected |= {item for item in items if item.get_closest_marker("on_request") is not None}
    if part:
        quick = _quick_tests([item for item in items if item not in deselected], check=part == "quick")
        deselected |= quick if part == "rest" else set(items) - quick
    config.hook.pytest_deselected(items=list(deselected))
    items[:] = [item for item in items if item not in deselected]


def _quick_tests(items, *, check):
    """Return the tests in quick.txt. With `check`, each of its lines must match one."""
    found = {entry: [item for item in items if covers(entry, item.nodeid)] for entry in read_entries(QUICK)}
    if check and (unknown := [entry for entry, matches in found.items() if not matches]):
        raise pytest.UsageError(f"{QUICK.name} lists tests that do not exist, or are long: {', '.join(unknown)}")
    return {item for matches in found.values() for item in matches}


def _long_tests(items):
    """Return the tests marked `long`. `long(but="mysql")` exempts the case of that name, which must exist."""
    marks = {item: mark for item in items if (mark := item.get_closest_marker("long")) is not None}
    kept = {f"{item.nodeid.partition('[')[0]}[{mark.kwargs['but']}]" for item, mark in marks.items() if mark.kwargs}
    if unknown := kept - {item.nodeid for item in marks}:
        raise pytest.UsageError(f"long(but=…) names cases that do not exist: {', '.join(sorted(unknown))}")
    return {item for item in marks if item.nodeid not in kept}
