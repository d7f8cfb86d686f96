"""Which settings for parallel apply each release gets, and which values of the DBA's stay."""

import pytest

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.parallel_apply import (
    COMMIT_ORDER,
    PARALLEL_TYPE,
    QUEUE,
    THREADS,
    WORKERS,
    has_few_workers,
    parallel_settings,
)
from kingbus_node.dbserver.parallel_safety import DEPENDENCY_TRACKING, setting_hazard

_ORDERED = {WORKERS: "4", COMMIT_ORDER: "ON"}
DEFAULTS = {
    "8.0.26": {WORKERS: "0", COMMIT_ORDER: "OFF", PARALLEL_TYPE: "DATABASE", DEPENDENCY_TRACKING: "COMMIT_ORDER"},
    "8.0.27": {**_ORDERED, PARALLEL_TYPE: "LOGICAL_CLOCK", DEPENDENCY_TRACKING: "COMMIT_ORDER"},
    "8.0.44": {**_ORDERED, PARALLEL_TYPE: "LOGICAL_CLOCK", DEPENDENCY_TRACKING: "COMMIT_ORDER"},
    "8.4.2": {**_ORDERED, PARALLEL_TYPE: "LOGICAL_CLOCK"},
    "9.7.0": _ORDERED,
    "10.11.9-MariaDB": {THREADS: "0", QUEUE: "131072", "slave_parallel_mode": "optimistic"},
}


def server(version, values=None):
    return Dialect.of(version), Variables(DEFAULTS[version] | (values or {}))


@pytest.mark.parametrize(
    ("version", "changes"),
    [
        ("8.0.26", {PARALLEL_TYPE: "LOGICAL_CLOCK", COMMIT_ORDER: "ON", WORKERS: "32"}),
        ("8.0.27", {WORKERS: "32"}),
        ("8.0.44", {WORKERS: "32"}),
        ("8.4.2", {WORKERS: "32"}),
        ("9.7.0", {WORKERS: "32"}),
        ("10.11.9-MariaDB", {THREADS: "32", QUEUE: "1000000"}),
    ],
)
def test_stock_server_gets_ordered_workers_once(version, changes):
    assert has_few_workers(*server(version))
    assert list(parallel_settings(*server(version)).items()) == list(changes.items())
    assert not has_few_workers(*server(version, changes))
    assert parallel_settings(*server(version, changes), overrides=True) == {}


@pytest.mark.parametrize(
    ("version", "values", "chosen", "changes"),
    [
        ("8.0.27", {WORKERS: "8"}, [], {}),
        ("8.0.27", {}, [WORKERS], {}),
        ("8.0.26", {}, [COMMIT_ORDER], {}),
        ("8.0.26", {}, [WORKERS], {}),
        ("8.0.26", {WORKERS: "8"}, [], {PARALLEL_TYPE: "LOGICAL_CLOCK", COMMIT_ORDER: "ON"}),
        ("8.4.2", {COMMIT_ORDER: "OFF"}, [], {}),
        ("8.4.2", {PARALLEL_TYPE: "DATABASE"}, [], {}),
        ("10.11.9-MariaDB", {THREADS: "2"}, [], {}),
        ("10.11.9-MariaDB", {}, [THREADS], {}),
        ("10.11.9-MariaDB", {"slave_parallel_mode": "none"}, [], {}),
    ],
)
def test_values_of_the_dba_stay_and_no_workers_are_added_out_of_order(version, values, chosen, changes):
    assert parallel_settings(*server(version, values), chosen) == changes


@pytest.mark.parametrize(
    ("version", "values", "changes"),
    [
        ("8.4.2", {WORKERS: "0", COMMIT_ORDER: "OFF"}, {COMMIT_ORDER: "ON", WORKERS: "32"}),
        ("8.0.27", {}, {WORKERS: "32"}),
        ("8.4.2", {WORKERS: "8"}, {}),
        ("10.11.9-MariaDB", {}, {THREADS: "32"}),
        ("10.11.9-MariaDB", {"slave_parallel_mode": "none"}, {}),
    ],
)
def test_status_advises_tuning_exactly_where_it_adds_workers(version, values, changes):
    assert parallel_settings(*server(version, values), DEFAULTS[version], overrides=True) == changes
    assert has_few_workers(*server(version, values)) == bool(changes)


@pytest.mark.parametrize(
    ("version", "is_safe"),
    [
        *((version, True) for version in ("10.5.25", "10.6.22", "10.11.8", "11.4.2", "11.8.1", "12.0.2")),
        *((version, False) for version in ("10.4.34", "10.5.24", "10.9.8", "10.11.7", "11.2.6", "11.4.1")),
    ],
)
def test_threads_are_safe_only_on_the_listed_releases_of_mariadb(version, is_safe):
    assert (setting_hazard(Dialect.of(f"{version}-MariaDB"), "ROW", "0", "0") is None) == is_safe
