"""Decides which tests run: the markers `long`, `on_request` and `namespaces`, the two parts of CI, and its shards."""

import argparse
import os
import re
from fnmatch import fnmatchcase

import pytest

from support.paths import ROOT

QUICK = ROOT / "tests" / "quick.txt"
LONG_TIMEOUT = 900


def pytest_addoption(parser):
    parser.addoption("--slice", action="store_true", help="leave out what is marked `long`, as CI does")
    parser.addoption("--part", choices=("quick", "rest"), help="of that slice, what quick.txt lists or what it omits")
    parser.addoption("--on-request", action="store_true", help="also run the tests that are marked `on_request`")
    parser.addoption("--shard", type=parse_shard, default="1/1", metavar="K/N", help="run every Nth file, from the Kth")


def parse_shard(text):
    found = re.fullmatch(r"([0-9]+)/([0-9]+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"expected K/N with K from 1 to N, such as 2/4, but got {text!r}")
    return int(found[1]), int(found[2])


def files_of_shard(files, number, count):
    """Return a shard's files. A file stays whole, because its tests may share servers."""
    return set(sorted(set(files))[number - 1 :: count])


def read_entries(path):
    return [f"tests/{line}" for line in path.read_text().splitlines() if line and not line.startswith(("#", "!"))]


def read_exclusions(path):
    return [f"tests/{line[1:]}" for line in path.read_text().splitlines() if line.startswith("!")]


def covers(entry, node_id):
    """Return whether `node_id` is the folder, file, test or case `entry`, or is in it."""
    return node_id.startswith(entry) and node_id[len(entry) : len(entry) + 1] in ("", "/", ":", "[")


def pytest_ignore_collect(collection_path, config):
    """Do not import the test files that the selected part has no use for."""
    if not (part := config.getoption("--part")) or not collection_path.match("test_*.py"):
        return None
    file = str(collection_path.relative_to(ROOT))
    if part == "rest":
        if any(covers(entry.partition("::")[0], file) for entry in read_exclusions(QUICK)):
            return None
        return any(covers(entry, file) for entry in read_entries(QUICK)) or None
    return None if any(covers(entry.partition("::")[0], file) for entry in read_entries(QUICK)) else True


def pytest_collection_modifyitems(config, items):
    part = config.getoption("--part")
    is_slice = bool(part or config.getoption("--slice"))
    long_tests = _long_tests(items, check=is_slice)
    deselected = set(long_tests) if is_slice else set()
    if config.getoption("--timeout") is None:
        for item in long_tests:
            if item.get_closest_marker("timeout") is None:
                item.add_marker(pytest.mark.timeout(LONG_TIMEOUT))
    if not config.getoption("--on-request"):
        deselected |= {item for item in items if item.get_closest_marker("on_request") is not None}
    if part:
        quick = _quick_tests([item for item in items if item not in deselected], check=part == "quick")
        deselected |= quick if part == "rest" else set(items) - quick
    files = files_of_shard((item.path for item in items if item not in deselected), *config.getoption("--shard"))
    deselected |= {item for item in items if item.path not in files}
    config.hook.pytest_deselected(items=list(deselected))
    items[:] = [item for item in items if item not in deselected]


def pytest_runtest_setup(item):
    if item.get_closest_marker("namespaces") is not None and os.geteuid() != 0:
        pytest.skip(f"left out, because it needs root: {item.nodeid}")


def _quick_tests(items, *, check):
    """Return the tests that quick.txt lists and does not exclude. With `check`, each of its lines must match one."""
    listed, excluded = read_entries(QUICK), read_exclusions(QUICK)
    found = {entry: {item for item in items if covers(entry, item.nodeid)} for entry in (*listed, *excluded)}
    if check and (unknown := [entry for entry, matches in found.items() if not matches]):
        raise pytest.UsageError(f"{QUICK.name} lists tests that do not exist, or are long: {', '.join(unknown)}")
    return set().union(*map(found.get, listed)).difference(*map(found.get, excluded))


def _long_tests(items, *, check):
    """Return the tests marked `long`. `long(but="mysql*")` exempts the cases that match. With `check`, one must."""
    marks = {item: mark for item in items if (mark := item.get_closest_marker("long")) is not None}
    patterns = {item: mark.kwargs["but"] for item, mark in marks.items() if mark.kwargs}
    kept = {item for item, pattern in patterns.items() if fnmatchcase(item.name.partition("[")[2][:-1], pattern)}
    if check and (unknown := set(map(_function_of, patterns)) - set(map(_function_of, kept))):
        raise pytest.UsageError(f"long(but=…) matches no case of {', '.join(sorted(unknown))}")
    return marks.keys() - kept


def _function_of(item):
    return item.nodeid.partition("[")[0]
