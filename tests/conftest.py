"""What all tests share: fixtures for real servers, how long property tests look, and what `make test` leaves out."""

from __future__ import annotations

import gc
import os

import pytest
from hypothesis import HealthCheck, settings

from kingbus_node.util.startup import limit_blas_threads

pytest.register_assert_rewrite("support.servers", "support.clusters")  # so that a failure there tells the values too
pytest_plugins = ["support.servers.fixtures", "support.servers.compatibility", "support.costs"]

# `make test` tries the same examples on every run, so that what is red is red again; `make fuzz` looks for new ones.
settings.register_profile(
    "kingbus", deadline=None, max_examples=100, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("fuzz", settings.get_profile("kingbus"), max_examples=20_000, derandomize=False)
settings.load_profile("kingbus")

limit_blas_threads()  # for this process, and the many that it starts
os.environ.setdefault("GOGC", "400")  # kube-apiserver, etcd and the S3 server use more memory and less CPU time


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slice", action="store_true", help="leave out what is marked `long`, as `make test` does")


def pytest_collection_finish() -> None:
    gc.freeze()  # otherwise every full garbage collection walks thousands of tests and modules


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """`long(but="mysql")` keeps the case of that name, which has to exist."""
    if not config.getoption("--slice"):
        return
    marks = {item: mark for item in items if (mark := item.get_closest_marker("long")) is not None}
    kept = {f"{item.nodeid.partition('[')[0]}[{mark.kwargs['but']}]" for item, mark in marks.items() if mark.kwargs}
    if unknown := kept - {item.nodeid for item in marks}:
        raise pytest.UsageError(f"long(but=…) names cases that do not exist: {', '.join(sorted(unknown))}")
    left_out = marks.keys() - {item for item in marks if item.nodeid in kept}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
