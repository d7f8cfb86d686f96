"""A node leaks no secret in any output, nor a password hash that could be used in its place."""

from pathlib import Path

import pytest
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from security.leak_checks import exercise_and_scan

pytestmark = pytest.mark.exec_nodes


def test_cluster_leaks_no_secret(pool: Pool, tmp_path: Path) -> None:
    exercise_and_scan(pool, Flavor.MYSQL, tmp_path)
