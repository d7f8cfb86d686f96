"""Fixtures for switchover and failover under load, on each release that Kingbus can manage."""

import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, FailoverEnv

from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.workload.ledger import Ledger


@pytest.fixture(params=[MYSQL, MYSQL_8_0, MARIADB])
def release(request):
    return request.param


@pytest.fixture(params=[MYSQL, pytest.param(MYSQL_8_0, marks=pytest.mark.long)])
def mysql(request):
    """Return the release for a test that runs on MySQL only."""
    return request.param


@pytest.fixture
def begin(pool, tmp_path):
    """Return a function that starts a test bed with a protected source and the ledger's table."""
    made = []

    def start(release, **arguments):
        made.append(FailoverEnv.start(pool, release, tmp_path / "stage", **arguments))
        source, *candidates = made[-1].servers
        Ledger.create(source)
        for candidate in candidates:  # a MariaDB that is killed while it applies DDL may apply and log it twice
            wait_caught_up(source, candidate)
        return made[-1]

    yield start
    for stage in made:
        stage.close()
