"""Shared test configuration: fixtures for real servers, Hypothesis profiles, and which tests are deselected."""

from __future__ import annotations

import gc
import os

import pytest
from hypothesis import HealthCheck, settings

from kingbus_node.util.startup import limit_blas_threads

pytest.register_assert_rewrite("support.servers", "support.clusters")  # so that their assertions show values too
pytest_plugins = ["support.servers.fixtures", "support.servers.compatibility", "support.costs"]

# `make test` tries the same examples on every run, so that failures are reproducible; `make fuzz` tries new ones.
settings.register_profile(
    "kingbus", deadline=None, max_examples=100, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("fuzz", settings.get_profile("kingbus"), max_examples=20_000, derandomize=False)
settings.load_profile("kingbus")

limit_blas_threads()  # for this process and its children
os.environ.setdefault("GOGC", "400")  # kube-apiserver, etcd and the S3 server use more memory and less CPU time


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slice", action="store_true", help="leave out what is marked `long`, as `make test` does")
    parser.addoption("--on-request", action="store_true", help="also run the tests that are marked `on_request`")


def pytest_collection_finish() -> None:
    gc.freeze()  # otherwise every full garbage collection walks thousands of tests and modules


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    deselected = _long_tests(items) if config.getoption("--slice") else set()
    if not config.getoption("--on-request"):
        deselected |= {item for item in items if item.get_closest_marker("on_request") is not None}
    config.hook.pytest_deselected(items=list(deselected))
    items[:] = [item for item in items if item not in deselected]


def _long_tests(items: list[pytest.Item]) -> set[pytest.Item]:
    """Return the tests marked `long`. `long(but="mysql")` exempts the case of that name, which must exist."""
    marks = {item: mark for item in items if (mark := item.get_closest_marker("long")) is not None}
    kept = {f"{item.nodeid.partition('[')[0]}[{mark.kwargs['but']}]" for item, mark in marks.items() if mark.kwargs}
    if unknown := kept - {item.nodeid for item in marks}:
        raise pytest.UsageError(f"long(but=…) names cases that do not exist: {', '.join(sorted(unknown))}")
    return {item for item in marks if item.nodeid not in kept}
