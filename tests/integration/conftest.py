"""Fixtures for the integration tests: a source and a node of each flavour, a shell, and an S3 server."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.manual.shell import Shell
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor


@pytest.fixture(params=list(Flavor), ids=str)
def flavor(request: pytest.FixtureRequest) -> Flavor:
    """Run the test once for each flavour."""
    return Flavor(request.param)


@pytest.fixture(scope="module", params=list(Flavor), ids=str)
def shared(request: pytest.FixtureRequest, module_pool: Pool) -> Chain:
    """Return a source and a node that the tests of a module share, once for each flavour."""
    return Chain.start(module_pool, Flavor(request.param))


@pytest.fixture
def chain(pool: Pool, flavor: Flavor) -> Chain:
    """Return a source and a node for one test, once for each flavour."""
    return Chain.start(pool, flavor)


@pytest.fixture
def shell(request: pytest.FixtureRequest, pool: Pool, tmp_path: Path) -> Iterator[Shell]:
    """Yield a shell with a MySQL source, or with the flavour given as an indirect parameter."""
    source = pool.server(SOURCE[getattr(request, "param", Flavor.MYSQL)])
    shell = Shell(tmp_path, source)
    yield shell
    shell.end()


@pytest.fixture(scope="module")
def store(module_directory) -> Iterator[ObjectStore]:
    """Yield a real S3 server."""
    store = ObjectStore(module_directory("store")).start()
    yield store
    store.stop()
