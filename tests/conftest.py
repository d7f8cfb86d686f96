"""Shared test configuration: fixtures for real servers, and Hypothesis profiles."""

import os
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from support import outputs

from kingbus_node.api.connection import COMMAND_NAME
from kingbus_node.util.startup import limit_blas_threads, loading_modules

# A failed assertion in these helpers shows its values too.
pytest.register_assert_rewrite(
    "e2e.week",
    "integration.backup.verifying",
    "integration.docs.failover_site",
    "security.client_checks",
    "security.leak_checks",
    "security.source_checks",
    "support.clients",
    "support.clusters",
    "support.filters",
    "support.jobs",
    "support.kube.crd_schema",
    "support.manual",
    "support.nodes",
    "support.object_stores",
    "support.servers",
    "support.testbeds",
    "support.workloads",
    "unit.backup.pruning",
)
pytest_plugins = [
    "support.testbeds.fixtures",
    "support.manual.compatibility",
    "support.costs",
    "support.directories",
    "support.selection",
    "support.scheduling",
]

# `make test` tries the same examples on every run, so that failures are reproducible; `make fuzz` tries new ones.
settings.register_profile(
    "kingbus", deadline=None, max_examples=100, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("slice", settings.get_profile("kingbus"), max_examples=30)
settings.register_profile("fuzz", settings.get_profile("kingbus"), max_examples=20_000, derandomize=False)
settings.load_profile("kingbus")

limit_blas_threads()  # for this process and its children
os.environ.setdefault("GOGC", "400")  # kube-apiserver, etcd and the S3 server use more memory and less CPU time


@pytest.fixture(autouse=True)
def no_earlier_command() -> None:
    """Forget a command that an earlier test has parsed but not run. Its name would appear in audit lines."""
    COMMAND_NAME.set("")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--hypothesis-profile"):
        return
    if config.getoption("--slice") or config.getoption("--part"):
        settings.load_profile("slice")
    # Hypothesis would parse every imported module for constants to try. That takes seconds, and makes a test's
    # examples depend on which other tests its process has run.
    pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda _path: False)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    with loading_modules():  # otherwise every full garbage collection walks thousands of tests and modules
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Fail a test that the manual names as the origin of some output, unless it has checked that output."""
    outputs.checked.clear()
    yield
    missed = [f"{block.page}: {block.heading}" for block in outputs.unchecked(item.name)]
    assert not missed, f"output blocks name this test, which does not check them: {missed}"
