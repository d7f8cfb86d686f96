"""Sources with one node each, shared by the tests of a module."""

from collections.abc import Callable

import pytest
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.demo.servers.instance import Options

Chains = Callable[[str], Chain]

_OPTIONS: Options = {"loose-binlog-row-metadata": "FULL"}
"""Readers need column names; python-mysql-replication fails without them."""


@pytest.fixture(scope="module")
def chains(module_pool: Pool) -> Chains:
    """Return a function that gives the chain of a release, starting it on first use."""
    started: dict[str, Chain] = {}

    def chain(release: str) -> Chain:
        if release not in started:
            source = module_pool.server(release, _OPTIONS)
            started[release] = Chain(module_pool, Workload(source).create(), module_pool.node(source))
        return started[release]

    return chain
