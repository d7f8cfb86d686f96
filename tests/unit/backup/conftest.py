"""A fixture that makes archives for the tests of backups."""

from contextlib import ExitStack

import pytest
from unit.backup.archives import FILES, Archive

from kingbus_node.binlog.constants import Flavor


@pytest.fixture
def make():
    with ExitStack() as stack:
        yield lambda flavor=Flavor.MYSQL, plan=FILES, key="": Archive(stack, flavor, plan, key)
