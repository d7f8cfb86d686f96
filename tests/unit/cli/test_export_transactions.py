"""``binlogs export --gtids`` parses ranges of MariaDB GTIDs, and refuses those that the cluster lacks."""

from dataclasses import replace

import pytest
from unit.admin.fakes import STATUS, FakeNode
from unit.admin.servers import serving
from unit.cli.runner import run

from kingbus_node.api.binlogs import Binlog
from kingbus_node.api.cluster import Gtid
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.mariadb import MariadbRange


@pytest.fixture(scope="module")
def url():
    """Serve a node that has purged its binlogs up to 0-1-5, and whose only file has none of the wanted transactions."""
    node = FakeNode(replace(STATUS, gtid=Gtid("0-2-20", "0-1-5")))
    node.binlogs = lambda _: [Binlog("binlog.000007", 900, False, gtids="0-2-6..20")]
    with serving(node) as server:
        yield f"http://{server.address}"


@pytest.mark.parametrize("gtids", ["0-2-5..8", "7-2-8", "0-3-8..9"], ids=["purged", "other domain", "other server"])
def test_range_that_the_binlogs_lack_in_part_is_refused(url, gtids, tmp_path):
    code, _, error = run(url, "binlogs", "export", "--gtids", gtids, "--to", str(tmp_path))
    assert (code, "do not have all of" in error, [*tmp_path.iterdir()]) == (1, True, [])


def test_malformed_gtids_are_a_usage_error(url):
    code, _, error = run(url, "binlogs", "export", "--gtids", "0-1", "--to", "-")
    assert (code, "Invalid value for --gtids" in error) == (2, True)


@pytest.mark.parametrize("text", ["0-1-8", "0-1-8..10"])
def test_range_is_printed_as_it_is_parsed(text):
    assert str(MariadbRange.parse(text)) == text


@pytest.mark.parametrize("text", ["0-1-8..7", "0-1-8..", "0-1..3", "0-1-2..3..4", ""])
def test_invalid_range_is_refused(text):
    with pytest.raises(BinlogError):
        MariadbRange.parse(text)
