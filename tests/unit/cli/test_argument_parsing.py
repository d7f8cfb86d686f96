"""Arguments of commands use the grammar of the configuration."""

import click
import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import parse_single_gtid
from kingbus_node.cli.status import status


@pytest.mark.parametrize(("typed", "seconds"), [("2", 2), ("500ms", 0.5), ("1 min", 60)])
def test_status_interval_is_a_duration(typed, seconds):
    assert status.make_context("status", ["--interval", typed]).params["interval"] == seconds


@pytest.mark.parametrize("typed", ["50ms", "soon"])
def test_unusable_status_interval_is_refused(typed):
    with pytest.raises(click.BadParameter, match="expected"):
        status.make_context("status", ["--interval", typed])


def test_pasted_gtid_is_read():
    assert parse_single_gtid(Flavor.MARIADB, r"'0-1-5'\n")[0] == "0-1-5"
